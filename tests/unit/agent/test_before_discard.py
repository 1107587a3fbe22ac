"""When a member may be copied: once a leader is promoted, and the source has all that it has."""

from __future__ import annotations

import pytest

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.failover.proof import WalReport
from pgstead.agent.patroni.before_discard import is_complete, leaders_end
from support.agent_views import ADDRESSES, member, view

SERVER = 'connection to server at "10.0.0.1", port 5432 failed:'
REFUSED = SqlError(f'{SERVER} FATAL: password authentication failed for user "postgres"')
SLOW = TimeoutError("no answer within 10 s")


@pytest.mark.parametrize(
    ("answer", "role", "end"),
    [
        (WalReport(WalEnd(2, 150), primary=True), "primary", WalEnd(2, 150)),
        (WalReport(WalEnd(2, 150)), "primary", None),
        (REFUSED, "primary", WalEnd(2, 100)),
        (SqlError(f"{SERVER} SCHWERWIEGEND: Passwort"), "primary", WalEnd(2, 100)),
        (REFUSED, "replica", None),
        (SLOW, "primary", None),
        (SqlError(f"{SERVER} timeout expired"), "primary", None),
        (SqlError(f"{SERVER} SSL SYSCALL error: Connection timed out"), "primary", None),
    ],
)
def test_patronis_word_counts_only_for_a_leader_that_refuses_the_login(
    answer: WalReport | Exception, role: str, end: WalEnd | None
) -> None:
    assert leaders_end(view(member("a", role=role, timeline=2)), answer) == end


@pytest.mark.parametrize(
    ("answer", "published", "may_copy"),
    [
        (WalReport(WalEnd(2, 100)), {"timeline": 1}, True),
        (WalReport(WalEnd(2, 99)), {"timeline": 2}, False),
        (REFUSED, {"timeline": 2}, True),
        (REFUSED, {"timeline": 1}, False),
        (SLOW, {"timeline": 2, "xlog_location": 99}, False),
        (SLOW, {"state": "stopped"}, True),
    ],
)
def test_a_standby_is_copied_once_it_has_the_leaders_wal(
    answer: WalReport | Exception, published: dict[str, object], *, may_copy: bool
) -> None:
    cluster = view(member("b", revision=15, **published))
    assert is_complete(cluster, ADDRESSES["b"], answer, WalEnd(2, 100)) is may_copy
