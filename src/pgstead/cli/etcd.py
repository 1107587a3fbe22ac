"""Commands for etcd: defrag, recover, restore."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pgstead.agent.common.units import format_size
from pgstead.cli.arguments import DEFAULT_FILE, Output, Repository, StackFile, Yes, moment_of
from pgstead.cli.terminal import Format, confirm, err, out, print_json, say, stopping, telling
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.operations.backups.etcd_restore import Restoring
    from pgstead.operations.etcd.defrag import Defragmented
    from pgstead.operations.etcd.recovery import Recovery

commands = typer.Typer(
    help="Defragment a stack's etcd, recover its quorum, or restore a snapshot.",
    no_args_is_help=True,
)


@commands.command()
def defrag(file: StackFile = DEFAULT_FILE, form: Output = Format.TEXT) -> None:
    """Free space in etcd, and clear its NOSPACE alarm.

    Compacts etcd's history, defragments one member at a time (the leader last, and only while
    all others are healthy), then clears the alarm.
    """
    from pgstead.operations.etcd.defrag import defrag as run  # noqa: PLC0415 - start-up time

    with telling():
        done = run(file, say=say, tell=stopping)
    if form is Format.JSON:
        print_json({"clusters": [_json(one) for one in done]})
        return
    for cluster in done:
        for one in cluster.members:
            line = f"{one.machine}: {format_size(one.before)} -> {format_size(one.after)}"
            out().print(f"{line}, {format_size(one.used)} in use")


def _json(done: Defragmented) -> dict[str, Any]:
    """One cluster's result as JSON; sizes are in bytes."""
    return {
        "cluster": done.cluster,
        "members": [
            {
                "machine": one.machine,
                "before": one.before,
                "after": one.after,
                "in_use": one.used,
            }
            for one in done.members
        ],
    }


@commands.command()
def recover(
    file: StackFile = DEFAULT_FILE, *, yes: Yes = False, form: Output = Format.TEXT
) -> None:
    """Get etcd's quorum back after most of its members are lost for good.

    The member with the newest data goes on alone. PostgreSQL gets a leader if that provably loses
    nothing. Then `up` adds the other members again.
    """
    from pgstead.operations.etcd.recovery import recover as run  # noqa: PLC0415 - start-up time

    def accept(planned: Recovery) -> bool:
        aside = f" The data of {', '.join(planned.others)} is put aside." if planned.others else ""
        err().print(
            f"etcd cluster {planned.cluster} has lost {', '.join(planned.lost)}. It goes on with"
            f" {planned.survivor} alone, which may lack its latest keys.{aside} The lost members"
            " must never start again with their former data."
        )
        return confirm("Continue?", yes=yes)

    with telling():
        done = run(file, accept=accept, say=say, tell=stopping)
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
    elif done is None:
        out().print("Nothing was changed.")
    else:
        out().print(f"{done.survivor} serves alone.")
        for scope in done.leaderless:
            out().print(
                f"{scope} has no leader, since its members may lack acknowledged commits. Run"
                f" `pgstead failover {file}` next, which shows what may be lost."
            )
        out().print(f"`pgstead up {file}` then adds the other members.")


@commands.command()
def restore(
    file: StackFile = DEFAULT_FILE,
    *,
    to: Annotated[
        str | None,
        typer.Option(
            "--to", metavar="TIME", help="The last snapshot before, e.g. '2026-12-18 14:03:07'."
        ),
    ] = None,
    latest: Annotated[bool, typer.Option("--latest", help="The newest snapshot.")] = False,
    server: Annotated[
        str | None,
        typer.Option("--server", metavar="NAME", help="Which etcd cluster, if there are several."),
    ] = None,
    repository: Repository = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Restore a standalone etcd cluster from a snapshot.

    All its members restart with the keys and users of that time. The former data is kept. Without
    a target it finishes a restore that was interrupted.
    """
    from pgstead.clusters.backups.timelines import shown  # noqa: PLC0415 - start-up time
    from pgstead.operations.backups.etcd_restore import Wanted  # noqa: PLC0415
    from pgstead.operations.backups.etcd_restore import restore as run  # noqa: PLC0415

    if to is not None and latest:
        raise SpecError("give one of --to and --latest")
    moment = moment_of(to) if to is not None else None
    wanted = Wanted(moment, server, repository) if to is not None or latest else None
    console = err()

    def accept(planned: Restoring) -> bool:
        number = "" if planned.lost is None else f" (number of changes: {planned.lost})"
        console.print(
            f"Restore etcd cluster {planned.target} to its snapshot of {shown(planned.taken)},"
            f" revision {planned.revision}: what came later is lost{number}, and etcd is"
            " unavailable for some seconds."
        )
        if not planned.raises:
            console.print(WATCHERS, style="yellow")
        return confirm("The former data is kept beside the new. Continue?", yes=yes)

    with telling():
        done = run(
            file,
            wanted,
            accept=accept,
            say=say,
            tell=stopping,
        )
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
    elif done is None:
        out().print("Nothing was changed.")
    else:
        out().print(f"{done.target} is back at {shown(done.taken)}, after {done.seconds:.1f} s")
        if not done.raised:
            out().print(WATCHERS, style="yellow")
        for machine, place in done.places.items():
            out().print(
                f"Old data kept on {machine}: {place}; delete it when you no longer need it"
            )


WATCHERS = (
    "This etcd cannot tell clients that keys went back (3.4.27, 3.5.10 and newer can): restart"
    " clients that watch keys or cache them."
)
