"""The command `failover`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Cluster, Output, StackFile, Yes
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, telling
from pgstead.errors import Refused

if TYPE_CHECKING:
    from pgstead.operations.availability.failover import FailoverPlan

_ALONE = (
    "It has no standby. With strict replication, its commits wait until one runs: start another"
    " member, or run `pgstead up {file}`."
)


def failover(
    file: StackFile = DEFAULT_FILE,
    *,
    to: Annotated[
        str | None, typer.Option("--to", metavar="MEMBER", help="The new leader.")
    ] = None,
    cluster: Cluster = None,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Promote even if acknowledged commits may be lost."),
    ] = False,
    no_replay: Annotated[
        bool,
        typer.Option("--no-replay", help="Do not first replay WAL that only the archive has."),
    ] = False,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Promote a standby when the cluster has no leader.

    It shows where each member's WAL ends and what may be lost, and chooses the standby with most
    WAL. If the archive has more, that is replayed first. For a leader that runs, use switchover.
    """
    from pgstead.operations.availability.failover import failover as run  # noqa: PLC0415 - start-up time

    shown: list[FailoverPlan] = []

    def show(plan: FailoverPlan) -> None:
        shown.append(plan)
        console = err() if form is Format.JSON else out()
        for line in _lines(plan):
            console.print(line)

    def accept(plan: FailoverPlan) -> bool:
        return confirm(f"Promote {plan.candidate}?", yes=yes)

    try:
        with telling():
            done = run(
                file,
                to,
                accept_loss=accept_loss,
                cluster=cluster,
                show=show,
                accept=accept,
                replay=not no_replay,
                say=say,
            )
    except Refused:
        if shown and form is Format.JSON:
            print_json(_document(shown[0], None))
        raise
    if done is None:
        err().print("Nothing was changed.")
    elif form is Format.JSON:
        print_json(_document(done.plan, round(done.seconds, 2)))
    else:
        out().print(f"{done.plan.candidate} is the new leader, after {done.seconds:.1f} s")
        if sum(position.lsn is not None for position in done.plan.positions) == 1:
            out().print(_ALONE.format(file=file))


def _document(plan: FailoverPlan, seconds: float | None) -> dict[str, object]:
    """`seconds` is None if the promotion was refused."""
    fields = asdict(plan)
    return {"to": fields.pop("candidate"), **fields, "seconds": seconds}


def _lines(plan: FailoverPlan) -> list[str]:
    positions = [*plan.positions, *filter(None, [plan.archive])]
    width = max(len("member"), *(len(position.member) for position in positions))
    rows = [("member", "timeline", "end of WAL", "")]
    rows += [(p.member, str(p.timeline or "-"), p.lsn or "-", p.note) for p in positions]
    table = [
        f"{name:{width}}  {line:8}  {lsn:12}  {note}".rstrip() for name, line, lsn, note in rows
    ]
    if not plan.at_risk:
        return [*table, f"{plan.candidate} has every acknowledged commit."]
    if plan.replay:
        table.append(f"{plan.replay[0].upper()}{plan.replay[1:]}.")
    return [*table, "What may be lost:", *(f"- {risk}" for risk in plan.at_risk)]
