"""Make a plan, save it to a file, and check whether a saved plan is still valid."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pgstead.clusters import health, plan_checks
from pgstead.clusters.groups import user_key
from pgstead.clusters.losses import Loss, losses
from pgstead.clusters.upgrades import fallback
from pgstead.engine.compare import leave_out, make_plan
from pgstead.engine.lost import cluster_of
from pgstead.engine.plan import MACHINE, Action, Change, Phase, Plan
from pgstead.errors import Refused, SpecError
from pgstead.machine import Machine, OnChange
from pgstead.membership import AlertSender, Watcher
from pgstead.modules import upgrades
from pgstead.modules.parts.postgresql import materials_key
from pgstead.modules.patroni_server.credentials import rejected_certificate
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.operations.availability import agents
from pgstead.operations.backups.pgbackrest_release import check_pgbackrest
from pgstead.operations.common.results import Folder, Footprint
from pgstead.operations.planning import client_impact, preflight, tuning
from pgstead.operations.planning.patroni_release import remember_patroni
from pgstead.operations.planning.pooler_release import check_poolers
from pgstead.operations.planning.preflight import check_by_trial, check_written
from pgstead.operations.session import Session, archives
from pgstead.operations.sites import differences, discovery, source
from pgstead.platforms.base import ChecksNewMachines, CountsRequests, HasQuotas, HasStackFolder
from pgstead.platforms.guests import roles
from pgstead.spec.nearest import suggestion

FORMAT = "pgstead-plan-1"


@dataclass(frozen=True, slots=True)
class SavedPlan:
    """A plan saved to a file: its stack file, and a fingerprint of everything it would do."""

    file: Path
    fingerprint: str
    recreate: tuple[str, ...]


_GOOD_AUTHORITY = (
    "an intermediate CA needs its issuers' certificates after its own. A CA that works is made by"
    " `openssl req -x509 -newkey rsa:3072 -nodes -days 3650 -subj /CN=own -keyout ca.key -out"
    " ca.crt -addext keyUsage=critical,keyCertSign,cRLSign`; see docs/certificates.md"
)


def make(session: Session, *, recreate: Collection[str] = ()) -> Plan:
    """Compare what should exist with what was recorded and what is there; changes nothing.

    Raises `SpecError` for settings that PostgreSQL would not accept.
    """
    session.ownership.must_have_state()
    discovery.read_other(session)
    tuning.measure(session)
    discovery.inherit(session)
    remember_patroni(session)
    desired = session.desired  # first: it settles the machines' addresses
    check_written(session)
    source.check(session)
    _check_replication(session)
    made = make_plan(desired, session.state.recorded(), session.observe(), recreate=recreate)
    known = {name for each in desired for name in (each.address, cluster_of(each)) if name}
    for address in sorted(set(recreate) - known):
        session.warn(f"the stack has no {address} to recreate{suggestion(address, known)}")
    changes_servers = bool(made.pending and session.state.recorded())
    made = leave_out(client_impact.with_restarts(session, made) if changes_servers else made)
    modules = session.blueprint.variables.values()
    logins = {module.etcd.username for module in modules if isinstance(module, PatroniServer)}
    _check_together(made, logins=logins)
    _check_certificates(session, made)
    _check_new_machines(session, made)
    plan_checks.check_locales(made)
    plan_checks.check_slots(made)
    _check_rollback(session, made)
    if session.platform.has_servers and not made.refused:
        if made.pending:
            _check_quotas(session, made)
            _check_software(session, made)
        check_by_trial(session, made)
    if made.renewed:
        plan_checks.check_renewed(session.live_groups, made)
    plan_checks.check_joining(session.live_groups, made)
    if made.pending and concerns_backups(session):
        from pgstead.operations.backups import repository_change  # noqa: PLC0415 - start-up time

        made = repository_change.explained(session, made)
    if changes_servers:
        made = differences.explained(session, made)
    made = tuning.explained(session, agents.offered(session, made))
    if changes_servers:
        made = client_impact.arranged(session, made)
    return made.with_last(leaders(session)) if _moves_leaders(made) else made


def concerns_backups(session: Session) -> bool:
    """Whether the stack has backups, or had some until now."""
    had = any(map(archives, session.state.recorded().values()))
    return session.platform.has_servers and (session.stack.backup is not None or had)


def _check_replication(session: Session) -> None:
    """Warn if the members of a cluster are on machines between which replication is unsafe."""
    for scope in session.groups.patroni.values():
        addresses = [session.machine(name).address for name in scope.members]
        if len(addresses) > 1 and (words := session.facts.replication_warning(addresses)):
            session.warn(words)


def _check_new_machines(session: Session, plan: Plan) -> None:
    """Machines whose host is down count too, since a later run would create them."""
    created = [
        change.resource
        for change in plan.changes
        if change.kind == MACHINE
        and change.resource
        and (change.action is Action.CREATE or change.recorded is None)
    ]
    changed = [
        change.resource
        for change in plan.pending
        if change.kind == MACHINE and change.resource and change.recorded
    ]
    if (created or changed) and isinstance(session.platform, ChecksNewMachines):
        for warning in session.platform.check_new(created, changed):
            session.warn(warning)


def _check_certificates(session: Session, plan: Plan) -> None:
    """Raise `SpecError` if the members of a new cluster could not ask each other in an election."""
    created = {change.address for change in plan.pending if change.action is Action.CREATE}
    for scope in session.groups.patroni.values() if created else ():
        is_new = all(f"{MACHINE}.{name}" in created for name in scope.members)
        for name in scope.members if is_new else ():
            strict = session.facts.verifies_strictly()
            if problem := rejected_certificate(session.machine(name), strict=strict):
                raise SpecError(problem, hint=_GOOD_AUTHORITY)


def _check_quotas(session: Session, plan: Plan) -> None:
    """Raise `Refused` if the platform has no room for the machines that the plan changes."""
    platform = session.platform
    if not isinstance(platform, HasQuotas) or all(
        change.kind != MACHINE for change in plan.pending
    ):
        return
    quotas = platform.quotas()
    if exceeded := [quota for quota in quotas if not quota.ok]:
        lines = "".join(f"\n  {quota.name}: {quota.found}" for quota in exceeded)
        raise Refused(f"the stack does not fit the project's quotas:{lines}", hint=exceeded[0].hint)
    for quota in quotas:
        if quota.advice:
            session.warn(f"{quota.found}: {quota.hint}")


def _check_software(session: Session, plan: Plan) -> None:
    """Ask the machines and servers whether they have, or can get, what the plan needs."""
    if not session.facts.shares_kernel:
        from pgstead.operations.planning import package_sources  # noqa: PLC0415 - start-up time

        package_sources.check_packages(session, plan)
    check_pgbackrest(session, plan)
    preflight.check_roles(session, plan)
    preflight.check_extensions(session, plan)
    check_poolers(session, plan)


def _check_rollback(session: Session, plan: Plan) -> None:
    """Raise `Refused` if a rollback would lose the service that watches its slots."""
    key = f"service:{upgrades.SERVICE}"
    losing = [
        change.name
        for change in plan.pending
        if change.recorded
        and key in change.recorded.values
        and not (change.resource and key in change.resource.attributes)
    ]
    if losing and (seen := fallback.look(session.platform, losing)):
        raise Refused(
            f"PostgreSQL {seen.way.old} is still kept for a rollback, which needs all members and"
            " `upgrade.fallback` in the stack file",
            hint=f"run `pgstead upgrade {session.file} --finish` first",
        )


def leaders(session: Session) -> frozenset[str]:
    """The addresses of the current leaders' machines, which are changed last."""
    return health.leaders(session.live_machines)


def footprint(session: Session) -> Footprint | None:
    """The versions, ports and folders that a stack will use; None if it is up already."""
    if session.state.recorded():
        return None
    # The platform's own machines: it leaves out services that it does not run.
    machines = (one.body for one in session.desired if one.kind == MACHINE)
    servers = [one for one in machines if not isinstance(one.membership, Watcher | AlertSender)]
    ports: dict[str, set[int]] = {}
    for one in servers:
        ports.setdefault(roles.role(one), set()).update(port for port, _, _ in roles.served(one))
    majors = (major_of(session, one) for one in servers if roles.role(one) == roles.POSTGRES)
    return Footprint(
        tuple(dict.fromkeys(majors)),
        {role: tuple(sorted(used)) for role, used in ports.items()},
        tuple(_folders(session)),
        tuple(dict.fromkeys(str(one.share) for one in tuning.tunings(session) if one.share)),
    )


def host_losses(session: Session) -> tuple[Loss, ...]:
    """What the loss of hosts would mean once the plan is applied, on platforms that have hosts."""
    hosts = {
        one.address.removeprefix(f"{MACHINE}."): str(one.place["host"])
        for one in session.desired
        if one.kind == MACHINE and one.place.get("host")
    }
    return losses(session.machines, hosts)


def major_of(session: Session, machine: Machine) -> str | None:
    """A machine's PostgreSQL version; that of a container's image is only in the materials."""
    return machine.postgresql or session.materials.recall(
        materials_key(f"{MACHINE}.{machine.name}")
    )


def _folders(session: Session) -> Iterator[Folder]:
    platform, here = session.platform, "on this computer"
    local = platform.kind == "local"
    backup = session.stack.backup
    if isinstance(platform, HasStackFolder):
        path = platform.stack_folder
        if not session.state.writable:  # nothing is stored yet, so `up` will draw another id
            path = path.replace(session.state.stack_id, "<id>")
        holds = "machines, data and backups" if backup and not backup.repository else None
        yield Folder(path, holds or "machines and data", here if local else "on each host")
    else:
        data = (
            (each.path, roles.role(one))
            for one in session.machines
            for each in one.software.directories
            if each.data
        )
        for path, role in dict.fromkeys(data):
            yield Folder(path, "data", f"on each {role} machine")
    for each in backup.of_each_repository().values() if backup else ():
        if each.repository and each.repository.folder:
            yield Folder(each.repository.path, "backups", here if local else "on each server")
    yield Folder(str(session.client_folder.parent), "pgstead's own files", here)


def requests(session: Session) -> int | None:
    """The number of API requests so far, for a stack in a cloud."""
    return session.platform.requests if isinstance(session.platform, CountsRequests) else None


def _check_together(plan: Plan, *, logins: Collection[str]) -> None:
    """Raise `Refused` if etcd would get a new password before Patroni could read it.

    `logins` are Patroni's users. The passwords of others, which `adopt` may replace, do not count.
    """
    changed = {key for one in plan.pending if one.phase is Phase.ACCESS for key in one.changed}
    of_others = {key for key in changed if key.startswith(user_key(""))} - {*map(user_key, logins)}
    if changed == of_others and not plan.renewed:
        return
    for change in plan.pending:
        if change.held and change.phase is Phase.MACHINES and _brings_files(change):
            raise Refused(
                f"{change.address} needs a restart, and passwords in etcd change, too: "
                "in between, its Patroni could not log in",
                hint="restore the old passwords, run `pgstead up`, then change them again",
            )


def _brings_files(change: Change) -> bool:
    return any(
        difference.hidden and not difference.drift and difference.on_change is OnChange.RELOAD
        for difference in change.differences
    )


def _moves_leaders(plan: Plan) -> bool:
    """Whether services of machines are interrupted, so that the leader's must come last."""
    return any(change.exclusive and change.kind == MACHINE for change in plan.pending)


def save(session: Session, plan: Plan, target: Path, *, recreate: Collection[str]) -> None:
    """Save a plan. Raises `Refused` for one that cannot be applied."""
    if plan.refused:
        raise Refused(
            "a plan with refused changes cannot be saved", hint="`pgstead plan` shows them"
        )
    write(saved(session, plan, recreate=recreate), target)


def saved(session: Session, plan: Plan, *, recreate: Collection[str] = ()) -> SavedPlan:
    """What a file keeps of a plan."""
    return SavedPlan(session.file.absolute(), fingerprint(session, plan), tuple(sorted(recreate)))


def write(plan: SavedPlan, target: Path) -> None:
    """Write the file that `up` applies."""
    document = {
        "format": FORMAT,
        "file": str(plan.file),
        "relative": os.path.relpath(plan.file, target.absolute().parent),
        "fingerprint": plan.fingerprint,
        "recreate": plan.recreate,
    }
    target.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")


def read(file: Path) -> SavedPlan | None:
    """The plan in a file, or None if the file is something else."""
    try:
        document = json.loads(file.read_text(encoding="utf-8"))
    except OSError, ValueError:
        return None
    if not isinstance(document, Mapping) or "fingerprint" not in document:
        return None
    if document.get("format") != FORMAT:
        raise SpecError(
            f"{file} was made by another version of pgstead", hint="run `pgstead plan` again"
        )
    # A pipeline applies the plan in another checkout than the one that made it.
    beside = Path(os.path.normpath(file.absolute().parent / document.get("relative", "")))
    stack_file = beside if beside.is_file() else Path(document["file"])
    return SavedPlan(stack_file, document["fingerprint"], tuple(document.get("recreate", ())))


def check(session: Session, plan: Plan, saved: SavedPlan) -> None:
    """Raise `Refused` if applying now would do something else than the saved plan."""
    if fingerprint(session, plan) != saved.fingerprint:
        raise Refused(
            "the saved plan is out of date; nothing was changed",
            hint=f"`pgstead plan {saved.file}` shows what would be done now",
        )


def fingerprint(session: Session, plan: Plan) -> str:
    """A digest of everything the plan would do.

    A plan saves no new password or key, so `up` makes others. For a plan that needs some, the
    stack file stands for the wanted values, which all follow from it.
    """
    changes = [change for change in plan.changes if change.action is not Action.NONE]
    if session.materials.has_unsaved_secrets():
        told = [_written(session), *map(_as_found, changes)]
    else:
        told = [*map(_as_wanted, changes)]
    text = json.dumps([session.stack.name, told], sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()


def _as_wanted(change: Change) -> list[Any]:
    changed = [[each.key, each.before, each.after] for each in change.differences]
    values = change.resource.values if change.resource else None
    return [change.address, change.action, values, changed]


def _as_found(change: Change) -> list[Any]:
    return [change.address, change.action, [[each.key, each.before] for each in change.differences]]


def _written(session: Session) -> str:
    """The stack file; with what it reads from outside, once there is a key to hide secrets with."""
    written = repr(session.stack.written)
    if not session.state.recorded():
        return written
    return session.materials.digest(repr((written, sorted(session.stack.source.outside.items()))))
