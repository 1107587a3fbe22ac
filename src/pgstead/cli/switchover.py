"""The command `switchover`."""

from __future__ import annotations

from typing import Annotated

import typer

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    Cluster,
    Drain,
    Output,
    StackFile,
    WaitTransactions,
    Yes,
)
from pgstead.cli.terminal import Format, confirm, err, out, print_json, stopping, telling


def switchover(
    file: StackFile = DEFAULT_FILE,
    *,
    to: Annotated[
        str | None, typer.Option("--to", metavar="MEMBER", help="The new leader.")
    ] = None,
    cluster: Cluster = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
    transactions: WaitTransactions = None,  # noqa: ARG001 - see its callback
    drain: Drain = None,  # noqa: ARG001 - see its callback
) -> None:
    """Make a standby the new leader.

    No data is lost. Clients of the pooler in transaction mode wait for about a second, or some
    seconds with only one standby. Other clients reconnect once.
    """
    from pgstead.operations.availability.switchover import switchover as run  # noqa: PLC0415 - start-up time

    def accept(leader: str, candidates: str) -> bool:
        return confirm(f"Switch from {leader} to {candidates}?", yes=yes)

    with telling():
        done = run(file, to, accept=accept, tell=stopping, cluster=cluster)
    if done is None:
        err().print("Nothing was changed.")
    elif form is Format.JSON:
        names = {"from": done.before, "to": done.after}
        facts = {"needs_reindex": done.needs_reindex, "ended_transactions": list(done.ended)}
        print_json({**names, "seconds": round(done.seconds, 2), **facts})
    else:
        out().print(
            f"{done.after} is the new leader, after {done.seconds:.1f} s (before: {done.before})"
        )
        if done.slower_since:
            out().print(f"It took longer than usual: {done.slower_since}.")
        for transaction in done.ended:
            out().print(f"Ended a long transaction: {transaction}")
        if done.needs_reindex:
            out().print(
                f"It sorts text differently from the indexes: run `pgstead reindex {file}`."
            )
