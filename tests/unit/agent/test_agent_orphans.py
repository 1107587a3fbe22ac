"""Which processes count as backends without a server."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from pgstead.agent.patroni.orphans import orphaned_backends, patroni_cgroup
from pgstead.waiting import wait

CHILDREN = Path(f"/proc/{os.getpid()}/task/{os.getpid()}/children")


@pytest.mark.skipif(not CHILDREN.exists(), reason="the kernel does not list children")
def test_only_children_with_a_backends_title_in_our_group_count() -> None:
    script = '(exec -a "postgres: app idle" cat) <&0 & echo $!; (exec -a postgres cat) <&0 & wait'
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["bash", "-c", script], text=True, **pipes) as parent:
        backend = int(parent.stdout.readline())
        own = Path("/proc/self/cgroup").read_bytes()
        found = wait(lambda: orphaned_backends(parent.pid, own) or None, deadline=30, what="it")
        assert found == {backend}
        assert not orphaned_backends(parent.pid, b"/another_patroni.service")
        assert backend not in orphaned_backends(os.getpid(), b"")


def test_on_a_shared_host_the_group_is_that_of_the_same_machine() -> None:
    own = b"1:cpu:/\n0::/system.slice/pgstead_shop_postgres-1_agent.service\n"
    assert patroni_cgroup(own) == b"/system.slice/pgstead_shop_postgres-1_patroni.service"
    with pytest.raises(OSError, match="does not run as a service"):
        patroni_cgroup(b"0::/user.slice/session-1.scope\n")
