"""Free space in a stack's etcd clusters."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pgstead.clusters.etcd.defrag import free_space, observe
from pgstead.clusters.groups import EtcdCluster
from pgstead.errors import SpecError
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.session import Session, open_session
from pgstead.operations.timeline.command_records import record_command


@dataclass(frozen=True, slots=True)
class Freed:
    """The size of a member's database file before and after, and how much of it is in use."""

    machine: str
    before: int
    after: int
    used: int


@dataclass(frozen=True, slots=True)
class Defragmented:
    """A cluster whose space was freed."""

    cluster: str
    members: tuple[Freed, ...]


def defrag(
    file: Path, *, say: Callable[[str], None], tell: Tell = nobody
) -> tuple[Defragmented, ...]:
    """Compact and defragment each etcd cluster of a stack, and clear its alarm.

    `say` gets each step's title. Raises `SpecError` without an etcd, `NotReady` if a member is not
    healthy, and `Interrupted` on Ctrl-C, after the current step; `tell` is called at once.
    """
    with open_session(file, command="etcd defrag") as session:
        session.must_exist()
        clusters = session.groups.etcd.values()
        if not clusters:
            raise SpecError(f"the stack {session.stack.name} has no etcd")
        record_command(session, "etcd defrag")
        return stoppable(
            lambda: tuple(_one(session, cluster, say) for cluster in clusters),
            message="interrupted: some members may not be defragmented yet, or still have an alarm",
            hint=f"run `pgstead etcd defrag {file}` again to continue",
            tell=tell,
        )


def _one(session: Session, cluster: EtcdCluster, say: Callable[[str], None]) -> Defragmented:
    before = {holder.machine: holder for holder in observe(cluster)}
    for step in free_space(cluster, session.materials.server_passwords):
        session.check_held()
        say(step.title)
        with session.holds.during("etcd defrag", step.holds or ()):
            step.run()
    after = {holder.machine: holder for holder in observe(cluster)}
    freed = tuple(Freed(one, before[one].size, after[one].size, after[one].used) for one in before)
    return Defragmented(cluster.name, freed)
