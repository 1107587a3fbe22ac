"""A machine that pgstead cannot reach gets corrected texts when it is created, and only then."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

pytest.importorskip("openstack")

from pgstead.engine.resource import Recorded
from pgstead.machine import unmarked
from pgstead.modules.base import Edition
from pgstead.modules.build import build
from pgstead.operations.session import Session, open_session
from pgstead.platforms.guests.attributes import IMAGE, SOFTWARE
from pgstead.platforms.openstack import connection
from pgstead.platforms.openstack.catalog import Catalog
from support.openstack.fake import GIVEN, FakeCloud

pytestmark = pytest.mark.slow

BALANCER, MEMBER = "load-balancer-1", "postgres-1"
RELEASED_BYTES = 700
"""The former script has more; user data has no room for a larger one."""
S3 = {"bucket": "shop", "endpoint": "https://s3.example.org", "key": "a", "secret": "b"}


@pytest.fixture
def session(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Session]:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setattr(connection, "_connect", lambda _: FakeCloud())
    monkeypatch.setattr(Catalog, "metadata_quota", lambda _: 128)
    source = {"package_source": "postgresql"}
    tree = {
        "name": "shop",
        "platform": {"kind": "openstack", "delivery": "user_data", **GIVEN},
        "cluster": {
            "etcd": {"members": 1},
            "postgres": {"members": 2, "version": 18, **source},
            "load_balancer": {"members": 1, "pooler": source},
        },
        "backup": {"repository": {"s3": S3}},
    }
    (tmp_path / "stack.yaml").write_text(json.dumps(tree))
    with open_session(tmp_path / "stack.yaml", command="up") as opened:
        yield opened


def record_as_released(session: Session, edition: Edition = Edition.FIRST) -> None:
    """Record all machines with the texts of an earlier release."""
    names = {machine.name: edition for machine in session.machines}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pgstead.modules.build.build", lambda *given: build(*given[:2], names))
        session.invalidate("machines")
        record(session)


def record(session: Session) -> None:
    for one in session.desired:
        if SOFTWARE in one.values:
            session.state.record(Recorded(one.address, one.kind, one.values, place=one.place))


def again(session: Session) -> Session:
    """The session of the next command."""
    session.materials.save()
    return replace(session)


def replaced(session: Session) -> set[str]:
    recorded = session.state.recorded()
    machines = (one for one in session.desired if SOFTWARE in one.values)
    return {one.body.name for one in machines if one.values != recorded[one.address].values}


def text(session: Session, machine: str, name: str) -> str:
    assert session.desired  # it chooses the texts
    (file,) = (one for one in session.machine(machine).software.files if one.path.endswith(name))
    return unmarked(file.content)


def is_corrected(session: Session) -> tuple[bool, ...]:
    return (
        '"state"' in text(session, BALANCER, "/haproxy.cfg"),
        "indextargets" in text(session, BALANCER, "/pgbouncer-from-postgresql"),
        "indextargets" in text(session, MEMBER, "/install-from-postgresql"),
    )


def test_new_machines_get_the_corrections_and_keep_them(session: Session) -> None:
    assert is_corrected(session) == (True, True, True)
    assert len(text(session, MEMBER, "/install-from-postgresql")) < RELEASED_BYTES
    record(session)
    assert not replaced(again(session))


def test_machines_of_an_earlier_release_are_not_replaced(session: Session) -> None:
    record_as_released(session)
    session = again(session)
    assert not replaced(session)
    assert is_corrected(session) == (False, False, False)
    script = text(session, BALANCER, "/pgbouncer-from-postgresql")
    assert hashlib.sha256(script.encode()).hexdigest()[:12] == "2fa9c9f87869"


def test_idle_clients_are_kept_out_wherever_that_replaces_no_machine(session: Session) -> None:
    assert "req.len gt 0" in text(session, BALANCER, "/haproxy.cfg")
    assert "lua.lease" in text(session, BALANCER, "/haproxy.cfg")
    assert "change_sockets" in text(session, MEMBER, "/sitecustomize.py")
    assert "idle clients" not in "".join(session.warnings)
    record_as_released(session, Edition.OF_0_4_0)
    session = again(session)
    assert not replaced(session)
    assert is_corrected(session) == (True, True, True)
    assert "req.len gt 0" not in text(session, BALANCER, "/haproxy.cfg")
    assert "do not protect it from idle clients" in "".join(session.warnings)


@pytest.mark.parametrize("values", [{SOFTWARE: "other"}, {IMAGE: "other"}])
def test_one_that_is_replaced_anyway_gets_them(session: Session, values: dict[str, str]) -> None:
    record_as_released(session)
    known = session.state.recorded()[f"machine.{BALANCER}"]
    session.state.record(replace(known, values={**known.values, **values}))
    session = again(session)
    assert replaced(session) == {BALANCER}
    assert is_corrected(session) == (True, True, False)
