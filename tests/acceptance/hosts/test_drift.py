"""What somebody changed on a host by hand is shown and repaired."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from pgstead.agent.on_call.cards import COMMAND
from pgstead.operations.state.keepers import FOLDER
from support.hosts.lab import Lab
from support.hosts.stacks import editing, host_of, hosts_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]

SMALL_DISK = f"""set -e
mkdir /run/small && mount -t tmpfs -o size=8m,nr_inodes=50 tmpfs /run/small
cp -a {FOLDER} /run/small/state && mkdir -m 1777 /run/small/tmp
mount --bind /run/small/state {FOLDER} && mount --bind /run/small/tmp /tmp"""

FILL = "cat /dev/zero >/tmp/blocks; while mktemp; do :; done; ! mkdir /tmp/more"

USUAL_DISK = f"""set -e
umount /tmp {FOLDER} && cp -a /run/small/state/. {FOLDER}
umount /run/small && rmdir /run/small"""


@pytest.mark.exhaustive
def test_changed_files_and_a_stopped_service_are_repaired(lab: Lab, stack: Stack) -> None:
    for machine in ("load-balancer-2", "load-balancer-3"):
        file = f"/var/lib/pgstead/{stack.name}/{machine}/etc/haproxy/haproxy.cfg"
        host_of(lab, stack, machine).run("tee", "--append", file, given="# mine\n")
    host, unit = lab.hosts["db2"], f"pgstead_{stack.name}_load-balancer-2_haproxy.service"
    host.run("systemctl", "stop", unit)
    output = host.ssh(COMMAND, code=1).stdout
    assert output.partition("Problems")[2].count("load-balancer-2") == 1
    assert "load-balancer-2: haproxy is stopped" in output
    assert set(stack.plan()) == {"machine.load-balancer-2", "machine.load-balancer-3"}
    progress = stack.run("up", "--yes").stderr
    assert "check that HAProxy of load-balancer-3 runs with its new files" in progress
    assert stack.plan() == {}
    stack.becomes_whole(180)


@pytest.mark.exhaustive
def test_root_follows_no_link_of_a_services_user(lab: Lab, stack: Stack) -> None:
    host, folder = lab.hosts["db2"], f"/var/lib/pgstead/{stack.name}/postgres-2"
    tls, log = f"{folder}/etc/patroni/tls", f"{folder}/etc/patroni/log.yml"
    note = f"{folder}/var/lib/postgresql/data/current_logfiles"
    as_postgres = ("runuser", "-u", "postgres", "--")
    host.run("mkdir", "-m", "755", "/srv/of-root")
    line = f"{datetime.now(UTC):%F %T.000} UTC [1] FATAL:  only root reads this\n"
    host.run("sh", "-c", "umask 077; cat >/srv/of-root/secret", given=line)
    listing = ("find", "/srv/of-root", "-printf", "%p %u %m %s\n")
    before = host.run(*listing).stdout
    host.run(*as_postgres, "tee", note, given="stderr /srv/of-root/secret\n")
    host.run(*as_postgres, "ln", "-sf", "/srv/of-root/secret", log)
    host.run(*as_postgres, "sh", "-c", f"mv {tls} {tls}.own && ln -s /srv/of-root {tls}")

    refused = stack.run("up", "--yes", code=1).stderr
    assert f"{tls}: tls is a link in the hands of postgres" in refused

    # What belongs to that user may be linked to, as on another disk.
    host.run(*as_postgres, "ln", "-sfT", f"{tls}.own", tls)
    stack.up()
    assert "only root reads" not in stack.run("status", "--format", "json", code=None).stdout
    assert host.run(*listing).stdout == before
    host.run(*as_postgres, "sh", "-c", f"rm {note} {tls} && mv {tls}.own {tls} && ! test -L {log}")
    settings = f"{folder}/etc/pgstead-agent/settings.json"
    host.run(*as_postgres, "sh", "-c", f"! test -w {settings} && ! test -w $(dirname {settings})")
    host.run("rm", "-r", "/srv/of-root")
    stack.becomes_whole(180)


@pytest.mark.exhaustive
def test_a_full_disk_on_every_host_locks_nobody_out(lab: Lab, stack: Stack) -> None:
    """The hosts share the disk of this computer, so the state and /tmp get one of their own."""
    hosts = hosts_of(lab, stack)
    try:
        for host in hosts:
            host.run("sh", "-c", SMALL_DISK)
        stack.up()
        for host in hosts:
            host.run("sh", "-c", FILL)
        with editing(stack) as document:
            document["cluster"]["postgres"].setdefault("parameters", {})["work_mem"] = "5MB"
        assert "warning" not in stack.run("up", "--yes").stderr
        assert stack.plan() == {}
        versions = {
            host.run("head", "-n1", f"{FOLDER}/{stack.name}/state").stdout for host in hosts
        }
        assert len(versions) == 1
    finally:
        for host in hosts:
            host.run("sh", "-c", USUAL_DISK)
