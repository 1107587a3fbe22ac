"""What other commands do while a host is in maintenance."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgstead.errors import Refused
from pgstead.operations.maintenance import begin
from pgstead.operations.power import start
from pgstead.operations.session import RESTORE, open_session
from pgstead.operations.up import up
from pgstead.platforms.memory import MemoryPlatform
from support.asking import ASKING

STACK = """
name: rest
platform: {kind: memory}
cluster: {postgres: {members: 3}, etcd: {members: 3}, load_balancer: {members: 1}}
"""
HOSTS = {
    "db1": ("etcd-1", "postgres-1", "load-balancer-1"),
    "db2": ("etcd-2", "postgres-2"),
    "db3": ("etcd-3", "postgres-3"),
}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stack whose machines share three hosts, of which db2 is in maintenance."""
    monkeypatch.setenv("HOME", str(tmp_path))
    for name, what in {
        "hosts": HOSTS,
        "machines_on": lambda _, host: HOSTS[host],
        "boot_of": lambda _, host: host,
        "reboot": lambda *_: None,
    }.items():
        monkeypatch.setattr(MemoryPlatform, name, what, raising=False)
    path = tmp_path / "stack.yaml"
    path.write_text(STACK)
    up(path, ASKING)
    with open_session(path, command="maintenance") as session:
        session.state.note_maintenance({"db2": {"since": "today"}})
    return path


def test_up_leaves_its_machines_alone(file: Path) -> None:
    done = up(file, ASKING)
    assert set(done.left_out) == {"machine.etcd-2", "machine.postgres-2"}
    assert "host db2 is in maintenance" in done.left_out["machine.etcd-2"]


def test_its_machines_are_not_started(file: Path) -> None:
    with pytest.raises(Refused, match="host db2 is in maintenance"):
        start(file, "postgres-2")


def test_no_other_host_follows(file: Path) -> None:
    with pytest.raises(Refused, match="host db2 is in maintenance, so db1 has to stay"):
        begin(file, "db1", accept=lambda _: True, say=lambda _: None)


def test_what_needs_all_machines_is_refused(file: Path) -> None:
    with (
        pytest.raises(Refused, match="host db2 is in maintenance"),
        open_session(file, command=RESTORE),
    ):
        pass
