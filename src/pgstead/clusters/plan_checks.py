"""Plans that would harm a cluster, refused before anything changes."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import reduce

from pgstead.agent.health.problems import how_to_drop
from pgstead.clusters.etcd.membership import growth_refused
from pgstead.clusters.etcd.view import look
from pgstead.clusters.groups import EtcdCluster, Groups, PatroniScope
from pgstead.clusters.patroni import slots
from pgstead.clusters.postgres.content import locale_key
from pgstead.engine.plan import Action, Plan
from pgstead.errors import Refused


def check_renewed(groups: Groups, plan: Plan) -> None:
    """Raise `Refused` if a Patroni member without data would meet an etcd that starts over."""
    absent = {change.address for change in plan.pending if change.action is Action.CREATE}
    for scope in _scopes(groups, {recorded.address for recorded in plan.renewed}):
        new = [name for name in scope.members if f"machine.{name}" in absent]
        if new:
            raise Refused(
                f"{scope.address} has no data on {', '.join(new)}: with an empty etcd they"
                " could start a cluster of their own",
                hint="take them out of the stack file, run the command, put them back, and run"
                " `up` again",
            )


def _scopes(groups: Groups, renewed: Collection[str]) -> Iterator[PatroniScope]:
    """The scopes whose etcd cluster starts over; a single member cannot lack anything."""
    for scope in groups.patroni.values():
        cluster = groups.etcd.get(scope.first.etcd_cluster or "")
        if cluster and cluster.address in renewed and len(scope.members) > 1:
            yield scope


def check_locales(plan: Plan) -> None:
    """Raise `Refused` if a database that is there should get another locale."""
    for change in plan.pending:
        for one in change.differences:
            if one.key.startswith(locale_key("")) and one.before is not None:
                raise Refused(
                    f"the {one.label} is {one.before}, which cannot become {one.after} afterwards",
                    hint="dump the database (pg_dump) and restore it into a new one",
                )


def check_slots(plan: Plan) -> None:
    """Raise `Refused` if a subscriber would lose its slot, or a slot would stop PostgreSQL."""
    hints = {
        slots.REFUSED: "list the slot in `slots` as it is; once it is inactive,"
        f" {how_to_drop('NAME')}",
        slots.BEYOND_LIMIT: f"let the subscriber catch up, or set a higher {slots.KEPT_WAL}",
    }
    for change in plan.pending:
        for difference in change.differences:
            if difference.key in hints:
                raise Refused(str(difference.before), hint=hints[difference.key])


def check_joining(groups: Groups, plan: Plan) -> None:
    """Raise `Refused` if members are to join an etcd cluster that can accept none."""
    new = {change.address for change in plan.pending if change.action is Action.CREATE}
    for cluster in groups.etcd.values():
        joining = [name for name in cluster.members if f"machine.{name}" in new]
        if joining and len(joining) == len(cluster.members) - 1:
            view = look(reduce(EtcdCluster.without, joining, cluster))
            if view is not None and (reason := growth_refused(view)):
                raise Refused(
                    f"{', '.join(joining)} cannot join {cluster.address}: {reason}",
                    hint="upgrade etcd to 3.5.20 or newer first, with an `up` of its own, then add"
                    " members",
                )
