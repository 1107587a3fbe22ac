"""Take a cluster or a server back to an earlier moment, in its place.

Nothing but one server's data is touched before that moment is reached. What is being done is noted
in the state first, so that a run that was killed is finished by the next; until then no other
command changes the stack.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

from pgstead.clients import scram
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters import condition
from pgstead.clusters.backups.catalog import LONGEST, call
from pgstead.clusters.backups.timelines import shown
from pgstead.clusters.etcd.view import as_root
from pgstead.clusters.groups import PatroniScope, api, group, status_of
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.rebuild_steps import wait_copied
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.postgres.lost_password import literal
from pgstead.clusters.servers import Servers
from pgstead.engine.resource import Step
from pgstead.errors import ClientError, NotReady, PgsteadError, SpecError
from pgstead.machine import File
from pgstead.membership import PatroniMember, Role
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.operations.backups import places
from pgstead.operations.backups.restore_outcome import give_up_slots, outcome, settle
from pgstead.operations.backups.restore_plan import Restoring, Wanted, flush, make_plan, options
from pgstead.operations.backups.restore_source import Source, point_to
from pgstead.operations.backups.take import only_target
from pgstead.operations.history import run_steps
from pgstead.operations.interruption import Tell, nobody
from pgstead.operations.power import start_servers, stop_servers
from pgstead.operations.session import RESTORE, Session, open_session
from pgstead.operations.status import await_serving
from pgstead.parallel import together
from pgstead.platforms.base import KEPT
from pgstead.waiting import pause, wait, waiting_for

FORGOTTEN = ("leader", "sync", "status", "failsafe", "history", "optime/leader")
"""Keys of Patroni's that name a leader, or a position, which nobody has any more."""

REWINDS, STARTS = 1800.0, 120.0
"""Seconds for a member to be rewound, and then to start, before it is copied again."""

FOLLOWS = 180.0
"""Seconds for a member to lead once it was started with restored data."""


@dataclass(frozen=True, slots=True)
class Restored:
    """What was restored, where its former data is, and how many seconds it took.

    What did not come back: `lost_slots`, the rows of `unlogged` tables, and `invalid` databases.
    `notes` are sentences for the user.
    """

    target: str
    goal: str
    kept: str | None
    seconds: float
    lost_slots: tuple[str, ...] = ()
    unlogged: tuple[str, ...] = ()
    invalid: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def restore(
    file: Path,
    wanted: Wanted | None,
    *,
    accept: Callable[[Restoring], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Restored | None:
    """Restore; None if the user declined. Without `wanted`, finish what was interrupted.

    Raises `SpecError` and `Refused` before anything stops, `NotReady` where the moment is not
    reached: then all serves on as before.
    """
    with open_session(file, command=RESTORE) as session:
        session.must_exist()
        began = time.monotonic()
        planned = unfinished(session)
        if planned is None or (wanted is not None and not planned.recovered):
            if wanted is None:
                raise SpecError(
                    "a restore target is required", hint="--to TIME, --to-point NAME or --latest"
                )
            planned = make_plan(session, wanted, planned)
            if not accept(planned):
                return None
        return carry_out(session, planned, say=say, tell=tell, began=began)


def carry_out(
    session: Session,
    planned: Restoring,
    *,
    say: Callable[[str], None],
    tell: Tell = nobody,
    began: float,
) -> Restored:
    """Do what is planned, or what is left of it. Seconds are counted from `began`."""
    target = only_target(session, planned.target)
    notes: list[str] = []
    run_steps(
        session,
        RESTORE,
        f"postgres.{target.name}",
        _steps(session, target, planned, notes),
        say=say,
        message=f"interrupted: {target.name} is not restored yet, and does not serve",
        hint=f"`pgstead restore {session.file}` continues from here",
        tell=tell,
    )
    kept = f"{planned.machine}: {_kept(session, planned)}" if planned.keep else None
    lacks = asdict(outcome(session, target, planned, notes))
    return Restored(target.name, planned.goal, kept, time.monotonic() - began, **lacks)


def unfinished(session: Session) -> Restoring | None:
    """What an interrupted restore was about to do."""
    with suppress(TypeError):
        return Restoring(**session.restoring.read())
    return None


def note(session: Session, planned: Restoring) -> None:
    """Note what is about to be done, for the next run to finish."""
    session.restoring.write(asdict(planned))


def _steps(
    session: Session, target: Servers, planned: Restoring, notes: list[str]
) -> Iterator[Step]:
    first = planned.machine
    others = [one for one in target.machines if one != first]
    if not planned.recovered:
        if not session.filling.exists():
            title = "archive what was written until now"
            yield Step(title, partial(flush, session, target, planned))
        yield Step("note what is about to be done", partial(note, session, planned))
        yield Step("stop PostgreSQL, standbys first", partial(_stop, session, target, others))
        title = f"restore {first} from the backup of {shown(planned.backup_end)}"
        yield Step(title, partial(_restore, session, target, planned))
        yield Step(f"recover to {planned.goal}", partial(_recover, session, target, planned))
        if planned.system and others:  # what they hold belongs to a cluster that is gone
            yield Step("clear the others", partial(_clear, session, planned, others))
        done = replace(planned, recovered=True)
        yield Step("note that the data is there", partial(note, session, done))
    if target.scope is not None:
        yield Step("have etcd forget who led", partial(_forget, session, target, planned))
    yield Step(f"start {first}", partial(lead, session, target, first))
    if others:
        yield Step("have the others follow", partial(follow, session, target, others))
    yield Step("wait until all are healthy", partial(await_serving, session, target.machines))
    yield Step("set roles as the stack file says", partial(settle, session, target, planned, notes))
    yield Step("note that it is done", session.restoring.clear)


def _stop(session: Session, target: Servers, others: list[str]) -> None:
    def stop(machine: str) -> None:
        stop_servers(session, machine, target.service)

    together(stop, {one: one for one in others})
    for machine in target.machines:
        if machine not in others:
            stop(machine)


def lead(session: Session, target: Servers, machine: str) -> None:
    """Start the one with the data; the others follow it only once it leads."""
    start_servers(session, machine, target.service)
    if target.scope is not None:
        scope = target.scope
        wait(
            lambda: patroni_view.leader(scope) is not None,
            deadline=FOLLOWS,
            what=f"a member of {scope.name} to lead",
        )


def follow(session: Session, target: Servers, others: list[str]) -> None:
    """Patroni rewinds them; what hangs on a timeline that was left is copied again."""
    assert target.scope is not None  # noqa: S101 - others are its members
    for machine in others:
        start_servers(session, machine, target.service)
    found = postgres_of(session, target)
    leader = postgres.wait_primary(found)

    def write() -> None:
        with (
            suppress(ClientError),
            postgres.connected(found, leader, session.materials.server_passwords) as server,
        ):
            server.rows("SELECT pg_catalog.pg_logical_emit_message(false, 'pgstead', '')")

    for machine in others:
        member = target.scope.members[machine]
        words = partial(condition.last_words, session.platform, [machine])
        if _hangs(target.scope, member, write):
            api(member).reinitialize()
        wait_copied(target.scope, member, words)


def _hangs(scope: PatroniScope, member: PatroniMember, write: Callable[[], None]) -> bool:
    """Whether it does not get to follow the leader, and has to be copied again.

    A member that was rewound may wait for one more record than an idle leader writes: `write` does.
    """
    state, since = "", time.monotonic()
    with waiting_for(f"{member.name} to follow", LONGEST):
        while True:
            view = patroni_view.look(scope)
            node = view.node(member.name) if view else None
            if node is not None and node.serving:
                return False
            status = status_of(member)
            now = status.state if status else ""
            if now != state:
                state, since = now, time.monotonic()
            if time.monotonic() - since > (STARTS if state == "starting" else REWINDS):
                return True
            write()
            pause(0.25)


def _clear(session: Session, planned: Restoring, machines: list[str]) -> None:
    for machine in machines:
        call(session, machine, "clear", _end_of_name(planned))


def _end_of_name(planned: Restoring) -> str:
    return f"{KEPT}{planned.keep}" if planned.keep else ""


def _restore(session: Session, target: Servers, planned: Restoring) -> None:
    come_from(session, planned)
    with _undone(session, target, planned), waiting_for("the data to be copied", LONGEST):
        words = ("restore", _end_of_name(planned), *options(planned))
        call(session, planned.machine, *words, seconds=LONGEST)


def come_from(session: Session, planned: Restoring) -> None:
    """Have the machine look for backups of another cluster, if that is where they come from."""
    file, name = planned.origin or (None, planned.target)
    with open_session(Path(file)) if file else nullcontext(session) as owner:
        place = places.wanted(owner) if file else None
        if planned.place is not None:
            place = places.remembered(owner)[planned.place]
        folder = places.folder_name(owner, only_target(owner, name))
    point_to(session, planned.machine, planned.source, place, folder)


def _recover(session: Session, target: Servers, planned: Restoring) -> None:
    words = ["recover", *(["copy"] if planned.origin else [])]
    with _undone(session, target, planned), waiting_for("PostgreSQL to recover", LONGEST):
        push_passwords(session, target, planned.machine)
        call(session, planned.machine, *words, seconds=LONGEST)


def push_passwords(session: Session, target: Servers, machine: str) -> None:
    """Prepare what sets today's passwords: those of the backup may be older."""
    text = "".join(map(_password, postgres_of(session, target).access.roles))
    text = f"SET default_transaction_read_only = off;\n{text}"
    file = File(f"{NOTES}/passwords.sql", text, mode=0o600, owner="postgres", secret=True)
    session.platform.reach(machine).push(file)


_ALTER = """\
SELECT format('ALTER ROLE %I LOGIN PASSWORD %L VALID UNTIL %L', rolname, {verifier}, 'infinity')
FROM pg_catalog.pg_roles WHERE rolname = {name} \\gexec
"""


def _password(role: Role) -> str:
    verifier = str(scram.make(role.password, os.urandom(16)))
    return _ALTER.format(name=literal(role.name), verifier=literal(verifier))


def postgres_of(session: Session, target: Servers) -> postgres.Target:
    """Its servers, and the roles that they should have."""
    groups = group(session.machines, session.materials.server_passwords)
    return postgres.targets(groups)[f"postgres.{target.name}"]


class _undone:  # noqa: N801 - read as a word of the sentence that it stands in
    """Where the data cannot be restored, have all serve again as before, and say why.

    Data that was overwritten can only be restored again.
    """

    def __init__(self, session: Session, target: Servers, planned: Restoring) -> None:
        self.session, self.target, self.planned = session, target, planned

    def __enter__(self) -> None:
        """Nothing is to be done yet."""

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Bring the former data back."""
        if not isinstance(error, NotReady):
            return
        first, keep = self.planned.machine, self.planned.keep
        if not keep:
            raise NotReady(
                f"{self.target.name} was not restored, and does not serve: {error.message}",
                hint="`pgstead restore --latest` restores to the end of the WAL archive",
            ) from error
        call(self.session, first, "back", f"{KEPT}{keep}")
        point_to(self.session, first, Source(), None, "")
        others = [one for one in self.target.machines if one != first]
        lead(self.session, self.target, first)
        for machine in others:
            start_servers(self.session, machine, self.target.service)
        self.session.restoring.clear()
        raise NotReady(
            f"{self.target.name} was not restored, and serves as before: {error.message}",
            hint="`pgstead backups` shows what can be restored",
        ) from error


def _forget(session: Session, target: Servers, planned: Restoring) -> None:
    """Keep the cluster's identity and settings only: nobody who is named there leads any more."""
    scope = target.scope
    assert scope is not None  # noqa: S101 - the caller looked
    client = etcd_of(session, scope)
    if client is None:
        raise PgsteadError(
            f"{target.name} keeps its leader key in an etcd that is not the stack's",
            hint=f"delete {', '.join(FORGOTTEN)} there, and run `pgstead restore` again",
        )
    forget(client, scope.prefix)
    give_up_slots(client, scope.prefix, planned)
    if planned.system is not None:  # the identity of the data that came
        client.put(f"{scope.prefix}initialize", planned.system)


def etcd_of(session: Session, scope: PatroniScope) -> EtcdClient | None:
    """The etcd that keeps who leads, as root; None if it is not the stack's."""
    previous = session.materials.server_passwords
    cluster = group(session.machines, previous).etcd.get(scope.first.etcd_cluster or "")
    return None if cluster is None else as_root(cluster, previous)


def forget(client: EtcdClient, prefix: str) -> None:
    """Delete what names a leader or a position in the Patroni cluster with that prefix."""
    for key in FORGOTTEN:
        client.delete_key(f"{prefix}{key}")
    client.delete_prefix(f"{prefix}members/")


def _kept(session: Session, planned: Restoring) -> str:
    machine = session.machine(planned.machine)
    data = next(one.path for one in machine.software.directories if one.data)
    if session.platform.kind == "local":
        data = str(session.local_platform.reach(machine.name).place(data))
    return f"{data}{KEPT}{planned.keep}"
