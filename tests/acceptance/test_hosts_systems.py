"""A host whose system cannot work is refused by its name, before anything else is tried."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.hosts.fixtures import hosts
from support.hosts.stacks import own_sockets, platform
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(1800)]  # the system may have to be made first

ROCKY = 'ID="rocky"\nID_LIKE="rhel centos fedora"\nVERSION_ID="9.4"\nPRETTY_NAME="Rocky Linux 9.4"'
SUSE = 'ID="opensuse-leap"\nVERSION_ID="15.6"\nPRETTY_NAME="openSUSE Leap 15.6"'

ONE = {"postgres": {"members": 1}, "etcd": {"members": 1}, "load_balancer": {"members": 1}}
WITH_VERSION = ONE | {"postgres": {"members": 1, "version": 17, "package_source": "postgresql"}}


@pytest.mark.exhaustive
def test_red_hat_and_other_systems_without_apt_are_refused(own_folder: Path) -> None:
    with hosts({"db1": "bookworm"}) as lab, lab.inside():
        host = lab.hosts["db1"]
        stack = Stack(own_folder, "foreign", environment=own_sockets(lab))
        host.run("sh", "-c", "rm /usr/bin/apt* /usr/bin/dpkg* /usr/bin/python3")
        host.run("tee", "/etc/os-release", given=ROCKY)
        rocky = "has Rocky Linux 9.4, and pgstead does not support the Red Hat family"
        stack.write(ONE, platform=platform(lab, "db1"))
        assert rocky in refusal(stack, "doctor")
        assert f"host db1 {rocky}" in refusal(stack, "plan")
        stack.write(ONE, platform={"kind": "hosts", "hosts": {"db1": host.dns_name}})
        assert f"host db1 {rocky}" in refusal(stack, "plan")

        host.run("tee", "/etc/os-release", given=SUSE)
        stack.write(WITH_VERSION, platform=platform(lab, "db1"))
        suse = "host db1 has openSUSE Leap 15.6, and pgstead does not support systems without apt"
        assert suse in refusal(stack, "up", "--yes")
        host.run("test", "!", "-e", "/var/lib/pgstead")


def refusal(stack: Stack, command: str, *words: str) -> str:
    done = stack.run(command, str(stack.file), *words, code=1)
    said = " ".join(f"{done.stdout} {done.stderr}".split())
    assert "apt-get" not in said
    return said
