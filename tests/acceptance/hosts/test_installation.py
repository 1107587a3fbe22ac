"""What the first `up` has made of three hosts."""

from __future__ import annotations

import psycopg
import pytest

from support.hosts.lab import THREE, Lab
from support.hosts.stacks import BARE, PROXY_PASSWORD, hosts_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.mark.harmless
def test_each_host_has_one_machine_of_each_kind(lab: Lab, stack: Stack) -> None:
    members = stack.status()["members"]
    places = {member["machine"]: member["address"].partition(":")[0] for member in members}
    assert places == {
        f"{kind}-{number}": host.address
        for kind in ("etcd", "postgres", "load-balancer")
        for number, host in enumerate(hosts_of(lab, stack), 1)
    }


@pytest.mark.exhaustive
def test_the_first_up_logs_in_once_on_each_host(first_logins: dict[str, int]) -> None:
    assert first_logins == dict.fromkeys(THREE, 1)


@pytest.mark.exhaustive
def test_settings_are_sized_to_the_hosts_and_nothing_is_left_to_change(stack: Stack) -> None:
    plan = stack.json("plan")
    assert plan["changes"] == []
    (tuned,) = plan["tuning"]
    assert tuned["sized_to"]["memory"] > 1024
    with psycopg.connect(stack.dsn("--admin", "--database", "postgres")) as client:
        query = "select pg_size_bytes(current_setting('shared_buffers')) >> 20"
        (buffers,) = client.execute(query).fetchone()
        assert 0.23 < buffers / tuned["sized_to"]["memory"] <= 0.25
        assert client.execute("select count(*) > 0 from pg_stat_statements").fetchone() == (True,)


@pytest.mark.harmless
def test_the_pooler_of_each_host_takes_clients(lab: Lab, stack: Stack) -> None:
    dsn = stack.dsn("--pooled", "--with-password")
    for host in hosts_of(lab, stack):
        with psycopg.connect(dsn, host=host.address) as client:
            assert client.execute("select 1").fetchone() == (1,)


@pytest.mark.exhaustive
def test_needrestart_leaves_the_servers_alone(lab: Lab) -> None:
    rule = lab.hosts["db1"].run("cat", "/etc/needrestart/conf.d/pgstead.conf").stdout
    assert "qr(^pgstead_)" in rule


@pytest.mark.harmless
def test_the_password_of_the_proxy_is_in_no_log_and_no_open_file(lab: Lab) -> None:
    host = lab.hosts[BARE]
    journal = host.run("journalctl", "--no-pager", "--all").stdout
    assert "COMMAND=" in journal, "sudo logs what it runs"
    assert PROXY_PASSWORD not in journal
    files = ("/etc", "/var/lib/pgstead", "/var/log", "-type", "f", "-perm", "-o=r")
    search = ("-exec", "grep", "-lsF", PROXY_PASSWORD, "{}", "+")
    assert host.run("find", *files, *search, code=None).stdout == ""
