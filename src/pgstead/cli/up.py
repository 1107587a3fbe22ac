"""The command `up`."""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Drain,
    Output,
    Recreate,
    StackFile,
    WaitTransactions,
    Yes,
    as_called,
)
from pgstead.cli.terminal import Format, confirm, err, out, print_json, telling, warn

if TYPE_CHECKING:
    from rich.console import Console

    from pgstead.engine.plan import Plan
    from pgstead.operations.common.results import Footprint, Up


def up(
    file: StackFile = DEFAULT_FILE,
    *,
    yes: Yes = False,
    recreate: Recreate = None,
    form: Output = Format.TEXT,
    transactions: WaitTransactions = None,  # noqa: ARG001 - see its callback
    drain: Drain = None,  # noqa: ARG001 - see its callback
) -> None:
    """Create a stack, or change it to match its file.

    Shows the plan, asks, applies it, waits until the database accepts writes, and prints how to
    connect.

    FILE is a stack file, or a plan saved by `plan -o`. A saved plan is applied exactly as it is,
    or refused if it is out of date.
    """
    from pgstead.cli import plan_view  # noqa: PLC0415 - start-up time
    from pgstead.cli.progress import progress  # noqa: PLC0415
    from pgstead.engine.plan import Action  # noqa: PLC0415
    from pgstead.operations.common.callbacks import Asking  # noqa: PLC0415
    from pgstead.operations.lifecycle.up import up as run  # noqa: PLC0415
    from pgstead.operations.timeline.history import left_out  # noqa: PLC0415

    first: list[Footprint] = []

    def accept(made: Plan) -> bool:
        if any(change.reasons or change.action is not Action.NONE for change in made.changes):
            plan_view.show(made, err(), next(iter(first), None))
        return not made.pending or confirm("Apply this plan?", yes=yes)

    asking = Asking(accept, watching=lambda: progress(err()), warn=warn)
    with telling():
        done = run(file, asking, recreate=recreate or (), began=began(), announce=first.append)
    if form is Format.JSON:
        print_json(_up_as_json(done))
    else:
        _show_up(done, out())
    if done.left_out:
        raise left_out(done.left_out)


def began() -> float:
    """When this process began, by `time.monotonic`: users wait for Python's start, too.

    If the kernel does not say, the current time.
    """
    import psutil  # noqa: PLC0415 - start-up time

    from pgstead.computer import is_linux, seconds_since_boot  # noqa: PLC0415

    try:
        created = psutil.Process().create_time()
        # On Linux, create_time adds a boot time in whole seconds, so it is up to a second early.
        now = psutil.boot_time() + seconds_since_boot() if is_linux() else time.time()
    except psutil.Error, OSError:
        return time.monotonic()
    return time.monotonic() - (now - created)


def _show_up(done: Up, console: Console) -> None:
    """Print what was done, how to connect, and what to try next."""
    from rich.text import Text  # noqa: PLC0415 - start-up time

    if not done.accepted:
        console.print("Nothing was changed.")
        return
    console.print(Text(_headline(done), style="bold green"))
    for place in done.put_aside:
        console.print(Text(f"Old data kept in {place}; delete it when you no longer need it"))
    for role, uri in done.connections_with_timeouts.items():
        console.print(Text.assemble((f"  {role:<8}", "dim"), uri), soft_wrap=True)
    for sentence in done.left_to_do:
        console.print(Text(sentence, style="yellow"))
    if done.connections:
        console.print(Text("Next:", style="dim"))
        further = ("switchover", "plan") if len(done.connections) > 1 else ("plan",)
        for command in ("status", "psql", *further):
            console.print(Text(f"  {as_called(command, done.file)}", style="dim"))


def _headline(done: Up) -> str:
    if not done.changed:
        return done.summary
    count = len(done.changed)
    words = [f"{done.name} is up: {count} resource{'s' if count > 1 else ''} changed"]
    if done.first_write_seconds is not None:
        words.append(f"first write after {done.first_write_seconds:.1f} s")
    if done.ready_seconds is not None and not done.left_out:
        words.append(f"all members healthy after {done.ready_seconds:.1f} s")
    return ", ".join(words)


def _up_as_json(done: Up) -> dict[str, Any]:
    return {
        "name": done.name,
        "accepted": done.accepted,
        "changed": list(done.changed),
        "summary": done.summary,
        "first_write_seconds": done.first_write_seconds,
        "ready_seconds": done.ready_seconds,
        "connections": done.connections,
        "connections_with_timeouts": done.connections_with_timeouts,
        "put_aside": [str(place) for place in done.put_aside],
        "left_out": done.left_out,
        "left_to_do": list(done.left_to_do),
        "uses": asdict(done.uses) if done.uses else None,
    }
