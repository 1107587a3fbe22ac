"""When a host's memory runs out, the kernel kills a query's process and no server."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY
from support.hosts.limits import little_memory, needs_cgroups, use_up_the_memory
from support.stack import FEW_CHECKS, LONG_STALL, stack_in

LIMIT = 600 * 1024**2

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(1800),
    needs_cgroups,
]


def writes(dsn: str) -> bool:
    with suppress(psycopg.Error), psycopg.connect(dsn) as client:
        client.execute("insert into kept values (2)")
        return True
    return False


def test_a_query_is_killed_and_every_server_goes_on(folder: Path) -> None:
    with (
        hosts({"db1": "trixie"}) as lab,
        lab.inside(),
        stack_in(folder, "t-memory", deadline=1200) as stack,
    ):
        host = lab.hosts["db1"]
        cluster = {
            "postgres": {"members": 1, "tuning": {"memory": f"{LIMIT >> 20}MB"}},
            "etcd": {"members": 1},
            "load_balancer": {"pooler": {}},
            "timings": FEW_CHECKS | LONG_STALL,
        }
        platform = {"kind": "hosts", "hosts": {"db1": host.address}, "http_proxy": PROXY}
        stack.write(cluster, platform=platform)
        stack.up()
        dsn = stack.dsn("--with-password")
        with psycopg.connect(dsn) as client:
            client.execute("create table kept as select 1 as number")

        def servers() -> tuple[list[str], str]:
            units = host.run("systemctl", "show", "--property=MainPID", "--value", "pgstead_*")
            data = f"/var/lib/pgstead/{stack.name}/postgres-1/var/lib/postgresql/data"
            return sorted(units.stdout.split()), host.run(
                "head", "-1", f"{data}/postmaster.pid"
            ).stdout

        before = servers()
        with little_memory(host, LIMIT) as group:
            use_up_the_memory(dsn)
            assert "oom_kill 0" not in (group / "memory.oom_control").read_text()
        wait(lambda: writes(dsn), deadline=120, what="writes after the crash recovery")

        unit = f"pgstead_{stack.name}_postgres-1_patroni"
        log = host.run("journalctl", "--output=cat", f"--unit={unit}").stdout
        assert servers() == before, log
        assert "terminated by signal 9" in log
        # systemd hears of such a kill only through cgroups of version 2.
        assert "=continue" in host.run("systemctl", "show", "--property=OOMPolicy", unit).stdout
        with psycopg.connect(dsn) as client:
            assert client.execute("select min(number) from kept").fetchone() == (1,)
