"""The command `maintenance`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import asdict
from operator import attrgetter
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.agent.common.units import counted
from pgstead.cli.arguments import (
    Drain,
    Ignore,
    Output,
    WaitTransactions,
    With,
    Yes,
    as_called,
    file_and_words,
)
from pgstead.cli.terminal import Format, confirm, out, print_json, say, stopping, telling
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.operations.repairs.maintenance import Resting


def maintenance(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] HOST", hidden=True)] = None,
    *,
    finish: Annotated[
        bool, typer.Option("--end", help="Take the host back: start its machines.")
    ] = False,
    reboot: Annotated[
        bool, typer.Option("--reboot", help="Reboot the host and take it back, in one go.")
    ] = False,
    files: With = None,
    ignored: Ignore = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
    transactions: WaitTransactions = None,  # noqa: ARG001 - see its callback
    drain: Drain = None,  # noqa: ARG001 - see its callback
) -> None:
    """Take a host out of service, to reboot it or work on it.

    If the leader is there, another member takes over first. New clients go to other hosts, and
    sessions that have not left after --drain are ended. The host's machines then stay stopped, also
    when it reboots, until you run the command again with --end.

    If other stacks run on the host, name each with --with or --ignore.
    """
    from pgstead.operations.repairs.maintenance import begin, end  # noqa: PLC0415 - start-up time
    from pgstead.operations.repairs.shared_hosts import OtherStacks  # noqa: PLC0415

    others = OtherStacks(files or (), ignored or ())

    def accept(planned: Resting) -> bool:
        return confirm(_question(planned, reboot=reboot), yes=yes)

    file, (named,) = file_and_words(words, "HOST")
    host = str(named)
    if finish and reboot:
        raise SpecError("--end and --reboot exclude each other", hint="--reboot includes --end")
    with telling():
        if finish:
            machines = end(file, host, say=say, tell=stopping, others=others)
            if form is Format.JSON:
                print_json({"host": host, "machines": machines})
            else:
                out().print(f"{host} is back: {', '.join(machines)} run again.")
            return
        done = begin(
            file, host, reboot=reboot, accept=accept, say=say, tell=stopping, others=others
        )
    if form is Format.JSON:
        print_json(asdict(done) if done else None)
    elif done is None:
        out().print("Nothing was changed.")
    elif reboot:
        out().print(f"{host} was rebooted: {', '.join(done.machines)} run again.")
    else:
        out().print(f"{host} can be rebooted or worked on now. When it is done, take it back:")
        out().print(f"  {as_called('maintenance', file, host, '--end')}{others.options}")


def _question(planned: Resting, *, reboot: bool) -> str:
    """Says what clients will notice, and gives the question."""
    host = planned.host
    every = (planned, *planned.others)

    def listed(names: Callable[[Resting], tuple[str, ...]]) -> str:
        suffixes = [f" of {each.stack}" if planned.others else "" for each in every]
        lists = (", ".join(names(each)) for each in every)
        return "; ".join(a + b for a, b in zip(lists, suffixes, strict=True) if a)

    for each in every:
        for sentence in _noticed(each):
            say(f"{each.stack}: {sentence}" if planned.others else sentence)
    what = f"Stop {listed(attrgetter('machines'))}" + (f" and reboot {host}?" if reboot else "?")
    if leads := listed(attrgetter("leads")):
        what += f" {leads} leads: another member takes over, with a short write outage."
    return what


def _noticed(planned: Resting) -> Iterator[str]:
    """What clients will notice, in sentences."""
    host = planned.host
    later = f"get up to {planned.drain_seconds:g} s to leave (--drain), and then end"
    for address in planned.virtual_ips:
        effect = "ends all connections through it" if planned.undrained else "takes new connections"
        yield f"{host} holds the virtual IP {address}. It moves to another host, which {effect}."
    if planned.balancer_sessions:
        fate = f"will end, since {planned.undrained}" if planned.undrained else later
        sessions = counted(planned.balancer_sessions, "session")
        yield f"The load balancer on {host} has {sessions}. Its sessions {fate}."
    if planned.server_sessions:
        sessions = counted(planned.server_sessions, "session")
        if planned.leads:
            yield f"The switchover ends {sessions}: all but those pooled in transaction mode."
        else:
            yield f"The standby on {host} has {sessions}. Its sessions {later}."
