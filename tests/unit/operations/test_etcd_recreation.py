"""A plan shows the restarts of Patroni that an interrupted recreation of etcd still needs."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest

from pgstead.engine.plan import Action, Change, Plan
from pgstead.operations.etcd import recreation as etcd_recreation
from pgstead.operations.session import Session, open_session


@pytest.mark.parametrize("action", [Action.NONE, Action.UNKNOWN, Action.LEAVE, Action.UPDATE])
def test_the_restarts_are_pending_so_that_up_asks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, action: Action
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    file = tmp_path / "pgstead.yaml"
    file.write_text("{name: shop, platform: {kind: memory}, cluster: {}}")
    plan = Plan((Change("patroni.shop", action, ("its own reason",)),))
    with (
        open_session(file, command="up") as session,
        mock.patch.object(Session, "live_groups", session.groups),
    ):
        assert etcd_recreation.with_restarts(session, plan) == plan
        session.journal.entry("new-etcd").write(["etcd.shop"])
        assert etcd_recreation.with_restarts(session, plan) == plan  # it has no data yet
        monkeypatch.setattr(etcd_recreation, "was_made", lambda _: True)
        (change,) = etcd_recreation.with_restarts(session, plan).pending
    own, added = change.reasons
    assert own == "its own reason"
    assert "restart each Patroni" in added
