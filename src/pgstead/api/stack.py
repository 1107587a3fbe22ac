"""`open`, and the `Stack` that it returns: one method for each thing that a command does.

Annotations are evaluated here, since `public` checks the arguments against them.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

from pydantic import NonNegativeInt, PositiveInt

from pgstead import deadline, spec
from pgstead.api.calls import (
    ASKING,
    TALK,
    Duration,
    LoggedProgress,
    Moment,
    accepted,
    client_limits,
    path_of,
    public,
    say,
    seconds_of,
    timestamp_of,
    warn,
    yes,
    yes_if,
)
from pgstead.api.results import Plan, Status, plan_of, status_of
from pgstead.clients.http import keeping_connections
from pgstead.clusters.backups.catalog import Backups
from pgstead.clusters.backups.etcd_snapshots import Snapshots
from pgstead.clusters.inspection.activity import Activity
from pgstead.clusters.inspection.load import Load, span_of
from pgstead.clusters.inspection.queries import Queries
from pgstead.clusters.inspection.tables import Tables
from pgstead.drills.result import Drilled
from pgstead.drivers import Driver, target_for
from pgstead.engine.state.history import ApplyEntry
from pgstead.errors import NotReady, SpecError
from pgstead.operations.availability import drill, failover, switchover
from pgstead.operations.availability.failover import FailedOver
from pgstead.operations.backups import etcd_restore, restore_elsewhere, restore_request, take
from pgstead.operations.backups.copy_file import StagingRequest
from pgstead.operations.backups.preview import previewed
from pgstead.operations.backups.restore import Restored
from pgstead.operations.backups.restore_plan import Wanted
from pgstead.operations.backups.restore_request import RestoreRequest
from pgstead.operations.common.results import Destroyed, SwitchedOver, Up
from pgstead.operations.connect import certificate, output, strings
from pgstead.operations.connect.certificate import Issued
from pgstead.operations.etcd import defrag as etcd_defrag
from pgstead.operations.etcd import recovery as etcd_recovery
from pgstead.operations.imports import checks as import_checks
from pgstead.operations.imports import steps as import_steps
from pgstead.operations.imports.ends import given_url
from pgstead.operations.imports.record import Record
from pgstead.operations.imports.run import Imported
from pgstead.operations.lifecycle import destroy, power, up
from pgstead.operations.monitoring import alerts, inspection, logs, metrics
from pgstead.operations.planning import plan, plan_report, validate
from pgstead.operations.repairs import maintenance, rebuild, reindex
from pgstead.operations.repairs.rebuild import Rebuilt
from pgstead.operations.repairs.shared_hosts import OtherStacks
from pgstead.operations.session import Session, open_session, running_session
from pgstead.operations.sites import promote
from pgstead.operations.sites.promote import Promoted
from pgstead.operations.state import transfer
from pgstead.operations.status import status_once_whole
from pgstead.operations.timeline import history
from pgstead.operations.timeline.history import Timeline
from pgstead.operations.undo.result import Undone
from pgstead.operations.undo.run import bring_back
from pgstead.operations.undo.run import undo as undo_transaction
from pgstead.operations.undo.search import Transaction, search
from pgstead.operations.upgrades import checks as upgrade_checks
from pgstead.operations.upgrades import fallback, major, packages
from pgstead.operations.upgrades.hosts import patch_hosts
from pgstead.operations.upgrades.major import Upgraded
from pgstead.redaction import remember_urls

DriverName = Literal["libpq", "jdbc", "node", "asyncpg", "sqlalchemy", "django", "dump"]
Repository = Literal["first", "second"]


class Stack:
    """The stack of one file. Each call reads the file again, and nothing stays open in between.

    Most arguments are named as the options of the commands. Progress and warnings go to the logger
    `pgstead`. Expected failures raise `PgsteadError`.
    """

    @public
    def __init__(self, file: str | Path = "pgstead.yaml") -> None:
        self._file = path_of(file).absolute()
        self._name = spec.load(self._file).name

    @property
    def file(self) -> Path:
        """The absolute path of the stack file."""
        return self._file

    @property
    def name(self) -> str:
        """The name that the stack had when it was opened."""
        return self._name

    def __repr__(self) -> str:
        return f"pgstead.open({str(self.file)!r})"

    # Create, change and remove

    @public
    def validate(self) -> tuple[str, ...]:
        """Check the file's modules and settings without asking a host; returns the warnings."""
        return validate.validate(self.file).warnings

    @public
    def plan(self, *, recreate: Sequence[str] = ()) -> Plan:
        """What `up` would change, and why. Changes nothing."""
        with open_session(self.file) as session:
            made = plan_report.as_shown(session, plan.make(session, recreate=recreate))
            warnings, saved = session.warnings, plan.saved(session, made, recreate=recreate)
            return plan_of(plan_report.report(session, made), warnings, saved)

    @public
    def up(
        self,
        plan: Plan | None = None,
        *,
        recreate: Sequence[str] = (),
        wait_transactions: Duration | None = None,
        drain: Duration | None = None,
    ) -> Up:
        """Create the stack, or change it to match its file, and wait until it accepts writes.

        A `plan` is applied exactly as it is, or refused if it is out of date. `recreate` names
        resources that may be created again although their data is lost.
        """
        saved = plan._saved if plan else None  # noqa: SLF001 - private to programs
        if saved and saved.file != self.file:
            raise SpecError(f"the plan was made for {saved.file}, not for {self.file}")
        if saved and recreate:
            raise SpecError("a plan is applied as it is", hint="pass `recreate` to `plan`")
        with client_limits(wait_transactions, drain):
            done = up.up(self.file, ASKING, recreate=recreate, saved=saved)
        warn(done.left_to_do)
        if done.left_out:
            raise history.left_out(done.left_out)
        return done

    @public
    def destroy(self, *, delete_data: bool = False, delete_backups: bool = False) -> Destroyed:
        """Remove the machines. Data and backups are kept, unless these arguments say otherwise."""
        return destroy.destroy(
            self.file, ASKING, delete_data=delete_data, delete_backups=delete_backups
        )

    # Connect

    @public
    def dsn(
        self,
        *,
        role: str | None = None,
        database: str | None = None,
        admin: bool = False,
        read_only: bool = False,
        reports: bool = False,
        pooled: bool = False,
        direct: bool = False,
        both_sites: bool = False,
        driver: DriverName | None = None,
        with_password: bool = False,
    ) -> str:
        """A connection string; by default a libpq URI that leads the application to the primary.

        With a `driver` it also has the timeouts by which a client leaves a dead host.
        """
        reader = Driver(driver) if driver else None
        return strings.dsn(
            self.file,
            target_for(reader, read_only=read_only, pooled=pooled, reports=reports),
            admin=admin,
            with_password=with_password,
            role=role,
            database=database,
            driver=reader,
            both_sites=both_sites,
            direct=direct,
        )

    @public
    def certificate(
        self,
        role: str,
        folder: str | Path,
        *,
        days: PositiveInt = certificate.DAYS,
        database: str | None = None,
        overwrite: bool = False,
    ) -> Issued:
        """Write a key and a client certificate with which a role logs in."""
        return certificate.for_role(
            self.file, role, path_of(folder), days=days, database=database, overwrite=overwrite
        )

    @public
    def output(self, name: str) -> Any:
        """The value of a module's output, `MODULE.OUTPUT`, even if it is a secret."""
        return output.output(self.file, name, show_secrets=True)[name]

    # Monitor

    @public
    def status(self, *, wait: Duration = 0) -> Status:
        """The members and the problems: now, or as soon as the stack is healthy within `wait`."""
        seconds = seconds_of(wait)
        with keeping_connections(), self._reading(seconds) as session:
            return status_of(status_once_whole(session, seconds))

    @public
    def activity(
        self, *, machine: str | None = None, database: str | None = None, everything: bool = False
    ) -> Activity:
        """Who runs what, and who blocks whom. `everything` adds idle and internal sessions."""
        with self._reading() as session:
            return inspection.activity(
                session, machine=machine, database=database, everything=everything
            )

    @public
    def load(
        self,
        *,
        at: Moment | None = None,
        since: Moment | None = None,
        until: Moment | None = None,
        limit: int = 10,
        machine: str | None = None,
    ) -> Load:
        """Why it was slow: within 15 minutes of `at`, in a range, or in the last hour."""
        moments = {
            "at": timestamp_of(at),
            "since": timestamp_of(since),
            "until": timestamp_of(until),
        }
        span = span_of(time.time(), **moments)
        with self._reading() as session:
            return inspection.load(session, span, limit=limit, machine=machine)

    @public
    def queries(
        self,
        *,
        during: Duration | None = None,
        sort: Literal["time", "mean", "calls", "read", "temporary", "wal"] = "time",
        limit: int = 20,
        machine: str | None = None,
        database: str | None = None,
    ) -> Queries:
        """The statements that cost most: in total, or `during` a time that begins now."""
        seconds = None if during is None else seconds_of(during)
        with self._reading() as session:
            return inspection.queries(
                session,
                seconds=seconds,
                order=sort,
                limit=limit,
                machine=machine,
                database=database,
            )

    @public
    def tables(
        self,
        *,
        sort: Literal["size", "dead"] = "size",
        limit: int = 20,
        database: str | None = None,
        wait: Duration = 0,
    ) -> Tables:
        """The largest tables, or those with most dead rows, and the unused indexes."""
        seconds = seconds_of(wait)
        with self._reading(seconds) as session:
            return inspection.tables(
                session, order=sort, limit=limit, database=database, more_seconds=seconds
            )

    @public
    def cancel(self, pid: int, *, machine: str | None = None) -> None:
        """Cancel the statement of a session."""
        with running_session(self.file) as session:
            inspection.cancel(session, pid, accept=yes, machine=machine)

    @public
    def terminate(self, pid: int, *, machine: str | None = None) -> None:
        """End a session, and roll back its transaction."""
        with running_session(self.file) as session:
            inspection.terminate(session, pid, accept=yes, machine=machine)

    @public
    def logs(
        self,
        machine: str | None = None,
        service: str | None = None,
        *,
        lines: NonNegativeInt | None = None,
        since: Moment | None = None,
        grep: str | None = None,
        until: Moment | None = None,
    ) -> list[str]:
        """The last lines of the logs (`until` a time), by time: 100, or all `since` a time."""
        pattern = None if grep is None else logs.searched(grep)
        wanted = logs.Wanted(lines, timestamp_of(since), pattern, until=timestamp_of(until))
        return list(logs.logs(self.file, machine, service, wanted=wanted, tell=say))

    @public
    def metrics(self) -> str:
        """The metrics of all servers, in Prometheus's text format."""
        with open_session(self.file) as session:
            return metrics.current(session, say)

    @public
    def history(self, *, limit: PositiveInt = 20) -> tuple[ApplyEntry, ...]:
        """Who changed the stack, when, and how it ended; the newest first."""
        return tuple(history.history(self.file, limit))

    @public
    def timeline(self, *, since: Moment | None = None, until: Moment | None = None) -> Timeline:
        """What has happened, the newest first, and which machines could not be asked."""
        with open_session(self.file) as session:
            return history.read_timeline(session, timestamp_of(since), timestamp_of(until))

    @public
    def send_test_alert(self) -> tuple[str, ...]:
        """Have a message sent as a real alert would be; returns the outcome in sentences."""
        with open_session(self.file) as session:
            return tuple(alerts.tested(session))

    @contextmanager
    def _reading(self, more_seconds: float = 0.0) -> Iterator[Session]:
        with deadline.within(deadline.SECONDS + more_seconds), running_session(self.file) as opened:
            yield opened

    # Operate

    @public
    def switchover(
        self,
        to: str | None = None,
        *,
        wait_transactions: Duration | None = None,
        drain: Duration | None = None,
        cluster: str | None = None,
    ) -> SwitchedOver:
        """Make a standby the leader, by default the best one. No data is lost."""
        with client_limits(wait_transactions, drain):
            return accepted(switchover.switchover(self.file, to, accept=yes, cluster=cluster))

    @public
    def failover(
        self,
        to: str | None = None,
        *,
        accept_loss: bool = False,
        replay: bool = True,
        cluster: str | None = None,
    ) -> FailedOver:
        """Promote a standby of a cluster without a leader, by default the one with most WAL."""

        def show(planned: failover.FailoverPlan) -> None:
            warn(planned.at_risk)

        return accepted(
            failover.failover(
                self.file,
                to,
                accept_loss=accept_loss,
                show=show,
                accept=yes,
                replay=replay,
                cluster=cluster,
                say=say,
            )
        )

    @public
    def promote(
        self, *, accept_loss: bool = False, discard: str | None = None, new_copy: bool = False
    ) -> Promoted:
        """Make this stack the site that takes writes; the other site then follows it."""

        def accept(planned: promote.Promoting) -> bool:
            warn(filter(None, (*map(str, planned.differences), *planned.warnings, planned.loss)))
            return True

        wanted = promote.Wanted(accept_loss, discard, new_copy)
        done = accepted(promote.promote(self.file, wanted, accept=accept, say=say))
        warn(done.warnings)
        return done

    @public
    def stop(self, machine: str | None = None) -> tuple[str, ...]:
        """Stop one machine or all, and keep the data; returns their names."""
        return power.stop(self.file, machine, accept=yes)

    @public
    def start(self, machine: str | None = None) -> tuple[str, ...]:
        """Start one machine or all; returns their names."""
        return power.start(self.file, machine)

    @public
    def begin_maintenance(
        self,
        host: str,
        *,
        reboot: bool = False,
        with_stacks: Sequence[str | Path] = (),
        ignore: Sequence[str] = (),
        wait_transactions: Duration | None = None,
        drain: Duration | None = None,
    ) -> tuple[str, ...]:
        """Take a host out of service; returns its machines. `reboot` also takes it back."""
        with client_limits(wait_transactions, drain):
            done = maintenance.begin(
                self.file,
                host,
                reboot=reboot,
                accept=yes,
                say=say,
                others=OtherStacks([*map(Path, with_stacks)], ignore),
            )
        return accepted(done).machines

    @public
    def end_maintenance(
        self, host: str, *, with_stacks: Sequence[str | Path] = ()
    ) -> tuple[str, ...]:
        """Take a host back into service; returns its machines."""
        return maintenance.end(
            self.file, host, say=say, others=OtherStacks([*map(Path, with_stacks)])
        )

    @public
    def rebuild(self, member: str) -> Rebuilt:
        """Give a standby a new copy of the leader's data. Data that the leader lacks is kept."""
        return accepted(rebuild.rebuild(self.file, member, accept=yes, say=say))

    @public
    def reindex(self) -> int:
        """Rebuild the indexes whose collation has changed; returns their number."""
        return accepted(reindex.reindex(self.file, accept=yes, say=say))

    @public
    def drill(
        self,
        *faults: str,
        all_faults: bool = False,
        random: bool = False,
        seed: NonNegativeInt | None = None,
        minutes: float | None = None,
        rounds: PositiveInt = 1,
        asserts: Sequence[str] = (),
        patience: Duration = 300,
        direct: bool = False,
        allow_production: bool = False,
    ) -> Drilled:
        """Break the cluster under load, measure the outage, and repair it.

        The result has not `passed` if a row was lost or one of the `asserts` failed. If the cluster
        does not recover within `patience`, this raises `NotReady`.
        """

        def accept(_stack: str, _faults: object, skipped: Mapping[str, str]) -> bool:
            warn(f"skipping {name}: {reason}" for name, reason in skipped.items())
            return True

        seed = drill.seed_for(faults, rounds, seed, minutes, every=all_faults, random=random)
        wanted = drill.Wanted(faults, rounds, tuple(asserts), seconds_of(patience), seed=seed)
        wanted = replace(
            wanted, minutes=minutes or wanted.minutes, direct=direct, really=allow_production
        )
        done = accepted(drill.drill(self.file, wanted, accept=accept, watching=LoggedProgress()))
        if done.broken_off:
            raise done.broken_off
        return done

    # Back up and restore

    @public
    def backup(
        self, *, full: bool = False, server: str | None = None, repository: Repository | None = None
    ) -> tuple[Backups, ...]:
        """Take a backup now, and a snapshot of a standalone etcd; returns what `backups` does."""
        found = take.backup(self.file, server, full=full, say=say, repository=repository)
        return tuple(listed for listed in found if isinstance(listed, Backups))

    @public
    def backups(self) -> tuple[Backups, ...]:
        """The backups of each PostgreSQL, in each repository."""
        return tuple(listed for listed in take.backups(self.file) if isinstance(listed, Backups))

    @public
    def verify_backup(
        self, *, server: str | None = None, repository: Repository | None = None
    ) -> tuple[Backups, ...]:
        """Restore the newest backup beside the data and check it, or raise `NotReady`."""
        found = take.verify(self.file, server, say=say, repository=repository)
        for listed in found:
            if not listed.is_verified:
                check = listed.not_checked or listed.verified
                reason = check.said if check else listed.error
                raise NotReady(f"the backup of {listed.target} is not verified: {reason}")
        return found

    @public
    def restore_point(self, name: str, *, server: str | None = None) -> None:
        """Name this moment, for `restore(to_point=...)`."""
        take.restore_point(self.file, name, server)

    @public
    def restore(
        self,
        *,
        to: Moment | None = None,
        to_point: str | None = None,
        latest: bool = False,
        accept_loss: bool = False,
        overwrite: bool = False,
        backup: str | None = None,
        server: str | None = None,
        repository: Repository | None = None,
        from_repository: str | Path | None = None,
        clusters: Sequence[str] = (),
        passphrase_file: str | Path | None = None,
        before_transaction: PositiveInt | None = None,
    ) -> tuple[Restored, ...]:
        """Take the data back to a time, a restore point, or the end of the archive.

        A stack that is up loses its later writes, so it needs `accept_loss`. One that was destroyed
        or lost is created again. Without a target, this finishes an interrupted restore.
        """
        wanted = Wanted(
            timestamp_of(to), to_point, server, overwrite, backup, repository=repository
        )
        wanted = replace(wanted, transaction=before_transaction)
        place = None if from_repository is None else str(from_repository)
        remember_urls([place or ""])
        request = RestoreRequest(self.file, wanted, latest, place, clusters, _path(passphrase_file))
        if (goal := request.for_machines()) is None:
            return _reported(request.bring_back(yes, TALK))
        loss = f"a restore replaces the data of {self.name}, and later writes are lost"
        return _reported(request.in_place(goal, yes_if(loss, accept_loss=accept_loss), TALK))

    @public
    def restore_as(
        self,
        name: str,
        *,
        to: Moment | None = None,
        to_point: str | None = None,
        latest: bool = False,
        server: str | None = None,
        repository: Repository | None = None,
        before_transaction: PositiveInt | None = None,
        staging: bool = False,
        host: str | None = None,
        mask: str | Path | Mapping[str, str | Path] | None = None,
        mask_role: str | None = None,
        refresh: bool = False,
    ) -> "Stack":  # noqa: UP037 - `public` reads it before the class exists
        """Restore into a new stack, whose file appears beside this one's. This one is unchanged.

        Each argument from `staging` on makes it a staging copy. `mask` is an SQL file for the
        application's database, or files by database. `refresh` replaces an existing copy's data.
        """
        masks = [("", mask)] if isinstance(mask, str | Path) else list((mask or {}).items())
        request = StagingRequest.of(host, masks, mask_role, staging=staging, refresh=refresh)
        wanted = self._wanted(to, to_point, before_transaction, server, repository, latest=latest)
        _reported(restore_elsewhere.copy(self.file, wanted, name, yes, TALK, staging=request))
        return Stack(self.file.with_name(f"{name}.yaml"))

    @contextmanager
    @public
    def preview(
        self,
        *,
        to: Moment | None = None,
        to_point: str | None = None,
        latest: bool = False,
        server: str | None = None,
        repository: Repository | None = None,
        before_transaction: PositiveInt | None = None,
        database: str | None = None,
    ) -> Iterator[str]:
        """Open a read-only copy of earlier data; the `with` block gets a superuser's URI.

        With `database`, the copy holds only that one, and is made on a standby.
        """
        wanted = self._wanted(to, to_point, before_transaction, server, repository, latest=latest)
        with previewed(self.file, wanted, say=say, database=database) as (_, uri):
            yield uri

    def _wanted(
        self,
        to: Moment | None,
        point: str | None,
        transaction: int | None,
        server: str | None,
        repository: str | None,
        *,
        latest: bool,
    ) -> Wanted:
        wanted = Wanted(
            timestamp_of(to), point, server, repository=repository, transaction=transaction
        )
        RestoreRequest(self.file, wanted, latest).require_target()
        return wanted

    @public
    def transactions(
        self,
        *,
        since: Moment = "2 hours ago",
        until: Moment | None = None,
        table: str | None = None,
        database: str | None = None,
        limit: PositiveInt = 20,
        server: str | None = None,
    ) -> tuple[Transaction, ...]:
        """Drops, truncations and the largest changes, or all changes of a table; newest first."""
        return search(
            self.file,
            since=timestamp_of(since) or 0,
            until=timestamp_of(until),
            table=table,
            database=database,
            server=server,
            limit=limit,
            warn=lambda warning: warn([warning]),
        )

    @public
    def undo(
        self,
        transaction: PositiveInt,
        *,
        overwrite: bool = False,
        save_conflicts: str | Path | None = None,
        dry_run: bool = False,
        server: str | None = None,
        keep_columns: Sequence[str] = (),
    ) -> Undone:
        """Take back one transaction, and keep all other writes."""
        return undo_transaction(
            self.file,
            transaction,
            accept=lambda _: not dry_run,
            say=say,
            server=server,
            overwrite=overwrite,
            conflicts=_path(save_conflicts),
            keep_columns=keep_columns,
        )

    @public
    def bring_back(
        self,
        *,
        table: str | None = None,
        database: str | None = None,
        new_name: str | None = None,
        to: Moment | None = None,
        to_point: str | None = None,
        before_transaction: PositiveInt | None = None,
        latest: bool = False,
        dry_run: bool = False,
        server: str | None = None,
        repository: Repository | None = None,
    ) -> Undone:
        """Bring back a table, or a whole database, as it was. Nothing is overwritten."""
        if table is None and database is None:
            raise SpecError("give a table or a database")
        return bring_back(
            self.file,
            self._wanted(to, to_point, before_transaction, server, repository, latest=latest),
            accept=lambda _: not dry_run,
            say=say,
            table=table,
            database=database,
            new_name=new_name,
        )

    @public
    def export_state(self, file: str | Path, *, passphrase_file: str | Path | None = None) -> None:
        """Write the state, with its keys and passwords, to an encrypted file."""
        warn(transfer.export(self.file, path_of(file), _path(passphrase_file)))

    # Upgrade

    @public
    def check_upgrade(self) -> tuple[upgrade_checks.Checked, ...]:
        """Whether `upgrade` would work, for each PostgreSQL that is older than the file says."""
        return major.check(self.file, say=say)

    @public
    def upgrade(
        self, *, wait_transactions: Duration | None = None, drain: Duration | None = None
    ) -> tuple[Upgraded, ...]:
        """Upgrade PostgreSQL to the major version in the stack file."""
        with client_limits(wait_transactions, drain):
            return accepted(major.upgrade(self.file, accept=yes, say=say))

    @public
    def roll_back_upgrade(self) -> Upgraded:
        """Return to the old major version with all writes, or undo an interrupted upgrade."""
        return accepted(fallback.back(self.file, accept=yes, say=say))

    @public
    def finish_upgrade(self, *, delete_data: bool = False) -> Upgraded:
        """Give up the rollback, and delete the old version's data; this needs `delete_data`."""
        loss = "this deletes the old version's data, and no rollback is possible afterwards"
        accept = yes_if(loss, delete_data=delete_data)
        return accepted(fallback.finish(self.file, accept=accept, say=say))

    @public
    def upgrade_packages(
        self,
        *,
        reboot: bool = False,
        with_stacks: Sequence[str | Path] = (),
        ignore: Sequence[str] = (),
        wait_transactions: Duration | None = None,
        drain: Duration | None = None,
    ) -> packages.Upgraded:
        """Install newer minor versions, on one server at a time; `reboot` patches whole hosts."""
        run = patch_hosts if reboot else packages.upgrade_packages
        others = OtherStacks([*map(Path, with_stacks)], ignore)
        with client_limits(wait_transactions, drain):
            return accepted(run(self.file, accept=yes, say=say, others=others))

    # Import

    @public
    def check_import(
        self,
        source: str | None = None,
        *,
        databases: Sequence[str] = (),
        offline: bool = False,
        trust_source: bool = False,
    ) -> import_checks.Checked:
        """Rehearse `start_import`. Where that runs code of the source's roles, it needs trust."""
        return import_steps.check(
            self.file, url=_url(source), databases=databases, offline=offline, trusted=trust_source
        )

    @public
    def start_import(
        self, source: str | None = None, *, databases: Sequence[str] = (), offline: bool = False
    ) -> Imported:
        """Copy databases from the URL `source` or PGSTEAD_SOURCE, and follow their changes."""
        done = import_steps.start(
            self.file, url=_url(source), databases=databases, offline=offline, accept=yes, say=say
        )
        return accepted(done)

    @public
    def cut_over_import(self, source: str | None = None, *, force: bool = False) -> Imported:
        """Close the source, compare both sides, and open the copy."""
        return accepted(
            import_steps.cut_over(self.file, url=_url(source), accept=yes, say=say, force=force)
        )

    @public
    def roll_back_import(self, source: str | None = None, *, delete_data: bool = False) -> Imported:
        """Return to the source with all new rows.

        Before the cut-over this deletes the copy, so it needs `delete_data` then.
        """
        with open_session(self.file) as session:
            record = Record.read(session)
        keeps_copy = record is not None and record.stage.is_after_cut_over
        loss = "before the cut-over, a rollback deletes the imported copy"
        accept = yes_if(loss, delete_data=delete_data or keeps_copy)
        return accepted(import_steps.back(self.file, url=_url(source), accept=accept, say=say))

    @public
    def finish_import(self, source: str | None = None) -> Imported:
        """Stay here, and forget the source. No rollback is possible afterwards."""
        return accepted(import_steps.finish(self.file, url=_url(source), accept=yes, say=say))

    # etcd

    @public
    def defrag_etcd(self) -> tuple[etcd_defrag.Defragmented, ...]:
        """Free space in etcd, and clear its NOSPACE alarm."""
        return etcd_defrag.defrag(self.file, say=say)

    @public
    def recover_etcd(self, *, accept_loss: bool = False) -> etcd_recovery.Recovery:
        """Go on with one member after most are lost for good; this needs `accept_loss`."""
        accept = yes_if("the member that is left may lack the latest keys", accept_loss=accept_loss)
        return accepted(etcd_recovery.recover(self.file, accept=accept, say=say))

    @public
    def etcd_snapshots(self) -> tuple[Snapshots, ...]:
        """The snapshots of each standalone etcd, in each repository."""
        return tuple(listed for listed in take.backups(self.file) if isinstance(listed, Snapshots))

    @public
    def restore_etcd(
        self,
        *,
        to: Moment | None = None,
        latest: bool = False,
        accept_loss: bool = False,
        server: str | None = None,
        repository: Repository | None = None,
    ) -> etcd_restore.Restored:
        """Take a standalone etcd back to a snapshot; this needs `accept_loss`."""
        if to is not None and latest:
            raise SpecError("give one of `to` and `latest`")
        has_target = to is not None or latest
        wanted = etcd_restore.Wanted(timestamp_of(to), server, repository) if has_target else None
        accept = yes_if("the keys written after the snapshot are lost", accept_loss=accept_loss)
        return accepted(etcd_restore.restore(self.file, wanted, accept=accept, say=say))


def open(file: str | Path = "pgstead.yaml") -> Stack:  # noqa: A001 - as `tarfile.open`
    """The stack of a file, whether it is up or not. Raises `SpecError` if the file is wrong."""
    return Stack(file)


def _path(file: str | Path | None) -> Path | None:
    return None if file is None else path_of(file)


def _url(source: str | None) -> str | None:
    url = given_url(None) if source is None else source
    remember_urls([url or ""])
    return url


def _reported(restored: tuple[Restored, ...]) -> tuple[Restored, ...]:
    """Log what did not come back. Raises `NotReady` for a database that cannot be used."""
    warn(text for done in restored for text in restore_request.warnings(done))
    for done in restored:
        for error in restore_request.invalid_databases(done):
            raise error
    return restored
