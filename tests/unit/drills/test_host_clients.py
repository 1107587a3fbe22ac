"""The clients on the leader's host are part of a round's ledger."""

from concurrent.futures import Future
from threading import Timer
from types import SimpleNamespace

from pgstead.drills.host_clients import HostLoad


def test_the_table_is_read_only_after_their_last_row() -> None:
    running: Future[None] = Future()
    noticing = Timer(0.1, running.set_result, [None])
    host = SimpleNamespace(run=lambda _argv: noticing.start())
    HostLoad([], way=host, running=running, ahead=0).end()
    assert running.done()
