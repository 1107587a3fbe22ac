"""The command `promote`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli import signals
from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, stopping, telling, warn

if TYPE_CHECKING:
    from pgstead.operations.sites.promote import Promoted, Promoting

QUESTIONS = {
    "swap": "Move writes from {other} to {stack}? They stop for a few seconds, and none is lost.",
    "take-over": "Promote {stack} as soon as {other} is stopped, and its last record has arrived?",
    "stop": "Stop PostgreSQL on {hosts}, and promote {stack}? No write is lost.",
    "force": "{loss} Promote {stack} without {other}?",
    "rejoin": "{loss} Make {other} follow {stack}?",
}


def promote(
    file: StackFile = DEFAULT_FILE,
    *,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Promote even if the other site cannot be reached."),
    ] = False,
    discard: Annotated[
        str | None,
        typer.Option(
            "--discard",
            metavar="STACK",
            help="Make this lost site follow; what only it has written is lost.",
        ),
    ] = None,
    new_copy: Annotated[
        bool,
        typer.Option("--new-copy", help="With --discard: copy all data again, do not rewind."),
    ] = False,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Make this stack the site that takes writes.

    The other site is demoted first and then follows this one, so no write is lost. To swap
    back, run the command with the other site's file. If it is interrupted, run it again.
    """
    from pgstead.operations.sites.promote import Wanted  # noqa: PLC0415 - start-up time
    from pgstead.operations.sites.promote import promote as run  # noqa: PLC0415

    def accept(planned: Promoting) -> bool:
        loss = [planned.loss] if yes and planned.loss else []
        warn([*map(str, planned.differences), *planned.warnings, *loss])
        question = QUESTIONS["stop" if planned.stops else planned.way]
        return confirm(question.format(**asdict(planned), hosts=", ".join(planned.stops)), yes=yes)

    signals.outlive_terminal()
    with telling():
        wanted = Wanted(accept_loss, discard, new_copy)
        done = run(file, wanted, accept=accept, say=say, tell=stopping)
    if done is None:
        err().print("Nothing was changed.")
    else:
        warn(done.warnings)
    if form is Format.JSON:
        print_json(_as_json(done) if done else {})
    elif done is not None:
        out().print(_in_words(done))


def _as_json(done: Promoted) -> dict[str, object]:
    return asdict(done) | {
        "seconds": None if done.seconds is None else round(done.seconds, 2),
        "last_commit": done.last_commit and done.last_commit.isoformat(),
    }


def _in_words(done: Promoted) -> str:
    words = f"{done.stack} takes writes"
    if done.seconds is not None:
        words += f", after {done.seconds:.1f} s without them"
    return f"{words}; {done.other} follows it" if done.other_follows else words
