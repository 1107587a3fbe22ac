"""Take back one transaction, or bring back a table or a database, while the cluster serves.

Each changes the leader in one transaction, or fills a hidden database first. So a command that was
killed has changed all or nothing, and needs neither a record nor the state's lock.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from pgstead.agent.common.units import some
from pgstead.agent.common.wal import parse_lsn
from pgstead.clients.postgres import Login, connect
from pgstead.clients.postgres.logins import verified
from pgstead.clusters.backups.timelines import WHAT_CAN
from pgstead.clusters.imports.sides import ServerError, Side, literal
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.servers import Servers, leading, login_to
from pgstead.clusters.undo import databases, tables
from pgstead.clusters.undo.completion import complete
from pgstead.clusters.undo.old_copy import APPLICATION, COPY, LEADER, UNSEEN, OldCopy, OnMachine
from pgstead.clusters.undo.reversal import Inexact, database_name, live_session, reversal
from pgstead.errors import NotReady, Refused, SpecError
from pgstead.operations.backups.preview import OpenCopy, copy_of_database, spare_copy
from pgstead.operations.backups.restore_plan import Wanted, flush, make_plan
from pgstead.operations.backups.take import only_target
from pgstead.operations.session import Session, open_session
from pgstead.operations.sites.refusals import refuse_following
from pgstead.operations.timeline.command_records import record_command
from pgstead.operations.undo.result import Undone, conflicts_file
from pgstead.operations.undo.search import locate
from pgstead.pem_files import pem_file

type Accept = Callable[[Undone], bool]
type Say = Callable[[str], None]

_CONNECT_SECONDS = 15

_WAS_SILENT = "25P03"

_USERS_DATABASES = """SELECT datname FROM pg_catalog.pg_database
WHERE NOT datistemplate AND datallowconn AND datname <> 'postgres' ORDER BY 1"""


@dataclass(frozen=True, slots=True)
class _Run:
    session: Session
    target: Servers
    command: str
    accept: Accept
    began: float

    def finish(self, plan: Undone, apply: Callable[[], Undone]) -> Undone:
        """Ask, and apply the plan unless it is empty or declined."""
        asked = time.monotonic()
        plan = replace(plan, seconds=asked - self.began)
        if plan.is_empty or not self.accept(plan):
            return plan
        answered = time.monotonic()
        changed = [*(repair.table for repair in plan.rows), *plan.tables] or [plan.database]
        record_command(self.session, self.command, f"{some(changed)} back to {plan.goal}")
        return replace(apply(), applied=True, seconds=plan.seconds + time.monotonic() - answered)


@contextmanager
def _running(file: Path, server: str | None, command: str, accept: Accept) -> Iterator[_Run]:
    began = time.monotonic()
    with open_session(file) as session:
        session.ownership.must_be_original()
        session.must_exist()
        refuse_following(session, "it takes no writes")
        try:
            yield _Run(session, only_target(session, server), command, accept, began)
        except ServerError as error:
            if error.code == _WAS_SILENT:
                raise NotReady(
                    "the command was suspended or cut off, so the leader has rolled it back",
                    hint="nothing was changed; run the same command again",
                ) from None
            if error.is_passing:
                hint = "all or nothing was changed; run the same command again"
                raise NotReady(error.message, hint=hint) from None
            raise


def undo(
    file: Path,
    xid: int,
    *,
    accept: Accept,
    say: Say,
    server: str | None = None,
    overwrite: bool = False,
    conflicts: Path | None = None,
    keep_columns: Sequence[str] = (),
) -> Undone:
    """Reverse a transaction. Raises `Refused`, before any change, if that cannot be done exactly.

    With `overwrite`, rows that were changed again get their former values too. `conflicts` is a new
    file for the rows that stay as they are. `keep_columns` are neither compared nor set back.
    """
    with conflicts_file(conflicts) as keep, _running(file, server, "undo", accept) as run:
        session, target = run.session, run.target
        commit = locate(session, target, leading(target), xid)
        if not commit.database and commit.files is None:
            raise Refused(
                f"the changes of transaction {xid} are in WAL that the archive lacks",
                hint=f"{WHAT_CAN}; `pgstead restore --table` brings back a table from before it",
            )
        if not commit.database:
            raise Refused(
                f"transaction {xid} has changed no rows", hint="`pgstead undo` lists some"
            )
        planned = make_plan(session, Wanted(target=target.name, overwrite=True), commit=commit)
        if commit.drops_database:
            with spare_copy(session, planned, say, only=[commit.database]) as opened:
                copy = _old_copy(run, opened)
                name = database_name(copy, commit.database)
                with _offering(run, xid, name):
                    return _bring_back_database(run, copy, planned.goal, name, None)
        if planned.lsn is None or parse_lsn(planned.lsn) != commit.position:
            raise Refused(f"transaction {xid} cannot be undone exactly: {'; '.join(planned.notes)}")
        with spare_copy(session, planned, say, only=[commit.database], held=commit.held) as opened:
            copy = _old_copy(run, opened)
            with (
                _offering(run, xid, database_name(copy, commit.database), table="TABLE"),
                reversal(copy, commit.database, commit.xid, commit.files, commit.removed) as found,
            ):
                found.keep_columns(keep_columns)
                dropped = found.dropped or tables.TablesPlan({}, (), ())
                plan = Undone(
                    target.name,
                    planned.goal,
                    found.live.connection.info.dbname,
                    found.plan(overwrite=overwrite, keep=keep),
                    dropped.tables,
                    dropped.objects,
                    notes=(*dropped.notes, *found.notes),
                )

                def apply() -> Undone:
                    rows, own = found.apply(overwrite=overwrite, keep=keep)
                    is_reversible = not found.dropped and any(repair.written for repair in rows)
                    done = replace(plan, rows=rows, warnings=tuple(found.warnings))
                    return replace(done, transaction=own if is_reversible else None)

                return run.finish(plan, apply)


@contextmanager
def _offering(run: _Run, xid: int, database: str, table: str | None = None) -> Iterator[None]:
    """A refusal names the command that brings the old data back under another name."""
    try:
        yield
    except Refused as error:
        if not isinstance(error, Inexact) and "--as" not in (error.hint or ""):
            raise
        table = getattr(error, "table", None) or table
        words = ["--before-transaction", str(xid), "--database", database]
        bare = (table or database).rpartition(".")[2].strip('"')
        new = f"{bare}_{xid}" if bare.isidentifier() and bare.islower() else f"before_{xid}"
        words += [*(["--table", table] if table else []), "--as", new]
        command = shlex.join(["pgstead", "restore", str(run.session.file), *words])
        raise Refused(
            f"transaction {xid} cannot be undone: {error.message}",
            hint=f"nothing was changed; to get the old data under another name, run `{command}`",
        ) from None


def bring_back(
    file: Path,
    wanted: Wanted,
    *,
    accept: Accept,
    say: Say,
    table: str | None = None,
    database: str | None = None,
    new_name: str | None = None,
) -> Undone:
    """Bring back a `table`, or else the whole `database`, as it was. Nothing is overwritten."""
    for option, value in (("--table", table), ("--database", database), ("--as", new_name)):
        if value is not None and not value.strip():
            raise SpecError(f"{option} needs a name")
    with _running(file, wanted.target, "restore", accept) as run:
        database = database or _only_database(run.target)
        planned = make_plan(run.session, replace(wanted, overwrite=True))
        flush(run.session, run.target, planned)
        with copy_of_database(run.session, planned, database, say) as opened:
            copy = _old_copy(run, opened)
            if table is None:
                return _bring_back_database(run, copy, planned.goal, database, new_name)
            with copy.database(database) as old, live_session(copy, old) as live:
                oid = tables.find_table(old, table)
                found = tables.plan_tables(copy, old, live, [oid], new_name=new_name)
                plan = Undone(
                    run.target.name,
                    planned.goal,
                    live.connection.info.dbname,
                    tables=found.tables,
                    objects=found.objects,
                    notes=found.notes,
                )

                def apply() -> Undone:
                    with live.transaction():
                        late = tables.bring_back_tables(copy, old, live, found)
                    return replace(plan, warnings=tuple(complete(live, late)))

                return run.finish(plan, apply)


def _bring_back_database(
    run: _Run, copy: OldCopy, goal: str, name: str, new_name: str | None
) -> Undone:
    found = databases.plan_database(copy, name, new_name)
    plan = Undone(
        run.target.name, goal, found.new_name, whole_database=found.size, notes=found.notes
    )

    def apply() -> Undone:
        databases.bring_back_database(copy, found)
        return plan

    return run.finish(plan, apply)


def _only_database(target: Servers) -> str:
    """Raises `SpecError` if there are several."""
    with connect(login_to(target)) as server:
        names = [name for (name,) in server.rows(_USERS_DATABASES)] or ["postgres"]
    if len(names) > 1:
        raise SpecError(
            f"{target.name} has several databases: {some(names, 10)}",
            hint="add --database NAME for the one that had the table",
        )
    return str(names[0])


def _old_copy(run: _Run, opened: OpenCopy) -> OldCopy:
    """The leader is asked for only now: it may have changed while the copy was restored."""
    session, here = run.session, opened.here
    machine, login = leading(run.target), login_to(run.target)

    def side(title: str, login: Login) -> Side:
        given = verified(login, session.closing.enter_context(pem_file(login.ca)), _CONNECT_SECONDS)
        parameters = {key: str(value) for key, value in given.items()}
        return Side(title, {**parameters, "options": UNSEEN}, "postgres", application=APPLICATION)

    copy, authority = side(COPY, opened.login), f"{here['folder']}/leader.crt"
    leader = {"host": here["sockets"], "user": login.user, "passfile": here["passfile"]}
    leader["port"] = str(login.port)
    if machine != opened.machine:
        with copy.database("postgres") as server:
            lines = literal(login.ca.splitlines())
            server.rows(f"COPY (SELECT unnest({lines}::text[])) TO {literal(authority)}")
        leader |= {"host": session.machine(machine).peer_address}
        leader |= {"sslmode": "verify-full", "sslrootcert": authority, "connect_timeout": "15"}
        leader |= {"keepalives_idle": "10", "keepalives_interval": "5", "tcp_user_timeout": "60000"}
    on_machine = OnMachine(here["programs"], here["folder"], opened.login.port, login.user, leader)
    members = run.target.scope.members if run.target.scope else {}
    standbys = tuple(
        side(name, superuser_login(members[name])) for name in members if name != machine
    )
    return OldCopy(
        copy, side(LEADER, login), on_machine, session.platform, opened.machine, standbys
    )
