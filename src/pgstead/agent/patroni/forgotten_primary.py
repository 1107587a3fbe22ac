"""A primary of which etcd knows nothing leads only if it is the newest. For Patroni's process.

Patroni lets a running primary take a free leader key without the promotion guard, unless etcd knows
of a later timeline. So after etcd has lost its keys, a former leader that was frozen would lead.
"""

from __future__ import annotations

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
