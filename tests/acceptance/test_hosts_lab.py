"""The servers that tests of plain hosts stand on are as a user's new ones (support/hosts)."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.reach.ssh import sockets_folder
from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.hosts.systems import PASSWORD, Options

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,  # they test no part of pgstead
    pytest.mark.timeout(900),  # the systems may have to be made first
]

SYSTEMS = {"db1": "bookworm", "db2": "trixie"}
APT = ("apt-get", f"-oAcquire::http::Proxy={PROXY}", "--quiet", "--yes")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(SYSTEMS) as made:
        yield made


def test_hosts_are_new_servers_with_their_release(lab: Lab) -> None:
    for name, suite in SYSTEMS.items():
        host = lab.hosts[name]
        assert f"VERSION_CODENAME={suite}\n" in host.ssh("cat", "/etc/os-release").stdout
        assert host.ssh("hostname").stdout == f"{name}\n"
        assert host.ssh("sudo", "id", "-u").stdout == "0\n"
        assert host.run("systemctl", "--failed", "--no-legend").stdout == ""
        assert host.run("sh", "-c", "command -v postgres etcd haproxy", code=None).stdout == ""


def test_packages_come_through_the_proxy_only(lab: Lab) -> None:
    host = lab.hosts["db2"]
    before = host.snapshot()
    host.ssh("sudo", *APT, "update")
    host.ssh("sudo", *APT, "install", "--no-install-recommends", "python3-venv")
    host.ssh("python3", "-m", "venv", "venv")
    host.ssh("venv/bin/pip", f"--proxy={PROXY}", "install", "--quiet", "six")
    assert "pypi.org" in lab.proxy.led_to
    host.fire_timers()
    assert "dpkg.status.0" in host.run("ls", "/var/backups").stdout
    new = {path for path, _ in host.snapshot().items() ^ before.items()}
    assert "/home/admin/venv" in new
    assert all(path.startswith("/home/admin/") for path in new), new
    ask = "import urllib.request; urllib.request.urlopen('http://elsewhere.test')"
    said = host.ssh("env", f"http_proxy={PROXY}", "python3", "-c", ask, code=1).stderr
    assert "403: Forbidden" in said
    assert lab.proxy.refused == ["elsewhere.test"]


def test_connections_are_not_shared_with_other_labs(lab: Lab) -> None:
    with lab.inside():
        assert sockets_folder().is_relative_to(lab.folder)


def test_a_host_reboots(lab: Lab) -> None:
    host = lab.hosts["db1"]
    boot = host.ssh("cat", "/proc/sys/kernel/random/boot_id").stdout
    host.ssh("sudo", "touch", "/srv/kept")
    host.ssh("sudo", "reboot", code=None)
    wait(lambda: host.boot_id not in boot, deadline=180, what="another boot")
    host.wait_until_up()
    host.ssh("ls", "/srv/kept")


def test_a_host_without_power_or_network_does_not_answer(lab: Lab) -> None:
    one, other = lab.hosts.values()
    look = ("ping", "-c1", "-W1", other.address)
    other.unplug()
    one.ssh(*look, code=1)
    other.plug_in()
    one.ssh(*look)
    other.power_off()
    one.ssh(*look, code=1)
    other.power_on()
    other.wait_until_up()
    one.ssh(*look)


def test_a_host_is_installed_from_scratch(lab: Lab) -> None:
    host = lab.hosts["db1"]
    host.ssh("touch", "mine")
    host.reinstall()
    assert host.ssh("ls").stdout == ""
    host.reinstall(new_key=True)
    assert "IDENTIFICATION HAS CHANGED" in host.ssh("true", code=255).stderr
    lab.trust()
    host.ssh("true")


def test_root_may_log_in_and_sudo_want_a_password() -> None:
    with hosts({"db1": "trixie"}, Options(sudo_password=True, root_login=True)) as lab:
        host = lab.hosts["db1"]
        with lab.inside():
            subprocess.run(["ssh", "root@db1", "true"], stdin=subprocess.DEVNULL, check=True)
        assert "a password is required" in host.ssh("sudo", "-n", "true", code=1).stderr
        assert host.ssh("sudo", "-S", "id", "-u", given=f"{PASSWORD}\n").stdout == "0\n"


def test_nothing_is_left_of_hosts_whose_test_was_killed(lab: Lab, open_folder: Path) -> None:
    words = ["-m", "support.hosts", "run", "--names", "db1", "sh", "-c", "echo $HOSTS_FOLDER; cat"]
    tests = {"PYTHONPATH": str(Path(__file__).parents[1]), "TMPDIR": str(open_folder)}
    with subprocess.Popen(
        [sys.executable, *words],
        env={**os.environ, **tests},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout
        folder = Path(process.stdout.readline().strip())
        assert folder.parent == open_folder
        process.kill()
    wait(lambda: not folder.exists(), deadline=120, what="the hosts to be gone")
