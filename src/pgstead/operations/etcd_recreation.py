"""The restarts of Patroni that follow when `up` recreates an etcd cluster that lost its data.

After an interruption, the next plan finds nothing wrong with the new etcd. So the journal names the
cluster until Patroni uses it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from pgstead.clusters.etcd.users import AUTHENTICATION
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.engine.plan import ETCD, Action, Plan
from pgstead.operations.session import Session

_ENTRY = "new-etcd"
_RESTARTS = "restart each Patroni that cannot use the new etcd; clients may have to reconnect once"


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
    yield
    if new:
        for scope in _scopes(session, plan):
            patroni_steps.log_in_again(session.platform, scope)
        entry.clear()


def _scopes(session: Session, plan: Plan) -> list[PatroniScope]:
    groups, new = session.live_groups, new_clusters(session, plan)
    names = {name for name, cluster in groups.etcd.items() if cluster.address in new}
    return [scope for scope in groups.patroni.values() if scope.first.etcd_cluster in names]
