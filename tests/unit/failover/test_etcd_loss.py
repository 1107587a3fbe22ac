"""Beside a watchdog, the promotion guard runs only for as long as etcd answers."""

from __future__ import annotations

import threading
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from pgstead.agent.daemon.member import EtcdLogin
from pgstead.agent.failover import etcd_loss
from pgstead.agent.failover.guard import PromotionRefused


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """With a watchdog, an etcd that is down, and a clock that stands still."""
    (tmp_path / "watchdog").touch()
    (tmp_path / "patroni.dynamic.json").write_text('{"retry_timeout": 0.2}')
    monkeypatch.setattr(etcd_loss, "WATCHDOG_DEVICE", tmp_path / "watchdog")
    monkeypatch.setattr(etcd_loss, "Etcd", Mock(**{"return_value.read.side_effect": OSError}))
    monkeypatch.setattr(etcd_loss, "time", Mock(monotonic=lambda: 0))
    return Mock(data=tmp_path, etcd=EtcdLogin(["127.0.9.1:2379"], "/", Mock()))


def test_a_waiting_guard_is_ended_without_etcd(member: Mock) -> None:
    proved = threading.Event()
    etcd_loss.time.monotonic = count().__next__
    with pytest.raises(TimeoutError, match=r"etcd has not answered for 0\.4 s"):
        etcd_loss.run_while_etcd_answers(member, proved.wait)
    proved.set()


def test_it_goes_on_while_etcd_answers(member: Mock) -> None:
    proved, reads = threading.Event(), []

    def read(key: str) -> None:
        reads.append(key)
        if len(reads) == 10:
            proved.set()

    etcd_loss.Etcd.return_value.read = read
    etcd_loss.time.monotonic = lambda: len(reads) / 10
    etcd_loss.run_while_etcd_answers(member, proved.wait)
    assert proved.is_set()


def test_its_refusal_reaches_the_caller(member: Mock) -> None:
    with pytest.raises(PromotionRefused):
        etcd_loss.run_while_etcd_answers(member, Mock(side_effect=PromotionRefused))


def test_without_a_watchdog_it_is_only_called(member: Mock) -> None:
    (member.data / "watchdog").unlink()
    threads = []
    etcd_loss.run_while_etcd_answers(member, lambda: threads.append(threading.current_thread()))
    assert threads == [threading.current_thread()]
