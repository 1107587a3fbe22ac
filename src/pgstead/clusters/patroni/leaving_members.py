"""Has the promotion guard count a member that is being removed, even if it dies meanwhile.

The other members' files stop naming it before its commits are known to be on another standby.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from pgstead.agent.daemon.keys import LAST_LEADER_KEY
from pgstead.agent.failover.observation import LastLeader
from pgstead.clients.etcd import encoded
from pgstead.clusters import recorded_members
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.clusters.patroni.succession import read_view
from pgstead.engine.plan import Action, Plan
from pgstead.errors import ClientError
from pgstead.waiting import wait

_WHAT = "etcd to note that a member leaves"


def count_leaving(groups: Groups, plan: Plan) -> None:
    """Before anything else changes. A stack that is stopped starts without those members."""
    for change in plan.pending:
        removed = change.recorded if change.action is Action.DELETE else None
        place = removed and recorded_members.read(removed.place)
        if place and place.kind == "patroni" and (scope := groups.patroni.get(place.group)):
            is_noted = partial(_note, groups, scope, place.name, counted=True)
            with suppress(ClientError):
                wait(is_noted, deadline=30, what=_WHAT)


def stop_counting(groups: Groups, scope: PatroniScope, name: str) -> None:
    """Once another standby has all that the member has acknowledged."""
    is_noted = partial(_note, groups, scope, name, counted=False)
    is_own = scope.first.etcd_cluster in groups.etcd
    with suppress(ClientError):  # another stack's etcd may never be in reach of this computer
        wait(is_noted, deadline=30, what=_WHAT, despite=ClientError if is_own else ())


def _note(groups: Groups, scope: PatroniScope, name: str, *, counted: bool) -> bool:
    """Change the leader's note of who has acknowledged commits; False if another was faster."""
    view = read_view(groups, scope)
    note, leader = view.last_leader, view.members.get(view.leader)
    if note is None and view.cluster.is_strict and leader and leader.primary:
        note = LastLeader(leader.name, view.last_timeline)
    if note is None or (name in note.standbys) == counted:
        return True
    changed = note._replace(standbys=tuple(sorted({*note.standbys} ^ {name})))
    put = {"key": encoded(scope.prefix + LAST_LEADER_KEY), "value": encoded(changed.to_json())}
    unchanged = [
        {"key": encoded(scope.prefix + key), "target": "MOD", "mod_revision": str(revision)}
        for key, revision in view.revisions("leader", "sync", LAST_LEADER_KEY).items()
    ]
    request = {"compare": unchanged, "success": [{"request_put": put}]}
    return bool(etcd_of(groups, scope).call("/v3/kv/txn", request).get("succeeded"))
