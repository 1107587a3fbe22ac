"""Security patches come in by packages, one server at a time, on hosts with real packages."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.stack import Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(2400),
]

SYSTEMS = dict.fromkeys(("db1", "db2", "db3"), "bookworm")
OLDER = "/etc/apt/preferences.d/older"
SOURCE = "/etc/apt/sources.list.d/silent.list"
DIRECT = "/etc/apt/apt.conf.d/90silent"

SILENT = """
import signal, socket, sys
server = socket.create_server((sys.argv[1], 8099))
signal.pause()
"""
"""Takes connections, and never says a word."""

# Debian's point release is older than its security archive.
PREFERENCE = """\
Package: postgresql-15 postgresql-client-15 libpq5 haproxy
Pin: release l=Debian
Pin-Priority: 1001
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(SYSTEMS) as made:
        for host in made.hosts.values():
            host.run("tee", OLDER, given=PREFERENCE)
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    with lab.inside():
        made = Stack(
            tmp_path_factory.mktemp("upgrade"), "patches", prefix=("env",), deadline=1200.0
        )
        addresses = {name: host.address for name, host in lab.hosts.items()}
        platform = {"kind": "hosts", "user": "admin", "hosts": addresses, "http_proxy": PROXY}
        made.write({}, platform=platform)
        made.up()
        yield made


def running(lab: Lab) -> set[str]:
    """The releases of PostgreSQL that run, as the files of their processes tell."""
    ask = "for p in $(pgrep -x postgres); do /proc/$p/exe --version; done | sort -u"
    return {
        line
        for host in lab.hosts.values()
        for line in host.run("sh", "-c", ask).stdout.splitlines()
    }


def test_nothing_is_touched_while_a_source_of_packages_does_not_answer(
    lab: Lab, stack: Stack
) -> None:
    host = lab.hosts["db2"]
    direct = f'Acquire::http::Proxy::{host.address} "DIRECT";\n'
    host.run("tee", DIRECT, given=direct)
    host.run("tee", SOURCE, given=f"deb http://{host.address}:8099/debian bookworm main\n")
    host.run("systemd-run", "--unit=silent", "python3", "-c", SILENT, host.address)
    said = stack.run("upgrade", str(stack.file), "--packages", "--yes", code=1).stderr
    host.run("systemctl", "stop", "silent")
    host.run("rm", SOURCE, DIRECT)
    assert "nothing was changed" in said
    assert f"{host.address}:8099" in said


def test_the_leader_comes_last_and_a_held_package_stays(lab: Lab, stack: Stack) -> None:
    before, leader = running(lab), stack.leader()
    for host in lab.hosts.values():
        host.run("rm", OLDER)
    lab.hosts["db1"].run("apt-mark", "hold", "haproxy")
    told = stack.status(code=0)["versions"]
    assert any("postgres-1, postgres-2, postgres-3: PostgreSQL" in one for one in told), told
    done = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert done["machines"][-1] == leader
    assert [one for one in done["left"] if "is held" in one], done
    assert len(running(lab)) == 1
    assert running(lab) != before
    stack.becomes_whole()
    assert stack.leader() != leader
    again = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert again["machines"] == []


def test_needrestart_leaves_the_servers_alone(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db1"]
    rule = host.run("cat", "/etc/needrestart/conf.d/pgstead.conf").stdout
    assert "qr(^pgstead_)" in rule
    stack.run("destroy", str(stack.file), "--yes", "--delete-data")
    host.run("test", "-e", "/etc/needrestart", code=1)
