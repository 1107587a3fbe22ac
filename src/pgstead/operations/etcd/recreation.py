"""What Patroni needs when `up` recreates an etcd cluster that lost its data.

After an interruption, the next plan finds nothing wrong with the new etcd. So the journal names the
cluster until Patroni uses it.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from pgstead.clients.etcd import Token, encoded
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.etcd.users import AUTHENTICATION
from pgstead.clusters.groups import PatroniScope, was_made
from pgstead.clusters.patroni.stale_keys import read_first_holder
from pgstead.engine.plan import ETCD, Action, Plan
from pgstead.errors import PgsteadError, Refused
from pgstead.operations.availability.failover import lead_again
from pgstead.operations.session import Session

_ENTRY = "new-etcd"
_RESTARTS = "restart each Patroni that cannot use the new etcd; clients may have to reconnect once"
_CLAIM_SECONDS = 0.05


def new_clusters(session: Session, plan: Plan) -> set[str]:
    """The addresses of the clusters that are recreated, or found without their authentication."""
    return set(session.journal.entry(_ENTRY).read() or ()) | {
        change.address
        for change in plan.pending
        if change.kind == ETCD and change.recorded
        if change.action is Action.CREATE
        or any(each.drift and each.key == AUTHENTICATION for each in change.differences)
    }


def with_restarts(session: Session, plan: Plan) -> Plan:
    """The plan to show: the restarts are a change of their Patroni cluster.

    They also take place while its other changes are postponed.
    """
    idle = (Action.NONE, Action.UNKNOWN, Action.LEAVE)
    reasons = {scope.address: (_RESTARTS,) for scope in _scopes(session, plan)}
    changes = (
        replace(change, action=Action.UPDATE)
        if change.address in reasons and change.action in idle
        else change
        for change in plan.changes
    )
    return replace(plan, changes=tuple(changes)).with_reasons(reasons) if reasons else plan


@contextmanager
def restarts_afterwards(session: Session, plan: Plan) -> Iterator[None]:
    """For a block that applies the plan. No further plan can read Patroni's settings before."""
    entry = session.journal.entry(_ENTRY)
    if new := new_clusters(session, plan):
        entry.write(sorted(new))
    scopes, renewed = _scopes(session, plan), {recorded.address for recorded in plan.renewed}
    with ExitStack() as claims:
        for scope in scopes:
            is_empty = session.groups.etcd[scope.first.etcd_cluster or ""].address in renewed
            claims.enter_context(_claiming_leader_key(session, scope, is_empty=is_empty))
        yield
    lost = {change.address.removeprefix("machine.") for change in plan.left_out}
    if leaderless := [scope.name for scope in scopes if not lead_again(session, scope, lost)]:
        raise Refused(
            f"etcd runs again, but {', '.join(leaderless)} has no leader: the members that answer"
            " may lack acknowledged commits",
            hint="bring the others back and run `pgstead up` again, or run"
            f" `pgstead failover {session.file}`, which shows what may be lost",
        )
    if new:
        entry.clear()


@contextmanager
def _claiming_leader_key(
    session: Session, scope: PatroniScope, *, is_empty: bool
) -> Iterator[None]:
    """Write the leader key as soon as etcd serves, which is before the plan has set it up.

    If etcd `is_empty` until then, a Patroni that was faster loses the key again.
    """
    client = replace(etcd_of(session.groups, scope), token=Token())
    key, holder = encoded(f"{scope.prefix}leader"), encoded(read_first_holder(scope))
    condition = {"target": "VALUE", "value": holder}
    if not is_empty:
        condition = {"target": "VERSION", "result": "GREATER", "version": "0"}
    request = {
        "compare": [{"key": key, **condition}],
        "failure": [{"request_put": {"key": key, "value": holder}}],
    }
    ended, written = threading.Event(), threading.Event()

    def claim() -> None:
        while not written.is_set() and not ended.wait(_CLAIM_SECONDS):
            with suppress(PgsteadError):
                client.call("/v3/kv/txn", request)
                written.set()

    thread = threading.Thread(target=claim, name="leader key", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
    thread.join()
    if not written.is_set():
        client.call("/v3/kv/txn", request)


def _scopes(session: Session, plan: Plan) -> list[PatroniScope]:
    groups, new = session.live_groups, new_clusters(session, plan)
    names = {name for name, cluster in groups.etcd.items() if cluster.address in new}
    created = (change.address for change in plan.pending if change.action is Action.CREATE)
    return scopes_with_data(session, names, {name.removeprefix("machine.") for name in created})


def scopes_with_data(
    session: Session, clusters: Collection[str], lost: Collection[str]
) -> list[PatroniScope]:
    """The Patroni clusters on those of etcd, except one that has yet to create its data."""
    return [
        scope
        for scope in session.live_groups.patroni.values()
        if scope.first.etcd_cluster in clusters and scope.members.keys() - lost
        if was_made(session.state.recorded().get(scope.address))
    ]
