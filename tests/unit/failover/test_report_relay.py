"""A member without an agent reports to a guard that cannot log in to it."""

import json
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import AWAITED_KEY, WAL_REPORT_KEYS
from pgstead.agent.failover import report_relay, wal_reports
from pgstead.agent.failover.proof import WalReport
from support.agent_views import view


@pytest.mark.parametrize(("awaited", "reports"), [("b", True), ("c", False)])
def test_a_member_reports_only_while_the_guard_waits_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, awaited: str, *, reports: bool
) -> None:
    keys, report = view().keys, WalReport(WalEnd(2, 100), replayed=True)
    note = json.dumps({"term": view().term, "members": [awaited]})
    etcd = Mock(read=lambda: {**keys, AWAITED_KEY: SimpleNamespace(value=note)}, grant=lambda _: 7)
    member = SimpleNamespace(name="b", address="10.0.0.2", etcd=object())
    monkeypatch.setattr(report_relay, "member_from", lambda _: member)
    monkeypatch.setattr(report_relay, "Etcd", lambda *_: etcd)
    monkeypatch.setattr(wal_reports, "wal_session", lambda _: Mock())
    monkeypatch.setattr(wal_reports, "read_wal_report", lambda _: report)
    (tmp_path / "hooks.json").write_text('{"member": {}}')
    report_relay._main(str(tmp_path / "hooks.json"))
    assert etcd.write.called is reports
    if reports:
        key, text = f"{WAL_REPORT_KEYS}b", wal_reports.relayed_text(report, view().term)
        etcd.write.assert_called_once_with({key: text}, leases={key: 7})
