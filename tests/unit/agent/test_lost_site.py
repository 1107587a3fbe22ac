"""When a site that starts closes itself. `acceptance/test_promote.py` has the real servers."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.health.sites import replaced_on
from pgstead.agent.patroni import lost_site
from pgstead.agent.patroni.skipped_timelines import SKIPPED
from pgstead.agent.rebuild.conditions import LeaderWal
from pgstead.membership import is_following


@pytest.mark.parametrize(
    ("line", "forced"), [([1], 0), ([1, 2, 5], 0), ([1, 12], 12), ([1, 12, 13, 24, 25], 24)]
)
def test_only_a_forced_promotion_counts(line: list[int], forced: int) -> None:
    wal = LeaderWal(line[-1], 0, dict.fromkeys(line[:-1], 0))
    assert lost_site.last_forced_timeline(wal) == forced


@pytest.mark.parametrize(
    ("was_led", "answer", "config", "closed_on"),
    [
        pytest.param("f", 24, {}, 24, id="replaced"),
        pytest.param("t", 24, {}, 0, id="a failover does not ask"),
        pytest.param("f", 0, {}, 0, id="followed"),
        pytest.param("f", TimeoutError(), {}, 0, id="unreachable"),
        pytest.param("f", 12, {}, 0, id="rejoined since"),
        pytest.param("f", 24, {SKIPPED: 34}, 0, id="promoted in turn"),
    ],
)
def test_a_promotion_on_timeline_13(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    *,
    was_led: str,
    answer: object,
    config: dict[str, Any],
    closed_on: int,
) -> None:
    (tmp_path / "pg_wal").mkdir()
    (tmp_path / "pg_wal" / f"{13:08X}{1:016X}").touch()
    keys = {"config": EtcdValue(json.dumps(config), 1), "leader": EtcdValue("db", 1)}

    def write(put: Any = None, *, delete: Any = (), **_: object) -> bool:
        keys.update({key: EtcdValue(value, 2) for key, value in (put or {}).items()})
        return all(map(keys.pop, delete))

    member = Mock(data=str(tmp_path))
    member.name = "db"
    monkeypatch.setattr(lost_site, "member_from", lambda _: member)
    monkeypatch.setattr(
        lost_site, "Etcd", Mock(return_value=Mock(read=lambda _: keys, write=write))
    )
    monkeypatch.setattr(os, "getppid", lambda: len(keys))  # it is ended once the key is gone
    gate = lost_site.SiteGate({"member": {}, "other_site": {"name": "west", "hosts": ["b1"]}})
    monkeypatch.setattr(gate, "_ask_own", lambda _: [[was_led]])
    monkeypatch.setattr(gate, "_forced_at", Mock(side_effect=[answer]))

    assert gate.allows_promotion() == (not closed_on)
    stored = json.loads(keys["config"].value)
    assert (replaced_on(stored), is_following(stored)) == (closed_on, bool(closed_on))


@pytest.mark.parametrize(
    ("leads", "follows", "uptime", "closes"),
    [
        pytest.param("t", "f", "900", True, id="has led all the time"),
        pytest.param("t", "f", "5", False, id="was lost in turn"),
        pytest.param("f", "t", "900", False, id="follows"),
    ],
)
def test_a_site_without_an_answer_goes_on_asking(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    *,
    leads: str,
    follows: str,
    uptime: str,
    closes: bool,
) -> None:
    def server(leads: str, follows: str) -> Mock:
        said = {lost_site._SITE_LEADS: leads, lost_site._SITE_FOLLOWS: follows}
        return Mock(rows=lambda query: [[said.get(query, uptime)]])

    sessions = Mock(side_effect=[OSError("no route"), server("f", "f"), server(leads, follows)])
    for name in ("member_from", "Etcd", "socket", "replace", "LeaderWal"):
        monkeypatch.setattr(lost_site, name, Mock())
    monkeypatch.setattr(lost_site, "SqlSession", sessions)
    monkeypatch.setattr(lost_site, "last_forced_timeline", lambda _: 24)
    monkeypatch.setattr(lost_site, "_REPEAT_SECONDS", 0)
    settings = {"member": {}, "other_site": {"name": "west", "hosts": ["b1"], "ca": ""}}
    gate, guard, file = lost_site.SiteGate(settings), Mock(), tmp_path / "hooks.json"
    monkeypatch.setattr(gate, "_runs", lambda: sessions.call_count < 9)
    monkeypatch.setattr(gate, "_config", lambda: ({}, 1))
    monkeypatch.setattr(gate, "_timeline", lambda: 13)
    monkeypatch.setattr(gate, "_ask_own", lambda _: [["60.5"]])
    monkeypatch.setattr(gate, "guard_logins", guard)

    file.write_text('{"member": {}}')  # the pairing has ended
    lost_site.keep_asking(str(file), settings, gate)
    assert not sessions.called
    file.write_text(json.dumps(settings))
    lost_site.keep_asking(str(file), settings, gate)
    assert (sessions.call_count, guard.called) == (3, closes)
