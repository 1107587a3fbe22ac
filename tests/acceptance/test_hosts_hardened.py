"""Hosts as companies have them: a strict umask, sudo-rs, apt in use, and disks for the data.

It is one scenario, so that packages are installed once. A disk is a folder that is bound to its
mount point; systemd fails to mount it while it is unplugged, as it does without a device.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from pgstead.reach.host import PASSWORD as VARIABLE
from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, THREE, Host, Lab
from support.hosts.systems import PASSWORD, Options
from support.stack import FEW_CHECKS, LONG_STALL, Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3000),  # the system may have to be made first
]

FOLDER = "/srv/data"
POSTGRES_2 = f"{FOLDER}/shop/postgres-2/var/lib/postgresql"
POSTGRES_3 = f"{FOLDER}/shop/postgres-3/var/lib/postgresql/data"
ETCD_3 = f"{FOLDER}/shop/etcd-3/var/lib/etcd"

HARDEN = rf"""
set -eu
export http_proxy={PROXY} https_proxy={PROXY}
apt-get -qq update
apt-get -qq install sudo-rs
ln -sf /usr/bin/sudo-rs /usr/bin/sudo
for file in /etc/pam.d/common-session /etc/pam.d/common-session-noninteractive; do
    echo 'session optional pam_umask.so umask=077 nousergroups' >>"$file"
done
mkdir -p /etc/apt/mirrors /opt/keys
cp /usr/share/keyrings/debian-archive-keyring.gpg /opt/keys/archive.gpg
set -- $(grep -m 1 '^deb ' /etc/apt/sources.list)
echo "$2" >/etc/apt/mirrors/debian.list
sed -i "s#^deb $2 #deb mirror+file:///etc/apt/mirrors/debian.list #
    s#^deb #deb [signed-by=/opt/keys/archive.gpg] #" /etc/apt/sources.list
rm -f /etc/apt/trusted.gpg.d/*
"""

DISK = r"""
set -eu
umask 077
mkdir -p "$1" "/disks/$2/lost+found"
echo "/disks/$2 $1 none bind,nofail 0 0" >>/etc/fstab
unit=/etc/systemd/system/$(systemd-escape -p --suffix=mount "$1").d
mkdir "$unit"
printf '[Unit]\nAssertPathExists=!/disks/unplugged\n' >"$unit/plugged.conf"
systemctl daemon-reload
"""

HOLD = """
import fcntl, signal, sys
files = [open(one, "w") for one in sys.argv[1:]]
for one in files:
    fcntl.lockf(one, fcntl.LOCK_EX)
signal.pause()
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(THREE, Options(sudo_password=True)) as made, made.inside():
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.run("sh", "-c", HARDEN), made.hosts.values()))
        yield made


@pytest.fixture
def stack(lab: Lab, own_folder: Path) -> Stack:
    own = {"http_proxy": PROXY, "https_proxy": PROXY, "XDG_RUNTIME_DIR": str(lab.folder)}
    made = Stack(own_folder, "shop", ("sh", "-c", 'umask 077; exec "$@"', "sh"), own, 1200.0)
    addresses = {name: host.address for name, host in lab.hosts.items()}
    made.write(
        {"postgres": {"allowed_networks": ["10.99.0.0/24"]}, "timings": FEW_CHECKS | LONG_STALL},
        platform={"kind": "hosts", "hosts": addresses, "folder": FOLDER, "packages": "push"},
    )
    return made


def test_hardened_hosts_with_data_disks(lab: Lab, stack: Stack) -> None:
    sudo_rs_is_understood(lab, stack)
    an_old_release_is_refused(lab, stack)
    a_disk_that_is_missing_at_first_is_refused(lab, stack)
    up_waits_for_apt(lab, stack)
    a_running_stack_is_guarded_without_a_restart(lab, stack)
    a_host_boots_without_its_disk(lab, stack)
    disks_are_replaced_and_given_up(lab, stack)
    a_disk_is_unmounted_under_its_server(lab, stack)
    destroy_leaves_the_mount_points(lab, stack)


def refused(stack: Stack, command: str, *words: str) -> str:
    done = stack.run(command, str(stack.file), *words, code=None)
    assert done.returncode != 0 or command == "plan", done
    return " ".join(f"{done.stdout} {done.stderr}".split())


def files_in(host: Host, folder: str) -> list[str]:
    return host.run("find", folder, "-mindepth", "1").stdout.split()


def rows(stack: Stack) -> int:
    """Write a row; gives how many there are then."""
    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as client:
        client.execute("create table if not exists kept (); insert into kept default values")
        return client.execute("select from kept").rowcount


def sudo_rs_is_understood(lab: Lab, stack: Stack) -> None:
    assert "sudo-rs" in "".join(lab.hosts["db1"].ssh("sh", "-c", "sudo --version 2>&1").stdout)
    assert lab.hosts["db1"].ssh("sh", "-c", "umask").stdout == "0077\n"
    assert "--ask-become-pass" in refused(stack, "plan")
    stack.environment[VARIABLE] = "wrong"
    assert "sudo does not accept the password" in refused(stack, "plan")
    stack.environment[VARIABLE] = PASSWORD


def an_old_release_is_refused(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]
    text = 'ID=ubuntu\nVERSION_ID="22.04"\nPRETTY_NAME="Ubuntu 22.04.5 LTS"\n'
    host.run("sh", "-c", "rm /etc/os-release; cat >/etc/os-release", given=text)
    assert "db2 has Ubuntu 22.04.5 LTS, whose packages are too old" in refused(stack, "up", "--yes")
    host.run("ln", "-sf", "../usr/lib/os-release", "/etc/os-release")


def a_disk_that_is_missing_at_first_is_refused(lab: Lab, stack: Stack) -> None:
    db1, db2, db3 = lab.hosts.values()
    db1.run("sh", "-c", DISK, "disk", FOLDER, "all")
    db3.run("sh", "-c", DISK, "disk", POSTGRES_3, "postgres")
    db3.run("sh", "-c", DISK, "disk", ETCD_3, "etcd")
    db3.run("mount", "-a")
    # Not in /etc/fstab, as with ZFS.
    db2.run("mkdir", "-p", POSTGRES_2, "/disks/postgres/lost+found")
    db2.run("mount", "--bind", "/disks/postgres", POSTGRES_2)
    assert f"the disk at {FOLDER} of host db1 is not mounted" in refused(stack, "up", "--yes")
    assert files_in(db1, FOLDER) == []
    db1.run("mount", FOLDER)


def up_waits_for_apt(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db1"]
    locks = ("/var/lib/dpkg/lock-frontend", "/var/lib/apt/lists/lock")
    host.run("systemd-run", "--unit=other", "python3", "-c", HOLD, *locks)
    said = []
    with stack.start("up", str(stack.file), "--yes") as up:
        assert up.stderr is not None
        for line in up.stderr:
            said.append(line)
            if "python3 (process" in line:
                host.run("systemctl", "stop", "other", code=None)
    assert up.returncode == 0, "".join(said)
    assert f"holds {locks[0]}" in "".join(said)
    stack.becomes_whole(180)
    assert stack.plan() == {}
    assert rows(stack) == 1


def a_running_stack_is_guarded_without_a_restart(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db1"]
    units = "/etc/systemd/system"
    former = f"rm -r /etc/pgstead-disks {units}/pgstead_*.service.d {units}/*.mount.wants"
    host.run("sh", "-c", f"{former}; systemctl daemon-reload")
    look = ("systemctl", "show", "--property=MainPID", "pgstead_*")
    before = sorted(host.run(*look).stdout.split())
    assert set(stack.plan()) == {
        f"machine.{one}-1" for one in ("etcd", "postgres", "load-balancer")
    }
    stack.up()
    assert stack.plan() == {}
    assert sorted(host.run(*look).stdout.split()) == before


def a_host_boots_without_its_disk(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db1"]
    host.run("touch", "/disks/unplugged")
    host.power_off()
    host.power_on()
    host.wait_until_up()
    words = f"the disk at {FOLDER} of host db1 is not mounted"
    for command, *more in (
        ("status",),
        ("plan",),
        ("up", "--yes"),
        ("start",),
        ("rebuild", "postgres-1", "--yes"),
    ):
        assert words in refused(stack, command, *more), command
    assert files_in(host, FOLDER) == []
    host.run("rm", "/disks/unplugged")
    host.run("mount", FOLDER)
    stack.becomes_whole(180)
    assert rows(stack) == 2


def disks_are_replaced_and_given_up(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db3"]
    for machine in ("postgres-3", "etcd-3"):
        stack.run("stop", str(stack.file), machine, "--yes")
    host.run("umount", POSTGRES_3, ETCD_3)
    host.run("sh", "-c", "rm -r /disks/postgres; mkdir -p /disks/postgres/lost+found")
    host.run("mount", POSTGRES_3)
    host.run("sed", "-i", "/etcd-3/d", "/etc/fstab")
    host.run("systemctl", "daemon-reload")
    assert "`rm -r /etc/pgstead-disks/shop`" in refused(stack, "status")
    host.run("rm", "-r", "/etc/pgstead-disks/shop")
    stack.up()
    stack.becomes_whole(180)
    assert stack.plan() == {}
    host.run("test", "-e", "/disks/postgres/PG_VERSION")
    assert rows(stack) == 3


def a_disk_is_unmounted_under_its_server(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]
    host.run("umount", "--lazy", POSTGRES_2)
    host.run("chown", "postgres:", POSTGRES_2)
    unit = "pgstead_shop_postgres-2_patroni"
    wait(
        lambda: "waiting for the disk" in host.run("journalctl", "-u", unit, "-n", "20").stdout,
        deadline=120,
        what="Patroni's unit to wait",
    )
    states = {one["machine"]: one["state"] for one in stack.status()["members"]}
    assert (states["postgres-2"], states["etcd-2"]) == ("disk missing", "healthy")
    assert files_in(host, POSTGRES_2) == []
    host.run("mount", "--bind", "/disks/postgres", POSTGRES_2)
    # Not whole yet: `status` reports for minutes that PostgreSQL could not shut down cleanly.
    wait(
        lambda: all(one["healthy"] for one in stack.status()["members"]),
        deadline=180,
        what="all members",
        interval=(2.0, 2.0),
    )
    host.run("systemctl", "is-active", "pgstead_shop_postgres-2_agent")
    assert rows(stack) == 4


def destroy_leaves_the_mount_points(lab: Lab, stack: Stack) -> None:
    stack.destroy()
    for host in lab.hosts.values():
        assert host.run("find", FOLDER, "!", "-type", "d").stdout == ""
        left = ("/etc/pgstead-disks", "/etc/systemd/system", "/etc/needrestart")
        assert "pgstead" not in host.run("find", *left, code=None).stdout
