"""Two clusters and a staging copy on the same three hosts, with a directory for their backups."""

from __future__ import annotations

import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from pgstead.waiting import wait
from support import debian
from support.apt_repository import UNSTABLE, repository
from support.backups import backed_up, execute, now
from support.hosts.fixtures import hosts
from support.hosts.installed import OLDER
from support.hosts.lab import GATEWAY, NETWORK, THREE, Host, Lab
from support.hosts.stacks import VIRTUAL_IP, editing, leader_and_host, own_sockets, platform
from support.hosts.systems import Options
from support.ledger import writing
from support.members import session_of
from support.released_backups import released_command
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in
from support.staging import staging_copy

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(5400)]

NAMES = ("shop", "crm")
REPOSITORY = "/mnt/backups"
OTHER_IP = str(NETWORK[101])


@dataclass
class Pair:
    """`shop` came first, and has the usual ports."""

    lab: Lab
    shop: Stack
    crm: Stack

    def write(self, stack: Stack, virtual_ip: str, memory: str = "512MB", **own: Any) -> None:
        cluster = {
            "postgres": {"tuning": {"memory": memory}},
            "load_balancer": {"virtual_ip": virtual_ip, "pooler": {}, "metrics": {}},
            "timings": {"ttl": 55, **FEW_CHECKS, **LONG_STALL},
        }
        backup = {"repository": {"folder": REPOSITORY}, "verify": False}
        stack.write(cluster, platform=platform(self.lab, *THREE) | own, backup=backup)

    def lead_from_one_host(self) -> Host:
        leader, host = leader_and_host(self.lab, self.shop)
        if self.crm.leader() != leader:
            self.crm.run("switchover", "--to", leader, "--yes")
        return host

    def become_whole(self) -> None:
        self.shop.becomes_whole(300)
        self.crm.becomes_whole(300)


@contextmanager
def shared_hosts(folder: Path) -> Iterator[Pair]:
    """Both files are of one user, who has both states."""
    with ExitStack() as opened:
        options = Options(shared_directory=True)
        systems = dict.fromkeys(THREE, "bookworm")
        lab = opened.enter_context(hosts(systems, options, with_packages=systems))
        opened.enter_context(lab.inside())
        lab.hosts["db1"].run("chown", "postgres:", REPOSITORY)
        environment = own_sockets(lab) | {"HOME": str(folder)}
        stacks = []
        for name in NAMES:
            (folder / name).mkdir()
            making = stack_in(folder / name, name, environment=environment, deadline=1800)
            stacks.append(opened.enter_context(making))
        yield Pair(lab, *stacks)


def test_two_clusters_and_a_staging_copy(tmp_path: Path) -> None:
    with shared_hosts(tmp_path) as pair:
        pair.write(pair.shop, VIRTUAL_IP)
        pair.shop.up()
        the_second_is_told_how_it_fits(pair)
        both_are_patched_with_one_switchover_each(pair)
        backed_up(pair.shop)
        with staging_copy(pair.shop, "db3") as copy:
            assert (pair.shop.plan(), pair.crm.plan()) == ({}, {})
            a_host_that_leads_both_is_rebooted(pair, copy)
            a_host_that_leads_both_dies(pair, copy)
            a_sentinel_spares_a_shared_host(pair)
            one_is_drilled_restored_and_destroyed(pair)
            copy.becomes_whole(120)


def test_another_major_version_beside_a_stack_of_an_earlier_release(own_folder: Path) -> None:
    old = released_command(own_folder, "85d1c211")
    if old is None:
        pytest.skip("this needs the project's history")
    single = {"etcd": {"members": 1}, "postgres": {"members": 1}, "timings": FEW_CHECKS}
    with (
        hosts({"db1": "trixie"}, with_packages=["db1"]) as lab,
        repository(own_folder / "mirror") as mirror,
    ):
        mirror.add(debian.archives("sid", UNSTABLE, Path(lab.images["db1"])))
        mirror.publish("trixie-pgdg")
        direct = f'Acquire::http::Proxy::{GATEWAY} "DIRECT";'
        lab.hosts["db1"].run("tee", "/etc/apt/apt.conf.d/90direct", given=direct)
        lab.hosts["db1"].run("rm", OLDER)
        with lab.inside(), mirror.served(GATEWAY) as url:
            shop, crm = (
                Stack(own_folder / name, name, (), own_sockets(lab), 900) for name in NAMES
            )
            for stack in (shop, crm):
                (stack.folder / "home").mkdir(parents=True)
            shop.write(single, platform=platform(lab, "db1"))
            shop.run("up", "--yes", command=old)
            own = {"port_offset": 10, "postgresql_mirror": {"url": url, "key": mirror.key}}
            newer = {"members": 1, "version": 18, "package_source": "postgresql"}
            crm.write({**single, "postgres": newer}, platform=platform(lab, "db1") | own)
            planned = " ".join(crm.run("plan", code=None).stderr.split())
            assert f"which {shop.name} on the same host will get too" in planned
            with writing(shop.dsn()) as ledger:
                crm.up()
                ledger.goes_on()
            assert ledger.errors == []
            shop.run("status", "--wait", "60", command=old)
            shop.up()
            majors = [execute(stack.dsn(), "SHOW server_version")[0][:2] for stack in (shop, crm)]
            assert majors == ["17", "18"]
            assert crm.plan() == {}


def the_second_is_told_how_it_fits(pair: Pair) -> None:
    shop, crm, host = pair.shop, pair.crm, pair.lab.hosts["db1"]

    def planned(code: int | None) -> str:
        done = crm.run("plan", code=code)
        return " ".join((done.stdout + done.stderr).split())

    pair.write(crm, OTHER_IP)
    refusal = planned(1)
    assert f"4445, 5432 of host db1 is used by the stack {shop.name}" in refusal
    assert set(re.findall(r"`port_offset: (\d+)`", refusal)) == {"10"}

    pair.write(crm, VIRTUAL_IP, port_offset=10)
    assert f"the virtual IP {VIRTUAL_IP} belongs to the stack {shop.name}" in planned(1)
    pair.write(crm, str(NETWORK[1]), port_offset=10)
    assert f"the virtual IP {NETWORK[1]} is in use by" in planned(1)

    memory = int(host.run("awk", "/MemTotal/ { print $2 }", "/proc/meminfo").stdout) >> 10
    pair.write(crm, OTHER_IP, f"{memory}MB", port_offset=10)
    assert f"{shop.name} 512 MB" in planned(0).partition("shares of the memory exceed")[2]

    pair.write(crm, OTHER_IP, port_offset=10)
    with writing(shop.dsn()) as ledger:
        crm.up()
        backed_up(crm)
    assert ledger.errors == []
    assert (shop.plan(), crm.plan()) == ({}, {})
    for stack, port in ((shop, "5432"), (crm, "5442")):
        assert execute(stack.dsn("--pooled"), "SHOW port") == [port]
        assert execute(stack.dsn(), "SHOW shared_buffers") == ["128MB"]
    assert re.findall(r"(?m)^pg_up{.*} (.*)", crm.run("metrics").stdout) == ["1"] * 3

    state = crm.folder / ".pgstead"
    kept = state.rename(crm.folder / "lost")
    assert "the virtual IP" not in planned(None), "it is its own, though the state is lost"
    pair.write(crm, OTHER_IP, port_offset=20)
    assert "the stack has 10" in crm.run("adopt", "--yes", code=2).stderr
    pair.write(crm, OTHER_IP, port_offset=10)
    shutil.rmtree(state, ignore_errors=True)
    kept.rename(state)

    with editing(crm) as document:
        document["platform"]["port_offset"] = 0
    assert "the stack has 10, and its ports cannot change" in planned(2)
    assert "its ports cannot change" in crm.run("destroy", "--yes", code=2).stderr
    pair.write(crm, OTHER_IP, port_offset=10)
    seen = shop.status(str(crm.file), "--wait", "120", code=0)["stacks"]
    assert len(seen) == 2


def timeline(stack: Stack) -> int:
    asked = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"
    return int(execute(stack.dsn("--admin"), asked)[0], 16)


def both_are_patched_with_one_switchover_each(pair: Pair) -> None:
    shop, crm, every = pair.shop, pair.crm, list(pair.lab.hosts.values())
    shop.run("switchover", "--to", "postgres-1", "--yes", code=None)
    crm.run("switchover", "--to", "postgres-2", "--yes", code=None)
    assert (shop.leader(), crm.leader()) == ("postgres-1", "postgres-2")
    for host in every:
        host.run("rm", "--force", OLDER)
    words = ("upgrade", "--packages", "--yes", "--drain", "2")
    for more in ((), ("--reboot",)):
        assert f"the stack {crm.name} runs on" in shop.run(*words, *more, code=1).stderr

    boots = {host.boot_id for host in every}
    before = [(timeline(stack), execute(stack.dsn(), "SELECT version()")) for stack in (shop, crm)]
    words += ("--reboot", "--with", str(crm.file))
    with writing(shop.dsn()) as first, writing(crm.dsn()) as second:
        a_failure_of_apt_stays_on_one_host(pair, words)
        killed_at(shop, words, "wait for db1 to boot")
        wait(lambda: every[0].boot_id not in boots, deadline=300, what="db1")
        every[0].wait_until_up()
        assert shop.json(*words)["rebooted"] == ["db1", "db2"]
        first.goes_on(60)
        second.goes_on(60)
    assert not boots & {host.boot_id for host in every}
    for stack, (line, version) in zip((shop, crm), before, strict=True):
        assert timeline(stack) == line + 1
        assert execute(stack.dsn(), "SELECT version()") != version
    assert shop.json(*words)["rebooted"] == []
    pair.become_whole()


def a_failure_of_apt_stays_on_one_host(pair: Pair, words: tuple[str, ...]) -> None:
    host, hook = pair.lab.hosts["db3"], "/etc/apt/apt.conf.d/99failing"
    host.run("tee", hook, given='DPkg::Pre-Invoke { "false"; };')
    assert "repair apt on db3" in pair.shop.run(*words, code=1).stderr
    assert (pair.shop.leader(), pair.crm.leader()) == ("postgres-1", "postgres-2")
    for stack in (pair.shop, pair.crm):
        assert execute(stack.dsn("--admin"), "SELECT count(*) FROM pg_stat_replication") == [1]
    host.run("rm", hook)


def killed_at(stack: Stack, words: tuple[str, ...], step: str) -> None:
    with stack.start(*words) as command:
        assert command.stderr is not None
        told = []
        for line in command.stderr:
            told.append(line)
            if step in line:
                command.kill()
                return
    pytest.fail("".join(told))


def a_host_that_leads_both_is_rebooted(pair: Pair, copy: Stack) -> None:
    shop, crm = pair.shop, pair.crm
    shop.run("switchover", str(shop.file), "--to", "postgres-3", "--yes", code=None)
    host = pair.lead_from_one_host()
    boot, words = (
        host.boot_id,
        ("maintenance", str(shop.file), "db3", "--reboot", "--yes", "--drain", "2"),
    )
    assert f"the stacks {crm.name}, {copy.name} run on db3" in shop.run(*words, code=1).stderr
    words += ("--with", str(crm.file))
    assert f"--ignore {copy.name}" in shop.run(*words, "--with", str(copy.file), code=1).stderr
    with writing(shop.dsn()) as first, writing(crm.dsn()) as second:
        planned = shop.json(*words, "--ignore", copy.name)
        first.goes_on(60)
        second.goes_on(60)
    assert planned["leads"] == planned["others"][0]["leads"] == ["postgres-3"]
    assert host.boot_id != boot
    pair.become_whole()
    copy.becomes_whole(120)


def a_host_that_leads_both_dies(pair: Pair, copy: Stack) -> None:
    host = pair.lead_from_one_host()
    with writing(pair.shop.dsn()) as first, writing(pair.crm.dsn()) as second:
        first.goes_on(60)
        second.goes_on(60)
        host.power_off()
        first.goes_on(180, rows=10)
        second.goes_on(180, rows=10)
        host.power_on()
        host.wait_until_up()
        pair.become_whole()
    copy.becomes_whole(120)


def a_sentinel_spares_a_shared_host(pair: Pair) -> None:
    shop, host = pair.shop, pair.lead_from_one_host()
    used = shop.folder / "switched-off"
    power = {"state": "echo on", "off": f"touch {used}", "may_stop_everything": True}
    pair.write(shop, VIRTUAL_IP, power=power)

    def logged(words: str) -> None:
        asked = ("sentinel", str(shop.file), "--events")
        wait(lambda: words in " ".join(shop.run(*asked).stdout.split()), deadline=120, what=words)

    with shop.start("sentinel", str(shop.file)) as sentinel:
        try:
            logged(f"{shop.leader()} leads")
            with session_of(shop) as session, session.holds.agents("sentinel"):
                host.unplug()
                logged("stays on: that would stop the stack")
        finally:
            sentinel.send_signal(signal.SIGINT)
            sentinel.communicate(timeout=120)
            host.plug_in()
    assert not used.exists()
    pair.become_whole()


def one_is_drilled_restored_and_destroyed(pair: Pair) -> None:
    shop, crm = pair.shop, pair.crm
    pair.lead_from_one_host()
    line = timeline(shop)
    with writing(shop.dsn()) as ledger:
        faults = ("--fault", "leader-dead", "--fault", "cut-standbys")
        rounds = crm.json("drill", "--yes", *faults)["rounds"]
        assert [len(each["promotions"]) for each in rounds] == [1, 1]

        execute(crm.dsn(), "CREATE TABLE notes AS SELECT 'kept' AS note")
        moment = now()
        execute(crm.dsn(), "DROP TABLE notes")
        crm.run("restore", "--table", "notes", "--database", "app", "--to", moment, "--yes")
        execute(crm.dsn(), "UPDATE notes SET note = 'later'")
        crm.run("restore", "--to", moment, "--yes")
        assert execute(crm.dsn(), "TABLE notes") == ["kept"]

        crm.run("destroy", "--yes")
        pair.write(crm, OTHER_IP, port_offset=500)
        assert "set `port_offset: 10`" in " ".join(crm.run("plan", code=1).stdout.split())
        crm.run("destroy", "--yes", "--delete-data")
        crm.file.unlink()
        ledger.goes_on(60)
    assert (ledger.errors, timeline(shop)) == ([], line)
    wait(lambda: shop.status()["whole"], deadline=120, what="the cluster that stays")
    assert shop.plan() == {}
    shop.run("backup", str(shop.file))
    for host in pair.lab.hosts.values():
        assert crm.name not in host.run("ls", "/var/lib/pgstead").stdout
        assert shop.name in host.run("pgstead-host", "status").stdout
