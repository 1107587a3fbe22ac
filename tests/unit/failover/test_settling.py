"""An agent polls less only while its other tasks would have nothing to do."""

import pytest

from pgstead.agent.daemon.keys import LAST_LEADER_KEY
from pgstead.agent.failover.decision import is_in_order
from support.agent_views import Keys, member, stored, unfit, view

NOTE = {"member": "a", "timeline": 2, "standbys": ["b", "c"], "since": [2, 100]}
IN_ORDER: Keys = {
    LAST_LEADER_KEY: stored(NOTE),
    **member("a", timeline=2),
    **member("b", timeline=2, replication_state="streaming"),
    **member("c", timeline=2, replication_state="streaming"),
}
TROUBLES: dict[str, Keys] = {
    "no leader": {"leader": None},
    "no note": {LAST_LEADER_KEY: None},
    "a note older than sync": {LAST_LEADER_KEY: stored(NOTE, revision=14)},
    "no stream": member("c", timeline=2),
    "an earlier timeline": member("c", timeline=1, replication_state="streaming"),
    "a sick member": unfit("c"),
}


@pytest.mark.parametrize("trouble", TROUBLES)
def test_a_cluster_is_not_in_order_with(trouble: str) -> None:
    assert is_in_order(view(IN_ORDER))
    assert not is_in_order(view(IN_ORDER, TROUBLES[trouble]))
