"""How many WAL senders Patroni's API takes while the cluster has no leader."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
from patroni.postgresql import Postgresql

from pgstead.agent.patroni.own_timeline import share_timeline_queries


def test_checks_that_come_together_take_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Postgresql, "replica_cached_timeline", Postgresql.replica_cached_timeline)
    share_timeline_queries()
    two_at_once, timeline = threading.Barrier(2, timeout=0.2), 7

    def connect() -> int | None:
        with suppress(threading.BrokenBarrierError):
            two_at_once.wait()
            return None
        return timeline

    server = SimpleNamespace(_cached_replica_timeline=None, get_replica_timeline=connect)
    with ThreadPoolExecutor(12) as pool:
        answers = pool.map(Postgresql.replica_cached_timeline, [server] * 12, [None] * 12)
    assert set(answers) == {7}
    timeline = 8
    assert Postgresql.replica_cached_timeline(server, None) == 8
