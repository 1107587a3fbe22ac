"""A cluster's software and cloud-init in containers: libvirt's LXC driver, systemd in each.

The machines are made from the image that `pgstead image build` makes, and set up by the same
first boot as virtual machines; what they share is this machine's kernel.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

import pytest
import yaml

pytest.importorskip("libvirt")

import libvirt

from pgstead.clusters.groups import api, group
from pgstead.drills.cluster import DrilledCluster, look
from pgstead.drills.faults import ALL
from pgstead.operations.status import sentinel_events
from pgstead.platforms.guests.running_machine import RESULT
from pgstead.reach.ssh import options
from pgstead.waiting import wait
from support import containers, killer
from support.backups import execute
from support.colleagues import a_colleague_needs_only_the_passphrase, colleague, passphrase_of
from support.ledger import Ledger, writing
from support.libvirt import Libvirtd, libvirtd
from support.members import eventually, members, serials, session_of
from support.stack import Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(containers.why_not() is not None, reason=str(containers.why_not())),
    pytest.mark.timeout(3000),  # the image may have to be built first
]

REJOINED = 300
"""Seconds until a machine that was cut off follows the new leader, or is rebuilt."""

BEFORE_PATRONI = """
[Unit]
Before=patroni.service
[Service]
Type=oneshot
ExecStart=sleep 30
[Install]
WantedBy=multi-user.target
"""


@pytest.fixture(scope="module")
def root() -> Path:
    """Made first: beside the daemon there is no network to fetch packages from."""
    return containers.unpacked()


@pytest.fixture(scope="module")
def daemon(root: Path) -> Iterator[Libvirtd]:
    with (
        libvirtd() as made,
        made.network(),
    ):
        yield made


@pytest.fixture(scope="module")
def image(daemon: Libvirtd, root: Path) -> str:
    return containers.offered(daemon, root)


@pytest.fixture
def stack(daemon: Libvirtd, image: str, own_folder: Path) -> Iterator[Stack]:
    with stack_in(own_folder, "t-lxc", deadline=900) as made:
        write(made, daemon, image, etcd=1, postgres=2)
        made.up()
        yield made
    assert_nothing_left(daemon)


def write(stack: Stack, daemon: Libvirtd, image: str, *, etcd: int, postgres: int) -> None:
    cluster: dict[str, Any] = {
        "postgres": {
            "members": postgres,
            "parameters": {"shared_buffers": "32MB"},
            "machine": containers.SIZE,
            "agent": {"failover": False},  # or they would be faster than the sentinel
        },
        "etcd": {"members": etcd, "machine": containers.SIZE},
        "load_balancer": {"members": 1, "machine": containers.SIZE},
        "machines": {"install_dependencies": False},
    }
    stack.write(cluster, platform=containers.platform(daemon, image))


def assert_nothing_left(daemon: Libvirtd) -> None:
    connection = libvirt.open(daemon.containers)
    assert connection.listAllDomains() == []
    assert connection.listAllNetworks() == []
    assert [pool.name() for pool in connection.listAllStoragePools()] == [containers.POOL]
    assert list((daemon.images / "pool").iterdir()) == []
    connection.close()


def edit(stack: Stack, change: Callable[[dict[str, Any]], None]) -> None:
    document = yaml.safe_load(stack.file.read_text())
    change(document)
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))


def inside(stack: Stack, machine: str, *words: str) -> str:
    """What a command in a machine says."""
    with session_of(stack) as session:
        done = session.platform.reach(machine).run(words)
    return done.stdout.strip()


@contextmanager
def under_a_writer(stack: Stack) -> Iterator[Ledger]:
    """No acknowledged row is lost, the stack is whole in the end, and nothing is left to do."""
    with writing(stack.dsn()) as ledger:
        yield ledger
        stack.becomes_whole(REJOINED)
    assert stack.plan() == {}


def slowly(true: Callable[[], bool], what: str, seen: Callable[[], str] = str) -> None:
    """Wait for a condition that is expensive to check; `seen` is what to tell if it fails."""
    wait(true, deadline=REJOINED, what=what, interval=(0.5, 2), error=seen)


@pytest.mark.guards_module("kvm-etcd-server", "kvm-patroni-server", "kvm-postgres-load-balancer")
def test_a_cluster_of_containers_boots_and_changes(stack: Stack, daemon: Libvirtd) -> None:
    first_boots_end_well_and_leave_no_secret_behind(stack, daemon)
    parameters_change_by_reload_and_by_restart(stack)


@pytest.mark.exhaustive
def test_a_cluster_of_containers_is_shared_and_adopted(stack: Stack) -> None:
    a_colleague_needs_only_the_passphrase(stack)
    a_lost_state_is_rebuilt_from_what_the_domains_say(stack)


@pytest.mark.guards_module("kvm-postgres-server")
def test_a_standalone_server_takes_a_write_over_verified_tls(
    daemon: Libvirtd, image: str, own_folder: Path
) -> None:
    server = {
        "source": "postgres-server",
        "name": "single",
        "ca": "own",
        "key_length": None,
        "postgres_user": "owner",
        "postgres_database": "shop",
        "install_dependencies": False,
        **containers.SIZE,
    }
    with stack_in(own_folder, "t-lxc", deadline=900) as stack:
        stack.write(
            platform=containers.platform(daemon, image),
            certificate_authorities={"own": {}},
            modules={"single": server},
        )
        stack.up()
        dsn = stack.dsn()
        assert "sslmode=verify-full" in dsn
        write_login = "CREATE TABLE logins AS SELECT user || '@' || current_database()"
        assert execute(dsn, write_login, "TABLE logins") == ["owner@shop"]
        ssh_keys_are_renewed_through_an_interruption(stack)
        assert stack.plan() == {}
    assert_nothing_left(daemon)


def ssh_keys_are_renewed_through_an_interruption(stack: Stack) -> None:
    """A colleague whose state has only the former keys gets in at each stage."""
    second = colleague(stack, "second", passphrase=passphrase_of(stack))
    assert second.plan() == {}
    with session_of(stack) as session:
        target = session.platform.reach("single").transport.target
    taken = replace(target, folder=stack.folder / "taken")
    shutil.copytree(target.folder, taken.folder)
    ssh = ["ssh", "-oControlPath=none", "-oStrictHostKeyChecking=no", *options(taken), "single"]
    with subprocess.Popen([*ssh, "echo; cat"], stdin=PIPE, stdout=PIPE, stderr=DEVNULL) as opened:
        assert opened.stdout.readline()
        edit(stack, lambda document: document.update(passwords={"ssh-keys": {"generation": 2}}))
        killed = partial(killer.at_call, "pgstead.platforms.guests.ssh._await_login")
        said = stack.run("up", "--yes", code=-signal.SIGKILL, program=killed).stderr
        assert "replace pgstead's key and the host key on single" in said
        assert opened.poll() is None
        second.file.write_text(stack.file.read_text())
        third = replace(second, folder=stack.folder / "third")
        shutil.copytree(second.folder, third.folder)
        close_connections(second)
        assert set(second.plan()) == {f"ssh-keys.{stack.name}"}
        close_connections(stack)
        stack.up()
        assert opened.wait(60) == 255
    refused = subprocess.run([*ssh, "true"], capture_output=True, text=True, check=False)
    assert "Permission denied" in refused.stderr
    assert third.plan() == {}
    close_connections(stack)


def close_connections(stack: Stack) -> None:
    """One that is kept open needs no key."""
    with session_of(stack) as session:
        session.platform.reach("single").close()


@pytest.mark.exhaustive
def test_a_cluster_of_containers_grows_and_fails_over(stack: Stack, daemon: Libvirtd) -> None:
    stack.becomes_whole(REJOINED)
    members_join_etcd_and_patroni(stack)
    certificates_are_renewed_without_a_restart(stack)
    an_etcd_member_is_recreated_around_a_volume_that_the_file_names(stack, daemon)
    a_process_that_outlives_its_server_is_ended(stack)
    a_machine_is_shut_down_cleanly_and_started(stack)
    the_leaders_machine_is_cut_off_and_taken_back(stack, daemon)
    drills_break_machines_from_the_inside(stack, daemon)
    a_sentinel_powers_off_a_frozen_leader_and_starts_it_again(stack, daemon)
    the_agents_send_alerts_and_a_sentinel_repeats_none(stack, daemon)


@pytest.mark.exhaustive
def test_a_team_shares_the_state_also_while_the_machines_are_off(stack: Stack) -> None:
    assert inside(stack, "postgres-1", "pgstead-host", "psql", "-XAtc", "select 1") == "1"
    assert "postgres-2" in inside(stack, "postgres-1", "pgstead-host", "patronictl", "list")
    assert "root" in inside(stack, "etcd-1", "pgstead-host", "etcdctl", "user", "list").split()
    assert "leader" in inside(stack, "postgres-2", "pgstead-host")
    passphrase = passphrase_of(stack)
    second = colleague(stack, "second", passphrase=passphrase)
    edit(second, lambda document: document["cluster"]["postgres"].update(roles={"reports": {}}))
    stack.file.write_text(second.file.read_text())
    running = [one.start("up", "--yes") for one in (stack, second)]
    said = [one.communicate(timeout=stack.deadline)[1] for one in running]
    assert sorted(one.returncode for one in running) == [0, 1], said
    assert sum("another command is changing the stack" in one for one in said) == 1
    assert stack.plan() == second.plan() == {}

    second.run("stop", "--yes")
    assert "too few of the machines" in stack.run("up", "--yes", code=1).stderr
    third = colleague(stack, "third", passphrase=passphrase)
    assert "`pgstead start` switches machines on" in third.run("status", code=1).stderr
    third.run("start")
    stack.run("stop", "--yes")
    stack.up()  # it has the latest version
    stack.becomes_whole(REJOINED)
    assert second.plan() == {}


@pytest.mark.exhaustive
def test_a_service_whose_start_is_queued_is_left_to_systemd(stack: Stack, daemon: Libvirtd) -> None:
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    install = 'echo "$0" >/etc/systemd/system/slow.service && systemctl enable slow'
    inside(stack, standby, "sh", "-c", install, BEFORE_PATRONI)
    with domain(daemon, standby) as found:
        found.destroy()
    booted = int(time.time()) + 1
    stack.up()
    log = inside(stack, standby, "journalctl", "_PID=1", f"--since=@{booted}")
    assert log.index("Finished slow.service") < log.index("Started patroni.service")
    assert log.count("Started patroni.service") == 1
    assert "Reloading." not in log, "a repair enables the unit first, which reloads systemd"


def first_boots_end_well_and_leave_no_secret_behind(stack: Stack, daemon: Libvirtd) -> None:
    stack.becomes_whole(REJOINED)
    assert stack.plan() == {}
    assert not list((daemon.images / "pool").glob("*seed*"))
    for machine in ("etcd-1", "postgres-1", "postgres-2", "load-balancer-1"):
        told = json.loads(inside(stack, machine, "cat", RESULT))["v1"]
        assert (told["datasource"].split()[0], told["errors"]) == ("DataSourceNoCloud", [])
        assert inside(stack, machine, "systemctl", "--failed", "--no-legend") == ""
        assert inside(stack, machine, "ls", "/var/lib/cloud/seed/nocloud") == ""
    data = next((daemon.images / "pool").glob("postgres-1-data-*"))
    assert inside(stack, "postgres-1", "ls", "/var/lib/postgresql") == "data"
    assert [each.name for each in data.iterdir()] == ["data"]


def parameters_change_by_reload_and_by_restart(stack: Stack) -> None:
    def change(document: dict[str, Any]) -> None:
        document["cluster"]["postgres"]["parameters"] |= {
            "work_mem": "5MB",
            "max_connections": 60,
        }

    leader, found = stack.leader(), members(stack)
    timeline = found.api(leader).status().timeline
    with under_a_writer(stack) as ledger:
        edit(stack, change)
        stack.up()
        ledger.goes_on(180, rows=10)
    for name in ("postgres-1", "postgres-2"):
        assert (found.setting(name, "work_mem"), found.setting(name, "max_connections")) == (
            "5MB",
            "60",
        )
    # A lowered max_connections restarts the primary in place: there is no failover.
    assert (stack.leader(), found.api(leader).status().timeline) == (leader, timeline)


def a_lost_state_is_rebuilt_from_what_the_domains_say(stack: Stack) -> None:
    folder = stack.folder / ".pgstead"
    export, passphrase = stack.folder / "export", stack.folder / "passphrase"
    passphrase.write_text("correct horse battery")
    secret = ("--passphrase-file", str(passphrase))
    stack.run("state", "export", str(stack.file), "--output", str(export), *secret)
    with under_a_writer(stack) as ledger:
        lost = {file: file.rename(f"{file}.lost") for file in folder.glob(f"{stack.name}.db*")}
        try:
            stack.run("adopt", str(stack.file), "--export", str(export), *secret, "--yes")
            assert stack.plan() == {}
        except BaseException:
            for file, aside in lost.items():
                aside.rename(file)
            raise
    assert ledger.errors == []


def members_join_etcd_and_patroni(stack: Stack) -> None:
    def change(document: dict[str, Any]) -> None:
        document["cluster"]["postgres"]["members"] = 3
        document["cluster"]["etcd"]["members"] = 3

    with under_a_writer(stack):
        edit(stack, change)
        stack.up()
    roles = ["leader", "quorum standby", "quorum standby"]
    slowly(lambda: sorted(stack.roles().values()) == roles, "the new standby to join the quorum")
    found = members(stack)
    assert len(found.etcd.members()) == 3
    assert len(found.up("primary")) == 1
    new = found.groups.machines["etcd-3"].address
    assert new in inside(stack, "postgres-1", "cat", "/etc/patroni/patroni.yml")
    assert "postgres-3" in inside(stack, "load-balancer-1", "cat", "/etc/haproxy/haproxy.cfg")


def certificates_are_renewed_without_a_restart(stack: Stack) -> None:
    before, old = members(stack).started(), serials(stack)
    document = yaml.safe_load(stack.run("expand", str(stack.file)).stdout)
    for module in document["modules"].values():
        module["certificate_validity_period"] = 4000
    with under_a_writer(stack) as ledger:
        stack.file.write_text(yaml.safe_dump(document, sort_keys=False))
        assert {change["effect"] for change in stack.plan().values()} == {"reload"}
        stack.up()
        # HAProxy's new worker takes over a moment after it was told to.
        slowly(lambda: all(new != old[at] for at, new in serials(stack).items()), "certificates")
    assert members(stack).started() == before
    assert ledger.errors == []


def an_etcd_member_is_recreated_around_a_volume_that_the_file_names(
    stack: Stack, daemon: Libvirtd
) -> None:
    (data,) = (daemon.images / "pool").glob("etcd-2-data-*")

    def name_it(document: dict[str, Any]) -> None:
        document["modules"]["etcd-2"] |= {"data_volume_id": str(data), "data_size": None}

    expanded = stack.run("expand", str(stack.file)).stdout
    stack.file.write_text(expanded)
    before = {one.id for one in members(stack).etcd.members()}
    with under_a_writer(stack) as ledger:
        edit(stack, name_it)
        stack.up()
        with domain(daemon, "etcd-2") as found:
            found.destroy()
            found.undefine()
        stack.up()
        stack.file.write_text(expanded)  # it is the stack's own again
        stack.up()
    assert {one.id for one in members(stack).etcd.members()} == before
    assert ledger.errors == []


KILLED_BUT_FOR_ONE = """
read -r server </var/lib/postgresql/data/postmaster.pid
read -r children </proc/$server/task/$server/children
set -- $children
kill -STOP $1 && kill -KILL $server && echo $1
"""
"""Kills a server while one of its processes stands still, and would outlive it for ever."""


def a_process_that_outlives_its_server_is_ended(stack: Stack) -> None:
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    with under_a_writer(stack):
        outlived = inside(stack, standby, "sh", "-c", KILLED_BUT_FOR_ONE)
        ended = f"ended PostgreSQL's process {outlived}: its server is gone"
        told = ("journalctl", "--unit", "agent", "--output", "cat")
        slowly(lambda: ended in inside(stack, standby, *told), "the orphan to be ended")


def a_machine_is_shut_down_cleanly_and_started(stack: Stack) -> None:
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    with under_a_writer(stack):
        stack.run("stop", str(stack.file), standby, "--yes")
        assert stack.plan()[f"machine.{standby}"]["action"] == "update"
        stack.run("start", str(stack.file), standby)
    log = inside(stack, standby, "journalctl", "--unit=patroni", "--grep=system is shut down")
    assert "database system is shut down" in log


def the_leaders_machine_is_cut_off_and_taken_back(stack: Stack, daemon: Libvirtd) -> None:
    leader = stack.leader()
    with under_a_writer(stack) as ledger:
        with domain(daemon, leader) as found:
            found.destroy()
        ledger.goes_on(180, rows=10)
        assert stack.plan()[f"machine.{leader}"]["action"] == "update"
        stack.up()
    assert stack.leader() != leader


def drills_break_machines_from_the_inside(stack: Stack, daemon: Libvirtd) -> None:
    with under_a_writer(stack), session_of(stack) as session:
        stack.becomes_whole(REJOINED)
        cluster = look(session.platform, group(session.machines), session.journal.damage_file)
        assert "shares its host's clock" in (ALL["clock-ahead"].refused(cluster) or "")
        leader, follower = (
            api(cluster.scope.members[n]) for n in (cluster.leader, cluster.standbys[0])
        )
        cut = ALL["cut-etcd"].strike(cluster)
        seen = leader.status().dcs_last_seen
        eventually(lambda: follower.status().dcs_last_seen > seen + 3, 120)
        assert leader.status().dcs_last_seen <= seen + 2
        cut.restore()
        assert inside(stack, cluster.leader, "nft", "list", "tables") == ""

        frozen = ALL["leader-frozen"].strike(cluster)
        assert state(daemon, cluster.leader) == libvirt.VIR_DOMAIN_PAUSED
        frozen.restore()
        assert state(daemon, cluster.leader) == libvirt.VIR_DOMAIN_RUNNING

        before = servers(cluster)
        assert f"on {cluster.leader}" in ALL["postgres-killed"].strike(cluster).what
        # Another one is there before all is looked at: what Patroni says may be a second old.
        slowly(lambda: bool(now := servers(cluster)) and not before & now, "a new postmaster")


def a_sentinel_powers_off_a_frozen_leader_and_starts_it_again(
    stack: Stack, daemon: Libvirtd
) -> None:
    stack.becomes_whole(REJOINED)
    leader = stack.leader()
    process = stack.start("sentinel", str(stack.file))
    try:
        slowly(lambda: f"{leader} leads" in happened(stack), "the sentinel")
        with under_a_writer(stack) as ledger:
            ledger.goes_on(180, rows=10)
            with domain(daemon, leader) as found:
                found.suspend()
            slowly(
                lambda: f"{leader} is running again" in happened(stack),
                "the restart",
                lambda: "; ".join(happened(stack)),
            )
            ledger.goes_on(180, rows=10)
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)
    told = happened(stack)
    assert [
        one for one in told if one in (f"{leader} is off", f"{leader} lost the leader's key")
    ] == [
        f"{leader} is off",
        f"{leader} lost the leader's key",
    ], told
    assert stack.leader() != leader


def the_agents_send_alerts_and_a_sentinel_repeats_none(stack: Stack, daemon: Libvirtd) -> None:
    stack.becomes_whole(REJOINED)
    balancer = "load-balancer-1"
    edit(stack, lambda document: document.update(alerts={"command": "id -un"}))
    stack.up()
    said = stack.run("alerts", "test", str(stack.file)).stdout
    assert said.endswith("; it answered: postgres\n")
    process = stack.start("sentinel", str(stack.file))
    try:
        with domain(daemon, balancer) as found:
            found.destroy()
        wait(
            lambda: "the last alert was sent on " in stack.status()["alerts"],
            deadline=300,
            what="an alert",
            interval=(15, 15),
        )
    finally:
        process.send_signal(signal.SIGINT)
        _, log = process.communicate(timeout=120)
    assert "the agents send the alerts" in log
    assert "sent: " not in log
    logs = (stack.run("logs", str(stack.file), one, "agent").stdout for one in stack.roles())
    assert "".join(logs).count(f"sent: {stack.name}: {balancer}: does not answer") == 1
    stack.run("start", str(stack.file))
    edit(stack, lambda document: document.pop("alerts"))
    stack.up()


def happened(stack: Stack) -> list[str]:
    """What the sentinel saw, decided and did."""
    with session_of(stack) as session:
        return [one.text for one in sentinel_events.events(session, 1000)]


def servers(cluster: DrilledCluster) -> set[str]:
    """PostgreSQL's processes on the leader."""
    found = cluster.platform.breaking().processes(cluster.leader)
    return {one.identity for one in found if one.name == "postgres"}


def state(daemon: Libvirtd, machine: str) -> int:
    with domain(daemon, machine) as found:
        return int(found.state()[0])


@contextmanager
def domain(daemon: Libvirtd, machine: str) -> Iterator[Any]:
    """A machine as libvirt has it."""
    with closing(libvirt.open(daemon.containers)) as connection:
        yield connection.lookupByName(machine)
