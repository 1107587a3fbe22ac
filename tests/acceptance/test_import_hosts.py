"""An import into three hosts, from a server that is verified by TLS, while their leader dies."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Lab
from support.imports import LEFT_IN_SOURCE, admin, application, importing, selling, source, sql
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3000)]

OLD = Path("/usr/lib/postgresql/15/bin")


def test_a_database_moves_onto_three_hosts_and_back(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own_folder.chmod(0o755)
    with (
        hosts(dict.fromkeys(("db1", "db2", "db3"), "trixie")) as lab,
        lab.inside(),
        source(own_folder, OLD, address=GATEWAY) as old,
        stack_in(own_folder, "t-import", deadline=1200) as stack,
    ):
        monkeypatch.setenv("HOME", str(stack.folder / "home"))
        old.fill()
        addresses = {name: host.address for name, host in lab.hosts.items()}
        stack.write(
            {
                "postgres": {"roles": {"shopkeeper": {"password": "of the shopkeeper"}}},
                "load_balancer": {"pooler": {}},
                "timings": FEW_CHECKS | LONG_STALL,
            },
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
        )
        stack.up()
        authority = shutil.copy(old.certificate, own_folder / "source.crt")
        url = own_folder / "url"
        url.write_text(make_conninfo(old.login, sslmode="verify-full", sslrootcert=str(authority)))
        with selling(old.application, application(stack)) as shop:
            importing(stack, "--source-file", str(url))
            _follows_after_the_leader_died(lab, stack)
            importing(stack)
            assert shop.errors == []
            importing(stack, "--cut-over")
            shop.goes_on(1)
            assert shop.lost(admin(stack)) == set()
            stack.up()
            stack.becomes_whole(300)
            stack.run("switchover", str(stack.file), "--yes")
            importing(stack, "--back")
            shop.goes_on(0)
        assert shop.lost(old.uri()) == set()
        assert sql(old.uri(), LEFT_IN_SOURCE) == []
        for host in lab.hosts.values():
            assert host.run("find", "/var/lib", "-name", "*.import*").stdout == ""
        stack.becomes_whole(300)


def _follows_after_the_leader_died(lab: Lab, stack: Stack) -> None:
    """By itself: pgstead does not run meanwhile."""
    (leader,) = (one for one in stack.status()["members"] if one["role"] == "leader")
    (host,) = (one for one in lab.hosts.values() if leader["address"].startswith(f"{one.address}:"))
    host.power_off()
    try:
        wait(
            lambda: str(stack.status()["imports"]).count("following") == 2,
            deadline=240,
            what="the new leader to follow",
            error=lambda: str(stack.status()["problems"]),
        )
    finally:
        host.power_on()
    stack.becomes_whole(300)
