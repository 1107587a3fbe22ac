"""Point-in-time recovery of a cluster or a server, in place.

The backup is restored and recovered beside one server's data directory while the cluster serves;
PostgreSQL stops only to swap the directories. The plan is recorded in the state first, so that the
next run finishes one that was killed. Until then no other command changes the stack.
"""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from pgstead.agent.common.progress import Progress
from pgstead.agent.common.sql import quote_literal
from pgstead.agent.postgres.log_settings import SILENCE_SESSION
from pgstead.clients import scram
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters import condition, work
from pgstead.clusters.backups import calls
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.backups.timelines import shown
from pgstead.clusters.etcd.view import as_root
from pgstead.clusters.groups import PatroniScope, api, layers, status_of
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.appointment import describes, forget_leader, last_to_lead
from pgstead.clusters.patroni.outside_etcd import as_patroni
from pgstead.clusters.patroni.rebuild_steps import wait_copied
from pgstead.clusters.patroni.stale_keys import IDENTITY
from pgstead.clusters.patroni.succession import view_through
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.servers import Servers, leading
from pgstead.engine.resource import WHOLE_CLUSTER, Step
from pgstead.errors import (
    ClientError,
    Interrupted,
    NotReady,
    PlatformError,
    Refused,
    SpecError,
    Unreachable,
)
from pgstead.machine import File
from pgstead.membership import PatroniMember, Role
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.operations.backups import places
from pgstead.operations.backups.masks import masks_note
from pgstead.operations.backups.restore_opening import push_open_files, record_open
from pgstead.operations.backups.restore_outcome import (
    converge_content,
    give_up_slots,
    outcome,
    record_spared,
)
from pgstead.operations.backups.restore_plan import (
    TARGETS,
    Restoring,
    Wanted,
    flush,
    make_plan,
    options,
    restored_target,
)
from pgstead.operations.backups.restore_source import (
    SOURCE_THEN,
    Source,
    own_settings,
    point_to,
    repositories_read,
)
from pgstead.operations.backups.take import only_target
from pgstead.operations.common.interruption import Tell, nobody
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.repairs.disks import missing_disks, refuse_missing
from pgstead.operations.session import RESTORE, Session, open_session
from pgstead.operations.sites.refusals import refuse_followed, refuse_following
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.history import run_steps
from pgstead.parallel import for_each
from pgstead.platforms.base import KEPT
from pgstead.waiting import WORDS_EVERY, pause, wait, waiting_for

REWIND_SECONDS, REPLAY_SECONDS = 1800.0, 120.0
"""Seconds for a member to be rewound, and then to replay more WAL, before it is copied again."""

_ETCD_SECONDS = 60.0

_FAILED_STARTS = 6
"""A rewound member never starts if its WAL needs a higher limit than the stack file now gives."""

LEADER_SECONDS = 180.0
"""Seconds for a member to lead once it was started with restored data."""


@dataclass(frozen=True, slots=True)
class Restored:
    """What was restored, where its former data is, and how many seconds it took.

    What did not come back: `lost_slots`, the rows of `unlogged` tables, and `invalid` databases.
    `notes` are sentences for the user. `reached` is the time of the last commit that was replayed,
    or the end of the backup if none followed; None if an interrupted run has not kept it.
    """

    target: str
    goal: str
    kept: str | None
    seconds: float
    lost_slots: tuple[str, ...] = ()
    unlogged: tuple[str, ...] = ()
    invalid: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    reached: datetime | None = None


@dataclass
class _Run:
    """One run of a restore, and its results so far.

    `stopped` means that the servers may be stopped, also by an earlier run. `reads` are the
    settings with which the machine reads the backups. Its data has that `timeline`, and `is_unused`
    until Patroni first starts it.
    """

    session: Session
    target: Servers
    planned: Restoring
    stopped: bool
    kept: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    reads: Mapping[str, str] = field(default_factory=dict)
    reached: datetime | None = None
    timeline: int = 0
    is_unused: bool = False

    @property
    def others(self) -> list[str]:
        return [name for name in self.target.machines if name != self.planned.machine]

    @cached_property
    def masks(self) -> File | None:
        """Those of a staging copy, whichever command has begun or resumed its restore."""
        staging = self.session.stack.staging
        return masks_note(staging) if staging else None

    @property
    def request(self) -> dict[str, Any]:
        """With other masks, the machine starts over."""
        digest = hashlib.sha256(self.masks.content.encode()).hexdigest() if self.masks else ""
        return {**request_of(self.planned), "staging": digest}


def restore(
    file: Path,
    wanted: Wanted | None,
    *,
    accept: Callable[[Restoring], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
) -> Restored | None:
    """Restore; None if the user declined. Without `wanted`, finish an interrupted restore.

    Raises `SpecError` and `Refused` before anything stops, and `NotReady` if recovery does not
    reach its target: then the servers go on with their former data.
    """
    with open_session(file, command=RESTORE) as session:
        session.must_exist()
        refuse_missing(missing_disks(session))
        began = time.monotonic()
        planned = unfinished(session)
        if (staging := session.stack.staging) and (wanted or not planned):
            raise SpecError(
                f"{session.stack.name} is a staging copy, and has no backups of its own",
                hint=f"restore {staging.of} with `--as {session.stack.name} --refresh`",
            )
        if planned and planned.recovered and wanted and not planned.is_for(wanted):
            say(f"finishing the interrupted restore to {planned.goal} first")
            carry_out(session, planned, say=say, tell=tell, began=began)
            planned = None
        if planned is None or (wanted is not None and not planned.recovered):
            if wanted is None:
                raise SpecError("a restore target is required", hint=TARGETS)
            refuse_following(session, "its data cannot be restored in place")
            refuse_followed(session, "a restore", "--preview and --as leave both sites as they are")
            planned = make_plan(session, wanted, planned)
            target = only_target(session, planned.target)
            check_etcd(session, target)
            if planned.system is None:  # else the machine first needs access to the backups
                reads = own_settings(session, planned.source)
                _check_room(session, target, planned, reads, request_of(planned))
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
    """Run the steps of the plan that are not done yet. Seconds are counted from `began`."""
    target = restored_target(session, planned.target)
    run = _Run(session, target, planned, stopped=session.journal.restoring.exists())
    if run.stopped:
        _start_other_machines(session, target)
    try:
        run_steps(
            session,
            RESTORE,
            f"postgres.{target.name}",
            _steps(run),
            say=say,
            message=f"interrupted: {target.name} is not restored yet, and may not serve",
            hint=f"`pgstead restore {session.file}` continues from here",
            tell=tell,
            what=f"{target.name} back to {planned.goal}",
            holds=(),
        )
    except Interrupted:
        if not run.stopped:
            _put_back_old_data(run)
            session.journal.restoring.clear()
            raise Interrupted(
                f"interrupted: nothing was stopped, and {target.name} is as it was",
                hint="run the same command again to restore it",
            ) from None
        if session.journal.restoring.exists():  # or else its last step has ended meanwhile
            raise
    kept = f"{planned.machine}: {', '.join(run.kept)}" if run.kept else None
    lacks = asdict(outcome(session, run.target, planned, run.notes))
    return Restored(
        target.name, planned.goal, kept, time.monotonic() - began, **lacks, reached=run.reached
    )


def _start_other_machines(session: Session, target: Servers) -> None:
    """After a loss of power. `pgstead start` would also start members that have the old data."""

    def start(machine: str) -> None:
        with suppress(NotReady, PlatformError):  # the step that needs it says so
            session.platform.start(machine)

    try:
        check_etcd(session, target)
    except Refused:
        others = (machine for machine in session.machines if machine.name not in target.machines)
        for names in layers(others):
            for_each(start, names)
        answers = partial(check_etcd, session, target)
        hint = f"if most of its members are lost, run `pgstead etcd recover {session.file}`"
        wait(answers, deadline=_ETCD_SECONDS, what="etcd", despite=Refused, hint=hint)


def unfinished(session: Session) -> Restoring | None:
    """The plan of an interrupted restore; None if there is none."""
    return session.journal.restoring.load()


def record_plan(session: Session, planned: Restoring) -> None:
    """Record the plan in the state, so that the next run can finish it."""
    session.journal.restored_leads.clear()
    session.journal.restoring.write(planned)


def _record_leading(run: _Run) -> None:
    record_spared(run.session, run.target, run.planned)
    run.session.journal.restored_leads.write(run.planned.goal)


def _record_end(session: Session) -> None:
    session.journal.restoring.clear()
    session.journal.restored_leads.clear()


def _steps(run: _Run) -> Iterator[Step]:
    """The cluster is held from the stop of its servers until the restored data leads."""
    is_new = run.session.journal.filling.exists()
    for step in _steps_until_it_leads(run, is_new=is_new):
        is_serving = not (run.stopped or is_new)
        yield step if is_serving else replace(step, holds=WHOLE_CLUSTER, is_long=False)
    # So far it may have only the leader key, and not be promoted yet.
    run.session.closing.enter_context(run.session.holds.until_led(RESTORE))
    yield from _steps_once_it_leads(run, is_new=is_new)


def _steps_until_it_leads(run: _Run, *, is_new: bool) -> Iterator[Step]:
    session, target, planned = run.session, run.target, run.planned
    first = planned.machine
    if not planned.recovered:
        if not is_new and not session.stack.staging:
            title = "archive what was written until now"
            yield Step(title, partial(flush, session, target, planned))
        yield Step("note what is about to be done", partial(record_plan, session, planned))
        yield from _data_steps(run)
        if planned.system and run.others:  # their data belongs to a cluster that is gone
            yield Step("clear the others", partial(_clear_standbys, run))
        done = replace(planned, recovered=True)
        yield Step("note that the data is there", partial(record_plan, session, done))
    title = "prepare the members for the restored data"
    yield Step(title, partial(_confirm_data, run), holds=WHOLE_CLUSTER)
    if is_new:
        yield Step("note that applications may log in", partial(record_open, session, target.name))
        target = run.target = restored_target(session, target.name)
    if target.scope is not None and not session.journal.restored_leads.exists():
        yield Step("have etcd forget who led", partial(_reset_patroni_keys, run))
    if is_new:
        yield Step(f"open {first} to applications", partial(push_open_files, session, [first]))
    yield Step(f"start {first}", partial(start_leader, session, target, first))
    yield Step("note that it leads", partial(_record_leading, run))


def _steps_once_it_leads(run: _Run, *, is_new: bool) -> Iterator[Step]:
    session, target, planned = run.session, run.target, run.planned
    first, others = planned.machine, tuple(run.others)
    if is_new and (rest := [each.name for each in session.machines if each.name != first]):
        update = partial(push_open_files, session, rest)
        yield Step("update the other machines", update, holds=tuple(rest))
    if others:
        follow = partial(start_standbys, session, target, run.others)
        yield Step("have the others follow", follow, holds=others, is_long=not is_new)
    healthy = partial(await_serving, session, target.machines)
    yield Step("wait until all are healthy", healthy, holds=others, is_long=not is_new)
    title = "set roles as the stack file says"
    yield Step(title, partial(converge_content, session, target, planned, run.notes))
    cleaning = partial(calls.follow, session, first, "clean", what="files to be removed")
    yield Step("remove what is no longer needed", cleaning)
    yield Step("note that it is done", partial(_record_end, session))


def _data_steps(run: _Run) -> Iterator[Step]:
    """Restore the data on one machine. The servers stop first only if it needs their space."""
    planned = run.planned
    with _undo_on_failure(run):
        run.reads = prepare_source(run.session, planned)
        stop_first = _check_room(run.session, run.target, planned, run.reads, run.request)
    stop = Step("stop PostgreSQL, standbys first", partial(_stop, run), holds=WHOLE_CLUSTER)
    if stop_first:
        yield stop
    title = f"restore {planned.machine} from the backup of {shown(planned.backup_end)}"
    yield Step(
        title, partial(_run_on_machine, run, "restore", "the data to be copied"), is_long=True
    )
    recover = partial(_run_on_machine, run, "recover", "the recovery")
    masks = run.session.stack.staging and run.session.stack.staging.masks
    yield Step(f"recover to {planned.goal}{', and mask' if masks else ''}", recover, is_long=True)
    if not stop_first:
        yield stop
    title = "put the restored data in place"
    yield Step(title, partial(_run_on_machine, run, "replace", "the data to be exchanged"))


def request_of(planned: Restoring) -> dict[str, Any]:
    """The request for the machine: `RestoreRequest` of `agent/backups/replacement.py`."""
    given = dict(option.partition("=")[::2] for option in options(planned))
    target = {}
    if "--target" in given:
        target[f"recovery_target_{given['--type']}"] = given["--target"]
        target["recovery_target_inclusive"] = "off" if "--target-exclusive" in given else "on"
    return {
        "labels": [planned.backup, *planned.older],
        "timeline": planned.timeline,
        "target": target,
        "keep": _kept_suffix(planned),
        "wal": planned.wal,
        "apart": planned.origin is not None,
    }


def _check_room(
    session: Session,
    target: Servers,
    planned: Restoring,
    reads: Mapping[str, str],
    request: Mapping[str, Any],
) -> bool:
    """Raise `Refused` if a member lacks disk space; returns whether the servers must stop first."""
    what = "the disks to be checked"
    try:
        room = calls.follow(session, planned.machine, "room", what=what, server=reads, **request)
        needs = {"sizes": room["sizes"], "homes": room["homes"]}
        others = [name for name in target.machines if name != planned.machine]
        for_each(
            lambda name: calls.follow(session, name, "standby-room", what=what, **needs), others
        )
    except calls.Failed as error:
        hint = "nothing was stopped; `pgstead backups` shows what can be restored"
        if error.kind == "no room":
            hint = "free disk space"
            hint += ", or give --overwrite, which deletes the current data" if planned.keep else ""
        raise Refused(error.message, hint=error.hint or hint) from None
    return bool(room["stop_first"])


def _stop(run: _Run) -> None:
    session, target, planned = run.session, run.target, run.planned
    if not run.stopped and not request_of(planned)["target"]:
        with _undo_on_failure(run):  # it has served since the first flush
            flush(session, target, Wanted() if planned.origin else planned)
    last = planned.machine
    with suppress(NotReady):
        last = leading(target)
    run.stopped = True

    def stop(machine: str) -> None:
        stop_servers(session, machine, target.service)

    for_each(stop, [name for name in target.machines if name != last])
    stop(last)


def start_leader(session: Session, target: Servers, machine: str) -> None:
    """Start the machine that has the data, and wait until it leads, before any standby starts.

    If another member has led since an earlier run, the guard may need that one too.
    """
    start_servers(session, machine, target.service)
    if target.scope is not None:
        scope = target.scope
        with suppress(ClientError, NotReady, PlatformError):
            view = view_through(_etcd(session, scope), scope)
            if (other := last_to_lead(view, scope)) and other != machine:
                start_servers(session, other, target.service)
        wait(
            lambda: patroni_view.leader(scope) is not None,
            deadline=LEADER_SECONDS,
            what=f"a member of {scope.name} to lead",
            progress=work.of_scope(scope),
        )


def start_standbys(session: Session, target: Servers, others: list[str]) -> None:
    """Start the standbys. Patroni rewinds them; one stuck on an old timeline is copied again."""
    assert target.scope is not None  # noqa: S101 - others are its members
    for machine in others:
        start_servers(session, machine, target.service)
    cluster = postgres_of(session, target)
    leader = postgres.wait_primary(cluster)

    def write_wal() -> None:
        nonlocal leader
        try:
            with postgres.connected(cluster, leader, session.materials.server_passwords) as server:
                server.rows("SELECT pg_catalog.pg_logical_emit_message(false, 'pgstead', '')")
        except ClientError:
            leader = postgres.find_primary(cluster) or leader

    for machine in others:
        member = target.scope.members[machine]
        log_tail = partial(condition.last_words, session.platform, [machine])
        last_failure = partial(condition.last_failure, session.platform, machine)
        if _is_stuck(target.scope, member, write_wal, last_failure):
            api(member).reinitialize()
        wait_copied(target.scope, member, log_tail)


def _is_stuck(
    scope: PatroniScope,
    member: PatroniMember,
    write_wal: Callable[[], None],
    last_failure: Callable[[], object],
) -> bool:
    """Whether a standby fails to follow the leader, and has to be copied again.

    A rewound member may wait for one more WAL record than an idle leader writes, so `write_wal` is
    called while waiting.
    """
    seen, since, failures = ("", 0), time.monotonic(), set()
    amounts, progress, measured = work.of_scope(scope), Progress(since), since
    with waiting_for(f"{member.name} to follow", LONGEST) as shown:
        while True:
            view = patroni_view.look(scope)
            node = view.node(member.name) if view else None
            if node is not None and node.serving:
                return False
            status = status_of(member)
            now = (status.state, status.position) if status else ("", 0)
            if now != seen:
                seen, since, shown.reason = now, time.monotonic(), now[0]
            if now[0] == "start failed":  # that also lasts through a rewind, so the log decides
                failures.add(last_failure())
                pause(1.0)
            if time.monotonic() - measured > WORDS_EVERY:  # Patroni tells nothing of a rewind
                progress.note(measured := time.monotonic(), amounts())
                since, shown.reason = max(since, progress.moved), progress.text or now[0]
            started = seen[0] in ("starting", "running")
            is_late = time.monotonic() - since > (REPLAY_SECONDS if started else REWIND_SECONDS)
            if is_late or len(failures) >= _FAILED_STARTS:
                return True
            write_wal()
            pause(0.25)


def _clear_standbys(run: _Run) -> None:
    for machine in run.others:
        what = f"the data of {machine} to be cleared"
        calls.follow(run.session, machine, "clear", what=what, keep=_kept_suffix(run.planned))


def _confirm_data(run: _Run) -> None:
    run.stopped = True
    answer = calls.ask(run.session, run.planned.machine, "confirm", keep=_kept_suffix(run.planned))
    run.timeline, run.is_unused = answer["timeline"], answer["is_unused"]
    run.kept += answer["kept"]
    run.notes += answer["remarks"]
    if last_commit := answer["last_commit"]:
        run.reached = datetime.fromisoformat(last_commit)
    elif last_commit is not None:
        run.reached = datetime.fromtimestamp(run.planned.backup_end, UTC)
    folders = {"homes": answer["homes"], "created": answer["created"]}
    if answer["created"] or answer["homes"].keys() - {"pg_wal"}:
        for machine in run.others:
            what = f"the tablespaces of {machine}"
            calls.follow(run.session, machine, "standby-folders", what=what, **folders)


def _kept_suffix(planned: Restoring) -> str:
    return f"{KEPT}{planned.keep}" if planned.keep else ""


def _run_on_machine(run: _Run, verb: str, what: str) -> None:
    machine = run.planned.machine
    with _undo_on_failure(run):
        if verb != "restore":
            push_passwords(run.session, run.target, machine, run.planned.dropping)
            if run.masks:
                run.session.platform.reach(machine).push(run.masks)
        request = {**run.request, "taken": _recorded_timeline(run)}
        calls.follow(run.session, machine, verb, what=what, server=run.reads, **request)


def prepare_source(session: Session, planned: Restoring) -> dict[str, str]:
    """Point the machine to another cluster's backups, if the plan restores those.

    Returns the settings for its requests, which choose among a stack's two repositories.
    """
    file, name = planned.origin or (None, planned.target)
    with open_session(Path(file)) if file else nullcontext(session) as owner:
        settings = own_settings(owner, planned.source)
        place = places.wanted(owner) if file else None
        if planned.place is not None and (file or not settings):
            place = places.remembered(owner)[planned.place]
        others = repositories_read(owner, planned.source)[1:] if file else []
        then = [places.all_wanted(owner)[other] for other in others]
        folder = places.folder_name(owner, only_target(owner, name))
    point_to(session, planned.machine, planned.source, place, folder)
    for other in then:
        sent = places.send(session, planned.machine, other, folder, SOURCE_THEN)
        settings["then_conf"] = sent["conf"]
    return settings


def push_passwords(
    session: Session, target: Servers, machine: str, dropping: Sequence[str] = ()
) -> None:
    """Send the SQL script that sets the current passwords, since the backup may have older ones.

    The script also makes the databases valid again that a running DROP DATABASE had only marked
    (`dropping`).
    """
    roles = postgres_of(session, target).access.roles
    if withheld := session.blueprint.withheld.get(target.name):
        roles = (replace(roles[0], password=withheld), *roles[1:])
    text = "".join(_password_statement(role) for role in roles if role.login and not role.drop)
    text += "".join(_MAKE_VALID.format(row=quote_literal(row)) for row in dropping)
    text = f"SET default_transaction_read_only = off; {SILENCE_SESSION}\n{text}"
    file = File(f"{NOTES}/passwords.sql", text, mode=0o600, owner="postgres", secret=True)
    session.platform.reach(machine).push(file)


_ALTER_ROLE = """\
SELECT format('ALTER ROLE %I LOGIN PASSWORD %L VALID UNTIL %L', rolname, {verifier}, 'infinity')
FROM pg_catalog.pg_roles WHERE rolname = {name} \\gexec
"""


_MAKE_VALID = """\
UPDATE pg_catalog.pg_database SET datconnlimit = -1 WHERE ctid = {row} AND datconnlimit = -2;
"""


def _password_statement(role: Role) -> str:
    verifier = str(scram.make(role.password, os.urandom(16)))
    return _ALTER_ROLE.format(name=quote_literal(role.name), verifier=quote_literal(verifier))


def postgres_of(session: Session, target: Servers) -> postgres.Target:
    """The target's PostgreSQL servers, with the roles that they should have."""
    return postgres.targets(session.groups_with_reach)[f"postgres.{target.name}"]


@contextmanager
def _undo_on_failure(run: _Run) -> Iterator[None]:
    """If the data cannot be restored, start the servers with their former data, and say why.

    That is impossible if the data was overwritten; then only another restore helps.
    """
    session, target = run.session, run.target
    try:
        yield
    except (NotReady, Refused) as error:
        if not _put_back_old_data(run):
            hint = "`pgstead restore --latest` restores to the end of the WAL archive"
            if run.planned.origin:  # that command would restore the original
                hint = error.hint or "run the same command again"
            raise NotReady(
                f"{target.name} was not restored, and does not serve: {error.message}", hint=hint
            ) from error
        state = "nothing was stopped, and it serves as before"
        if run.stopped:
            state = "it serves as before"
            try:
                start_leader(session, target, run.planned.machine)
            except NotReady:
                state = "it was started with its former data, and has no leader yet"
            for machine in run.others:
                start_servers(session, machine, target.service)
        if target.name in session.journal.closed:
            state = "it stays closed to applications"
        session.journal.restoring.clear()
        raise NotReady(
            f"{target.name} was not restored; {state}: {error.message}",
            hint=error.hint or "`pgstead backups` shows what can be restored",
        ) from error


def _put_back_old_data(run: _Run) -> bool:
    """Remove the restored copy; returns whether the machine has its former data again."""
    machine, staging = run.planned.machine, run.session.stack.staging is not None
    back = partial(calls.follow, run.session, machine, "back", what="the copy to go")
    is_back = bool(back(keep=_kept_suffix(run.planned), staging=staging))
    point_to(run.session, machine, Source(), None, "")
    return is_back


def _reset_patroni_keys(run: _Run) -> None:
    """Keep only the cluster's identity and settings in etcd: the leader named there is gone."""
    session, scope, planned = run.session, run.target.scope, run.planned
    assert scope is not None  # noqa: S101 - the caller has checked
    client = _etcd(session, scope)
    if planned.recovered:
        view = view_through(client, scope)
        if not run.is_unused and describes(view, planned.system, run.timeline):
            return
        if view.leader:  # members were started meanwhile, maybe with the former data
            _stop(run)
    declared = scope.first.settings.get("slots") if session.journal.filling.exists() else None
    give_up_slots(client, scope.prefix, planned, declared)
    identity = {IDENTITY: planned.system} if planned.system else {}
    forget_leader(client, scope.prefix, scope.members[planned.machine].name, identity)


def _recorded_timeline(run: _Run) -> int:
    """The last one that a promotion has taken. It may have reached no disk and no archive."""
    if (scope := run.target.scope) is not None:
        with suppress(ClientError, Unreachable):  # the recovery may take hours, and needs no etcd
            view = view_through(_etcd(run.session, scope), scope)
            return view.last_timeline if describes(view, run.planned.system) else 0
    return 0


def etcd_of(session: Session, scope: PatroniScope) -> EtcdClient | None:
    """A root client of the etcd that holds the leader lock; None if it is not the stack's."""
    previous = session.materials.server_passwords
    cluster = session.groups.etcd.get(scope.first.etcd_cluster or "")
    return None if cluster is None else as_root(cluster, previous)


def _etcd(session: Session, scope: PatroniScope) -> EtcdClient:
    return etcd_of(session, scope) or as_patroni(session.machine(next(iter(scope.members))))


def check_etcd(session: Session, target: Servers) -> bool:
    """Raise `Refused` unless etcd answers: the restored data could not lead without it."""
    if target.scope is not None:
        try:
            _etcd(session, target.scope).range(f"{target.scope.prefix}leader")
        except (ClientError, Unreachable) as error:
            raise Refused(
                f"a restore of {target.name} needs its etcd: {error.message}",
                hint=f"if the stack is stopped or broken, run `pgstead up {session.file}` first",
            ) from None
    return True
