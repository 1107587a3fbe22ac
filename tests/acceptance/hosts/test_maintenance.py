"""A host is taken out of the cluster for a while, and comes back."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator

import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from support.hosts.lab import Host, Lab
from support.hosts.stacks import SPARE, host_of, hosts_of, leader_and_host
from support.ledger import writing
from support.members import eventually, opened
from support.renewing import renewing
from support.stack import Stack
from support.stack_edits import edit, require
from support.strict_clients import strict_clients

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


def states(stack: Stack, machines: list[str]) -> list[str]:
    by_machine = {member["machine"]: member["state"] for member in stack.status()["members"]}
    return [by_machine[name] for name in machines]


def switchovers(host: Host) -> int:
    """How often Patroni on that host has handed over its lead, by its own log."""
    log = host.run("journalctl", "--output=cat", "--unit=pgstead_*_patroni.service").stdout
    return log.count("switchover: demoting myself")


def outdate_patroni(host: Host) -> None:
    """Its packages are those of an earlier Python, as after an upgrade of the system."""
    libraries = "/var/lib/pgstead/*/postgres-*/opt/patroni/newest/lib"
    host.run("sh", "-c", f"cd {libraries} && rm -rf python3.10 && mv python3.11 python3.10")


@pytest.mark.exhaustive
def test_maintenance_hands_over_reboots_and_repairs_what_cannot_start(
    lab: Lab, stack: Stack
) -> None:
    leader, host = leader_and_host(lab, stack)
    boot, before = host.boot_id, switchovers(host)
    with writing(stack.dsn()) as ledger:
        planned = stack.json("maintenance", str(stack.file), host.name, "--yes", "--drain", "0")
        assert planned["leads"] == [leader]
        assert planned["server_sessions"] >= 1, "the ledger's"
        assert planned["balancer_sessions"] >= len(planned["virtual_ips"])
        outdate_patroni(host)
        stack.run("maintenance", str(stack.file), host.name, "--reboot", "--yes")
        ledger.goes_on(180, rows=10)
    assert host.boot_id != boot
    assert switchovers(host) == before + 1
    assert stack.leader() != leader
    assert stack.status(code=0)["whole"]


@pytest.mark.exhaustive
def test_up_repairs_programs_that_cannot_run_on_all_hosts(lab: Lab, stack: Stack) -> None:
    """One Patroni has restarted already, and fails for ever."""
    hosts, leading = hosts_of(lab, stack), leader_and_host(lab, stack)[1]
    crashing = next(host for host in reversed(hosts) if host != leading)
    for host in hosts:
        outdate_patroni(host)
    leading.run("sed", "--in-place", "s/libevent-2/libevent-0/", "/usr/sbin/pgbouncer")
    with writing(stack.dsn()) as ledger:
        crashing.run("systemctl", "restart", "pgstead_*_patroni.service")
        planned = stack.run("plan").stdout
        assert planned.count("patroni: cannot run: Python 3.11: No module named 'patroni'") == 3
        assert re.search("package pgbouncer: cannot run: .*libevent-0", planned)
        stack.up()
        ledger.goes_on(180, rows=10)
    assert stack.plan() == {}
    assert leading.run("/usr/sbin/pgbouncer", "--version").stdout.startswith("PgBouncer")
    stack.becomes_whole(180)


@pytest.mark.exhaustive
def test_a_host_in_maintenance_is_left_alone_until_its_end(lab: Lab, stack: Stack) -> None:
    leader, host = leader_and_host(lab, stack)
    file, name, before = str(stack.file), host.name, switchovers(host)
    mine = [f"{kind}-{leader[-1]}" for kind in ("etcd", "postgres", "load-balancer")]
    with writing(stack.dsn()) as ledger, opened(stack) as library:
        assert set(library.begin_maintenance(name, drain=1)) == set(mine)
        stack.run("maintenance", file, name, "--yes", "--drain", "1")
        assert switchovers(host) == before + 1, "beginning it again changes nothing"
        successor = stack.leader()
        host.power_off()
        ledger.goes_on(180, rows=10)
        assert states(stack, mine) == ["in maintenance"] * 3
        assert f"host {name} is in maintenance" in "\n".join(stack.status()["problems"])
        other = next(each.name for each in hosts_of(lab, stack) if each != host)
        assert f"{name} is in maintenance" in stack.run("maintenance", file, other, code=1).stderr
        host.power_on()
        host.wait_until_up()
        assert "in maintenance" in stack.run("up", file, "--yes", code=1).stderr
        assert "in maintenance" in stack.run("start", file, leader, code=1).stderr
        assert states(stack, mine) == ["in maintenance"] * 3
        assert set(library.end_maintenance(name)) == set(mine)
        ledger.goes_on(180, rows=10)
    assert stack.leader() == successor != leader
    assert stack.status(code=0)["whole"]


def holder_of(lab: Lab, stack: Stack) -> Host:
    (holder,) = stack.status()["virtual_ips"][0]["holders"]
    return host_of(lab, stack, holder)


def traces_of_a_drain(lab: Lab, stack: Stack) -> str:
    shown = "nft list tables; ip route show table local; systemctl list-timers; ls /run"
    changed = "cd /proc/sys/net/ipv4/conf/eth0; grep -v ^0 arp_ignore arp_announce accept_local"
    script = f"({shown}) | grep -E 'pgstead.drain|metric 4096'; {changed}"
    return "".join(host.run("sh", "-c", script, code=None).stdout for host in hosts_of(lab, stack))


@pytest.fixture
def transaction_mode(stack: Stack) -> Iterator[None]:
    require(stack, load_balancer={"pooler": {"mode": "transaction"}})
    yield
    require(stack, load_balancer={"pooler": {"mode": None}})


@pytest.mark.exhaustive
@pytest.mark.usefixtures("transaction_mode")
def test_pools_that_renew_their_connections_get_no_error(lab: Lab, stack: Stack) -> None:
    """First the host has the leader and the virtual IP, then a standby and the virtual IP."""
    file, pooled, kinds = str(stack.file), stack.dsn("--pooled"), ("pool", "newcomer")
    host = holder_of(lab, stack)
    member = f"postgres-{hosts_of(lab, stack).index(host) + 1}"
    if stack.leader() != member:
        stack.run("switchover", "--yes", "--to", member)
    everyone = ",".join(one.address for one in (host, *hosts_of(lab, stack)))
    with (
        strict_clients(pooled=pooled, kinds=kinds, prepared=False, renew=2) as clients,
        renewing(make_conninfo(pooled, host=everyone)) as by_list,
        renewing(stack.dsn("--read-only")) as reads,
    ):
        said = stack.run("maintenance", file, host.name, "--yes", "--drain", "600").stderr
        assert "its stop ends" not in said
        stack.run("maintenance", file, host.name, "--end")
        host = holder_of(lab, stack)
        if leader_and_host(lab, stack)[1] == host:
            stack.run("switchover", "--yes", "--drain", "600")
        with renewing(stack.dsn()) as unpooled:
            stack.run("maintenance", file, host.name, "--reboot", "--yes", "--drain", "600")
    assert (clients.pooled_errors, by_list, reads, unpooled) == ([], [], [], [])
    assert not traces_of_a_drain(lab, stack)


@pytest.mark.exhaustive
@pytest.mark.usefixtures("transaction_mode")
def test_up_drains_a_load_balancer_that_it_restarts_moves_or_removes(
    lab: Lab, stack: Stack
) -> None:
    """Its host has the virtual IP, and at the removal the leader moves as well."""
    pooled, kinds = stack.dsn("--pooled"), ("pool", "newcomer")
    entries = yaml.safe_load(stack.file.read_text())["platform"]["hosts"]
    with strict_clients(pooled=pooled, kinds=kinds, prepared=False, renew=2) as clients:
        host = holder_of(lab, stack)
        host.run("sh", "-c", "echo Nice=1 | tee -a /etc/systemd/system/pgstead_*_haproxy.service")
        assert "get 5 s to move" in " ".join(stack.run("plan").stdout.split())
        assert "restart" in stack.run("up", "--yes", "--drain", "600").stderr
        assert holder_of(lab, stack) != host
        spare = {"address": lab.hosts[SPARE].address, "runs": ["load_balancer"]}
        restarting = {"parameters": {"max_files_per_process": 900}}
        for added, postgres in (({SPARE: spare}, {}), ({}, restarting)):
            host = holder_of(lab, stack)
            smaller = {"address": host.address, "runs": ["etcd", "postgres"]}
            hosts = {host.name: smaller if host.name in entries else None, **added}
            edit(stack, platform={"hosts": hosts}, postgres=postgres)
            stack.run("up", "--yes", "--drain", "600")
            assert holder_of(lab, stack) != host
    assert clients.pooled_errors == []
    assert not traces_of_a_drain(lab, stack)
    require(stack, platform={"hosts": {SPARE: None, **entries}})


@pytest.mark.exhaustive
def test_the_drain_of_a_killed_command_ends_by_itself(lab: Lab, stack: Stack) -> None:
    host, file = holder_of(lab, stack), str(stack.file)
    if leader_and_host(lab, stack)[1] == host:
        stack.run("switchover", "--yes")
    own = make_conninfo(stack.dsn(), host=host.address)
    with psycopg.connect(stack.dsn(), autocommit=True) as kept:
        with stack.start("maintenance", file, host.name, "--yes", "--drain", "20") as command:
            assert command.stderr
            next(line for line in command.stderr if "1 session still open" in line)
            command.send_signal(signal.SIGKILL)
        kept.execute("SELECT 1")
        assert holder_of(lab, stack) != host
        with pytest.raises(psycopg.OperationalError, match="refused"):
            psycopg.connect(own)
    eventually(lambda: not traces_of_a_drain(lab, stack), 200)
    psycopg.connect(own).close()
    stack.run("maintenance", file, host.name, "--end")
    assert stack.status(code=0)["whole"]
