"""What `up` does beside its resources, so that a secret which was withdrawn opens nothing."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from pgstead.clusters.client_impact import Kind, impact_of
from pgstead.clusters.postgres.content import password_key
from pgstead.clusters.postgres.provider import Target, targets
from pgstead.clusters.resources import passwords
from pgstead.engine.plan import ETCD, MACHINE, Plan
from pgstead.engine.secrets.materials import RECOVERY
from pgstead.engine.secrets.rotation import AUTHORITIES, METRICS, PASSPHRASE
from pgstead.membership import POOLER, LoadBalancer
from pgstead.operations.common.results import Up
from pgstead.operations.monitoring.metrics import refresh_scrape_files
from pgstead.operations.rotation import sessions, ssh_keys
from pgstead.operations.session import Session
from pgstead.spec.cluster import OWN_ROLES


def with_rotation(session: Session, plan: Plan) -> Plan:
    """The plan to show: with new SSH keys, sessions that end, and who needs a new secret."""
    if plan.refused or not session.state.recorded():
        return plan
    for sentence in _still_exposed(session):
        session.warn(sentence)
    changes = _with_prometheus(session, plan).changes
    return replace(
        plan, changes=(*ssh_keys.changes(session), *changes, *sessions.changes(session, plan))
    )


def _with_prometheus(session: Session, plan: Plan) -> Plan:
    if session.materials.former_passwords(METRICS):
        text = "Prometheus needs a new metrics password. The former one works until the next `up`."
    elif session.materials.is_retiring(METRICS):
        text = "The former metrics password stops working, so Prometheus must have the new one."
    else:
        return plan
    told = impact_of(Kind.CREDENTIALS, session.stack.name, text)
    balancers = _with_metrics(session)
    changes = (
        replace(change, impacts=(*change.impacts, told)) if change.address in balancers else change
        for change in plan.changes
    )
    return replace(plan, changes=tuple(changes))


def _with_metrics(session: Session) -> set[str]:
    """The addresses of the machines that ask for the metrics password."""
    return {
        f"{MACHINE}.{one.name}"
        for one in session.machines
        if isinstance(one.membership, LoadBalancer) and one.membership.metrics_port
    }


def begin(session: Session, shown: Plan) -> None:
    """Renew the SSH keys before a machine gets another new secret.

    What fails is left to `finish`, since the plan may start or replace that machine.
    """
    if any(change.kind == ssh_keys.KIND for change in shown.pending):
        ssh_keys.renew(session)


def finish(session: Session, shown: Plan, done: Up, *, reached_all: bool) -> Up:
    """End sessions once the servers have their new passwords, and say what is left."""
    ended, failed = sessions.end(session, shown, for_good=reached_all)
    told = [*_settle_metrics(session, reached_all=reached_all), *_still_exposed(session)]
    with_former_keys = ssh_keys.renew(session)
    if not with_former_keys:
        ended += [change.address for change in shown.pending if change.kind == ssh_keys.KIND]
    for name, reason in with_former_keys.items():
        words = f"the former SSH keys may still open {name}: {reason}"
        if any(one.name == name and not one.guest.running for one in session.machines):
            told.append(words)
        else:
            failed[f"{ssh_keys.KIND}.{name}"] = words
    return replace(
        done,
        changed=(*done.changed, *ended),
        left_out={**done.left_out, **failed},
        left_to_do=(*done.left_to_do, *told),
    )


def _settle_metrics(session: Session, *, reached_all: bool) -> Iterator[str]:
    materials = session.materials
    if METRICS not in session.stack.passwords or not _with_metrics(session):
        return
    if not reached_all:  # a load balancer may know only the former password
        return
    is_new = bool(materials.former_passwords(METRICS))
    materials.mark_replaced(METRICS, retiring=is_new)
    file = refresh_scrape_files(session)
    if is_new:
        source = f"from {file}" if file else "(`pgstead metrics --scrape` writes it)"
        yield f"give Prometheus the new password {source}: the next `up` ends the former one"


def _still_exposed(session: Session) -> Iterator[str]:
    """What only the user can replace, and has not replaced since the last rotation."""
    materials, rotation = session.materials, session.materials.rotation
    if not rotation.open:
        return
    since = f"from before rotation {rotation.number}"
    for target in targets(session.groups).values():
        if not (session.platform.has_servers and sessions.is_copy(target)):
            yield from _exposed_roles(session, target, since)
    for key, password in passwords(session.machines).items():
        if key.startswith(f"{ETCD}.") and rotation.has_exposed(key, password):
            user = f"{key.partition(':')[2]} of {key.partition('/')[0]}"
            yield f"user {user} still has its password {since}: give it a new one"
    for name, certificate in materials.authorities().items():
        is_listed = name in session.stack.certificate_authorities  # not an internal one
        if is_listed and rotation.has_exposed(AUTHORITIES, certificate):
            yield f"certificate authority {name!r} is {since}: give a new key and certificate"
    if PASSPHRASE in rotation.open and rotation.has_exposed(
        PASSPHRASE, materials.password(RECOVERY)
    ):
        yield f"the passphrase is {since}: give a new one as `passwords.recovery.value`"


def _exposed_roles(session: Session, target: Target, since: str) -> Iterator[str]:
    rotation, roles = session.materials.rotation, target.access.roles
    prefix = f"{target.address}/{password_key('')}"
    for role in roles:
        if role.is_locked_out or not rotation.has_exposed(prefix + role.name, role.password):
            continue
        seconds = (
            one.name
            for one in roles
            if one.acts_as == (role.acts_as or role.name) and not one.is_locked_out
            if not rotation.has_exposed(prefix + one.name, one.password)
        )
        if role.superuser or target.access.is_own(role):
            how = "give it a new one"
        elif second := next(seconds, None):
            how = f"move its clients to {second}, and then give it a new one"
        else:
            how = f"add a role with `acts_as: {role.acts_as or role.name}`, or give it a new one"
        yield f"role {role.name} still has its password {since}: {how}"
    recorded = {key.removeprefix(prefix) for key in rotation.open if key.startswith(prefix)}
    for name in sorted(recorded - {*(one.name for one in roles), *OWN_ROLES, POOLER}):
        yield (
            f"role {name} is no longer in the stack file, and keeps its password {since}:"
            " list it with `login: false` or `drop: true`"
        )
