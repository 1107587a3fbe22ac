"""`upgrade --packages` on hosts whose PostgreSQL and HAProxy are older than Debian's newest."""

from __future__ import annotations

import re

import pytest

from pgstead.waiting import wait
from support.hosts.installed import OLDER
from support.hosts.lab import Lab
from support.hosts.stacks import hosts_of
from support.stack import Stack
from support.strict_clients import unnoticed

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

SOURCE = "/etc/apt/sources.list.d/silent.list"
DIRECT = "/etc/apt/apt.conf.d/90silent"

SILENT = """
import signal, socket, sys
server = socket.create_server((sys.argv[1], 8099))
signal.pause()
"""
"""A server that accepts connections and never answers."""


def releases(lab: Lab, stack: Stack) -> set[str]:
    """The releases of PostgreSQL that run, as the files of their processes tell."""
    script = "for p in $(pgrep -x postgres); do /proc/$p/exe --version; done | sort -u"
    return {
        line
        for host in hosts_of(lab, stack)
        for line in host.run("sh", "-c", script).stdout.splitlines()
    }


def test_no_package_is_upgraded_while_a_source_does_not_answer(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]
    direct = f'Acquire::http::Proxy::{host.address} "DIRECT";\n'
    host.run("tee", DIRECT, given=direct)
    host.run("tee", SOURCE, given=f"deb http://{host.address}:8099/debian bookworm main\n")
    host.run("systemd-run", "--unit=silent", "python3", "-c", SILENT, host.address)
    try:
        message = stack.run("upgrade", str(stack.file), "--packages", "--yes", code=1).stderr
    finally:
        host.run("systemctl", "stop", "silent")
        host.run("rm", SOURCE, DIRECT)
    assert "nothing was changed" in message
    assert f"{host.address}:8099" in message


def test_the_leader_is_upgraded_last_and_a_held_package_stays(lab: Lab, stack: Stack) -> None:
    before, leader = releases(lab, stack), stack.leader()
    for host in hosts_of(lab, stack):
        host.run("rm", OLDER)
    lab.hosts["db1"].run("apt-mark", "hold", "haproxy")

    def versions() -> str:
        """A machine that is slow to answer is left out."""
        return "\n".join(stack.status()["versions"])

    outdated = "postgres-1, postgres-2, postgres-3: PostgreSQL"
    wait(lambda: outdated in versions(), deadline=120, what="all versions", error=versions)

    def patches() -> str:
        (summary,) = stack.status("--summary")["stacks"]
        return ", ".join(summary["patches"]) if summary["patches_checked"] else ""

    pending = wait(patches, deadline=120, what="all versions")
    assert re.search(r"HAProxy \S+ \(held\).*PostgreSQL [\d.]+", pending), pending
    with unnoticed(stack):
        done = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert done["machines"][-1] == leader
    assert any("is held" in reason for reason in done["left"]), done
    assert len(releases(lab, stack)) == 1
    assert releases(lab, stack) != before
    stack.becomes_whole(180)
    assert stack.leader() != leader
    again = stack.json("upgrade", str(stack.file), "--packages", "--yes")
    assert again["machines"] == []
    assert "PostgreSQL" not in wait(patches, deadline=120, what="all versions")
