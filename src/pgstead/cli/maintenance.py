"""The command `maintenance`."""

from __future__ import annotations

from typing import Annotated

import typer

from pgstead.cli.arguments import (
    Drain,
    WaitTransactions,
    Yes,
    as_called,
    at_most,
    split_file,
)
from pgstead.cli.terminal import confirm, out, say, stopping
from pgstead.errors import SpecError


def maintenance(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] HOST", hidden=True)] = None,
    *,
    finish: Annotated[
        bool, typer.Option("--end", help="Take the host back: start its machines.")
    ] = False,
    reboot: Annotated[
        bool, typer.Option("--reboot", help="Reboot the host and take it back, in one go.")
    ] = False,
    yes: Yes = False,
    transactions: WaitTransactions = None,  # noqa: ARG001 - see its callback
    drain: Drain = None,  # noqa: ARG001 - see its callback
) -> None:
    """Take a host out of service, to reboot it or work on it.

    If the leader is there, another member takes over first. The host's machines then stay stopped,
    also when it reboots, until you run the command again with --end.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.maintenance import Resting, begin, end  # noqa: PLC0415

    def accept(planned: Resting) -> bool:
        for address in planned.virtual_ips:
            say(
                f"{host} holds the virtual IP {address}. It moves to another host, which ends all"
                " connections through it: applications have to reconnect."
            )
        what = f"Stop {', '.join(planned.machines)}" + (f" and reboot {host}?" if reboot else "?")
        if planned.leads:
            leads = ", ".join(planned.leads)
            what += f" {leads} leads: another member takes over, with a short write outage."
        return confirm(what, yes=yes)

    file, rest = split_file(words)
    host = str(at_most(rest, "HOST")[0])
    if finish and reboot:
        raise SpecError("--end and --reboot exclude each other", hint="--reboot includes --end")
    with telling():
        if finish:
            machines = end(file, host, say=say, tell=stopping)
            out().print(f"{host} is back: {', '.join(machines)} run again.")
            return
        done = begin(file, host, reboot=reboot, accept=accept, say=say, tell=stopping)
    if done is None:
        out().print("Nothing was changed.")
    elif reboot:
        out().print(f"{host} was rebooted: {', '.join(done.machines)} run again.")
    else:
        out().print(f"{host} can be rebooted or worked on now. When it is done, take it back:")
        out().print(f"  {as_called('maintenance', file, host, '--end')}", markup=False)
