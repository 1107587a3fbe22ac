"""What `pgstead dsn` names: a cluster's load balancers, or its members."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import typer
from psycopg.conninfo import conninfo_to_dict

from pgstead.cli import connect as commands
from pgstead.connection import Target
from pgstead.drivers import Driver
from pgstead.errors import SpecError
from pgstead.membership import PatroniMember
from pgstead.operations.connect.client_files import write_client_files
from pgstead.operations.connect.endpoints import connections, is_refused_by_pooler
from pgstead.operations.connect.strings import dsn, dsn_with_advice
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import open_session
from support.asking import ASKING


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))


def brought_up(folder: Path, load_balancer: str) -> Path:
    file = folder / "stack.yaml"
    cluster = f"postgres: {{members: 2}}, etcd: {{members: 1}}, load_balancer: {{{load_balancer}}}"
    file.write_text(f"name: shop\nplatform: {{kind: memory}}\ncluster: {{{cluster}}}\n")
    up(file, ASKING)
    return file


@pytest.mark.parametrize(
    ("load_balancer", "primary", "replica"),
    [
        (
            "members: 2",
            ("127.255.0.2,127.255.0.3", "5432,5432"),
            ("127.255.0.2,127.255.0.3", "5433,5433"),
        ),
        (
            "members: 1, port: 5000, read_only: {port: 5001}",
            ("127.255.0.2", "5000"),
            ("127.255.0.2", "5001"),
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
) -> None:
    file = brought_up(tmp_path, load_balancer)
    for target, expected in ((Target.PRIMARY, primary), (Target.REPLICA, replica)):
        read = conninfo_to_dict(dsn(file, target, admin=False, with_password=False))
        assert (read["host"], read["port"]) == expected
    with open_session(file) as session:
        assert not [warning for warning in session.warnings if "certificate_names" in warning]


def test_a_superuser_is_not_sent_to_the_pooler(tmp_path: Path) -> None:
    file = brought_up(tmp_path, "pooler: {}")
    with open_session(file) as session:
        for admin, expected in ((False, []), (True, [Target.POOLED])):
            found = connections(session, admin=admin).items()
            assert [way for way, each in found if is_refused_by_pooler(session, each)] == expected
    printed = dsn_with_advice(file, Target.POOLED, admin=True, with_password=False)
    assert "The pooler lets no superuser in: leave out --pooled." in printed.advice


def test_a_direct_string_names_the_members_and_has_timeouts(tmp_path: Path) -> None:
    file = brought_up(tmp_path, "members: 2, virtual_ip: 10.9.9.9, port: 5000, pooler: {}")
    with open_session(file) as session:
        members = [m.address for m in session.machines if isinstance(m.membership, PatroniMember)]
    direct = partial(dsn, file, admin=False, with_password=False, direct=True)
    for target, libpq, jdbc in (
        (Target.PRIMARY, "primary", "primary"),
        (Target.REPLICA, "prefer-standby", "preferSecondary"),
    ):
        read = conninfo_to_dict(direct(target))
        assert (read["host"], read["port"]) == (",".join(members), "5432,5432")
        assert (read["target_session_attrs"], read["connect_timeout"]) == (libpq, "2")
        assert f"&targetServerType={jdbc}&" in direct(target, driver=Driver.JDBC)
    write_client_files(file, tmp_path / "app", direct=True)
    assert "PGTARGETSESSIONATTRS=primary\n" in (tmp_path / "app/docker.env").read_text()
    with pytest.raises(SpecError, match="passes no pooler"):
        direct(Target.POOLED)
    with pytest.raises(SpecError, match="takes only one host"):
        direct(Target.PRIMARY, driver=Driver.NODE)
    with pytest.raises(SpecError, match="takes only one host"):
        write_client_files(file, tmp_path / "app", driver=Driver.NODE, direct=True)


def test_the_clients_address_is_checked_first(tmp_path: Path) -> None:
    with pytest.raises(typer.BadParameter, match="only for --direct"):
        commands.dsn(tmp_path / "none.yaml", client="10.0.0.7")
    with pytest.raises(typer.BadParameter, match="must be an IP address, given 'web1'"):
        commands.dsn(tmp_path / "none.yaml", direct=True, client="web1")
