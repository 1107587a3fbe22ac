"""The command `sentinel`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile
from pgstead.cli.terminal import Format, err, out, print_json, stopping
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.sentinel.events import Event


def sentinel(
    file: StackFile = DEFAULT_FILE,
    *,
    events: Annotated[
        bool, typer.Option("--events", help="Only print what the sentinels saw, decided and did.")
    ] = False,
    lines: Annotated[
        int, typer.Option("--lines", "-n", help="How many events, from the end.")
    ] = 100,
    unit: Annotated[
        bool, typer.Option("--unit", help="Only print a systemd unit that runs this command.")
    ] = False,
    form: Output = Format.TEXT,
) -> None:
    """Fence a dead or frozen leader, for a faster failover.

    Powers the leader's machine off, verifies that it is off, and only then removes the leader's
    key from etcd, so that a standby takes over without waiting for the lease to expire. Also sends
    the alerts that no agent sends. Runs until Ctrl-C or SIGTERM. On the local platform, `up` starts
    one for you. You can run several: only one of them acts.
    """
    from pgstead.operations.availability import sentinel as operation  # noqa: PLC0415 - start-up time
    from pgstead.operations.session import open_session  # noqa: PLC0415
    from pgstead.operations.status import sentinel_events  # noqa: PLC0415

    if events and unit:
        raise SpecError("--events and --unit cannot be used together")
    if form is Format.JSON and not events:
        raise SpecError("--format json works only with --events", hint="add --events")
    with open_session(file) as session:
        if unit:
            typer.echo(operation.unit(session), nl=False)
        elif events:
            _print(sentinel_events.events(session, lines), form)
        else:
            err().print("watching until Ctrl-C; `pgstead sentinel --events` shows what it does")
            operation.watch(session, tell=stopping)


def _print(found: tuple[Event, ...], form: Format) -> None:
    if form is Format.JSON:
        print_json([asdict(one) for one in found])
        return
    for one in found:
        out().print(f"{one.at} {one.kind:7} {one.text}")
