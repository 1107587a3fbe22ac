"""Keeps a former leader that was frozen from taking a free leader key. For Patroni's process.

Patroni lets a running primary take that key without the promotion guard, unless it knows of a later
timeline. It knows of none if its copy of etcd's keys is out of date, or if etcd has lost them.
"""

from __future__ import annotations

from base64 import b64encode
from typing import Any

from pgstead.agent.patroni.wrapping import has_slot, patroni_module, read_roster, wrapping


def _may_be_stale(ha: Any) -> bool:
    server = ha.state_handler
    others = {*read_roster()["addresses"]} - {server.name}
    slots = map(patroni_module("dcs").slot_name_from_member_name, others)
    if not any(has_slot(server, slot) for slot in slots):  # nobody has a copy of new data
        return False
    timeline = server.get_primary_timeline()
    known = {member.name: member for member in ha.old_cluster.members + ha.cluster.members}
    for status in ha.fetch_nodes_statuses([known[name] for name in others & {*known}]):
        if status.in_recovery and 0 < (status.timeline or 0) <= timeline:
            others.remove(status.member.name)
    return bool(others)


def compare_forgotten_primary() -> None:
    @wrapping(patroni_module("ha").Ha)
    def is_healthiest_node(is_healthiest: Any, ha: Any) -> bool:
        """One that steps down can still be promoted, with a proof."""
        is_vouched_for = ha.cluster.sync.leader or ha.failsafe_is_active() or ha.is_paused()
        is_doubted = ha.is_synchronous_mode() and not is_vouched_for
        return bool(is_healthiest(ha)) and not (
            is_doubted and ha.state_handler.is_primary() and _may_be_stale(ha)
        )


def require_current_keys() -> None:
    """A primary creates the leader key only if no promotion has changed the keys that it read."""
    read: dict[str, Any] = {}

    @wrapping(patroni_module("ha").Ha)
    def load_cluster_from_dcs(load: Any, ha: Any) -> None:
        nonlocal read
        load(ha)
        keys = {ha.dcs.sync_path: ha.cluster.sync, ha.dcs.history_path: ha.cluster.history}
        read = keys if ha.state_handler.role in ("primary", "promoted") else {}

    @wrapping(patroni_module("dcs.etcd3").Etcd3Client)
    def call_rpc(call: Any, client: Any, method: str, fields: Any, *rest: Any, **named: Any) -> Any:
        # The renewal of a key that has expired creates it in a nested transaction.
        for request in (fields, *(each.get("request_txn") for each in fields.get("failure", ()))):
            compare = (request or {}).get("compare", [])
            if [each["target"] for each in compare] == ["CREATE"]:
                compare += (
                    {
                        "key": b64encode(path.encode()).decode(),
                        "target": "MOD",
                        "mod_revision": getattr(key, "version", 0) or 0,
                    }
                    for path, key in read.items()
                )
        return call(client, method, fields, *rest, **named)
