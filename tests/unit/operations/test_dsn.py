"""What `pgstead dsn` names: the endpoints of a cluster's load balancers."""

from __future__ import annotations

from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from pgstead.connection import Target
from pgstead.operations.connect import dsn
from pgstead.operations.session import open_session
from pgstead.operations.up import up
from support.asking import ASKING


@pytest.mark.parametrize(
    ("load_balancer", "primary", "replica"),
    [
        ("members: 2", ("10.0.0.2,10.0.0.3", "5432,5432"), ("10.0.0.2,10.0.0.3", "5433,5433")),
        (
            "members: 1, port: 5000, read_only: {port: 5001}",
            ("10.0.0.2", "5000"),
            ("10.0.0.2", "5001"),
        ),
        (
            "members: 2, virtual_ip: 10.9.9.9/24, port: 5000",
            ("10.9.9.9", "5000"),
            ("10.9.9.9", "5433"),
        ),
    ],
)
def test_it_names_the_load_balancers_or_their_virtual_address(
    load_balancer: str,
    primary: tuple[str, str],
    replica: tuple[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    cluster = f"postgres: {{members: 2}}, etcd: {{members: 1}}, load_balancer: {{{load_balancer}}}"
    file.write_text(f"name: shop\nplatform: {{kind: memory}}\ncluster: {{{cluster}}}\n")
    up(file, ASKING)
    for target, expected in ((Target.PRIMARY, primary), (Target.REPLICA, replica)):
        read = conninfo_to_dict(dsn(file, target, admin=False, with_password=False))
        assert (read["host"], read["port"]) == expected
    with open_session(file) as session:
        assert not [warning for warning in session.warnings if "certificate_names" in warning]
