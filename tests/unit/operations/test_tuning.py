"""Which stacks get sized settings, and when their plans change."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from pgstead import agent
from pgstead.errors import PlatformError, SpecError, Unreachable
from pgstead.machine import Capacity, Machine
from pgstead.modules.tuning import servers
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan, tuning
from pgstead.operations.session import open_session
from pgstead.platforms.cloud_init.units import unit
from pgstead.platforms.hosts.capacity import _read
from pgstead.platforms.memory import MemoryPlatform
from support.asking import ASKING
from support.simulation import give_abilities

pytestmark = pytest.mark.slow

CLUSTER = """
name: sized
platform: {kind: memory}
cluster:
  etcd: {members: 1}
  postgres: {members: 2, %s}
"""
SERVER = """
name: sized
platform: {kind: memory}
certificate_authorities: {ca: {}}
modules:
  alone: {source: postgres-server, name: alone, ca: ca, key_length: null,
    postgres_params: "-c work_mem=9MB", %s}
"""
BUFFERS = "setting:postgresql.parameters.shared_buffers"

Sizes = dict[str, int | Exception]


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path / "stack.yaml"


@pytest.fixture(autouse=True)
def sizes(monkeypatch: pytest.MonkeyPatch) -> Sizes:
    """GB for PostgreSQL on each machine, by default 4; or why it cannot be asked."""
    found: Sizes = {}

    def capacity(_platform: MemoryPlatform, machine: Machine) -> Capacity:
        size = found.get(machine.name, 4)
        if isinstance(size, Exception):
            raise size
        return Capacity(size * 1024 + 512, 2, 100 * 1024)

    give_abilities(monkeypatch, capacity=capacity)
    return found


def changes(file: Path) -> dict[str, Any]:
    with open_session(file) as session:
        pending = plan.make(session).pending
        return {one.key: one.after for change in pending for one in change.differences}


def settings(file: Path) -> dict[str, str]:
    with open_session(file) as session:
        plan.make(session)
        return dict(session.blueprint.servers[0].parameters)


def offers(file: Path) -> str:
    with open_session(file) as session:
        return " ".join(tuning.offers(session))


def test_a_new_cluster_is_tuned_and_follows_its_machines(file: Path, sizes: Sizes) -> None:
    file.write_text(CLUSTER % "")
    assert up(file, ASKING).uses.sized_to == ("4 GB of memory, 2 cores and 100 GB of SSD",)
    assert (settings(file)["shared_buffers"], changes(file), offers(file)) == ("1GB", {}, "")
    sizes |= {"postgres-1": 16, "postgres-2": Unreachable("it is down")}
    assert BUFFERS not in changes(file)
    assert changes(file)["own:postgres-1:shared_buffers"] == "4GB"
    sizes["postgres-2"] = 16
    assert changes(file)[BUFFERS] == "4GB"
    with open_session(file) as session:
        assert session.blueprint.servers[0].parameters["shared_buffers"] == "1GB", "until `up`"
    up(file, ASKING)
    assert changes(file) == {}


def test_a_running_cluster_changes_only_when_the_file_says_so(file: Path) -> None:
    file.write_text(CLUSTER % "tuning: off")
    up(file, ASKING)
    assert offers(file) == ""
    file.write_text(CLUSTER % "")
    assert changes(file) == {}
    assert "`cluster.postgres.tuning: auto`" in offers(file)
    file.write_text(CLUSTER % "tuning: auto")
    assert changes(file)[BUFFERS] == "1GB"
    up(file, ASKING)
    file.write_text(CLUSTER % "")
    assert changes(file) == {}


def test_a_module_changes_only_when_the_file_says_so(file: Path) -> None:
    file.write_text(SERVER % "")
    assert settings(file) == {"work_mem": "9MB"}
    assert "`modules.alone.tuning: auto`" in offers(file)
    file.write_text(SERVER % "tuning: auto")
    found = settings(file)
    assert (found["work_mem"], found["shared_buffers"]) == ("9MB", "1GB")
    assert found["log_line_prefix"] == "%m [%p] %q%u@%d "


@pytest.mark.parametrize("size", ["2GB", "2 GiB", "2g", "2048MB", "2.0gb"])
def test_the_file_says_what_postgresql_may_use(file: Path, size: str) -> None:
    file.write_text(CLUSTER % f"tuning: {{memory: {size}, storage: hdd}}")
    found = settings(file)
    assert (found["shared_buffers"], found["random_page_cost"]) == ("512MB", "4")


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ("{memory: 16}", r"memory: must be a size with one of the units MB, GB, TB"),
        ("{disk: 1MB}", r"disk: must be from 128MB"),
        ("{memory: 16GB}", r"memory: is 16GB, but the machine of postgres-1 has 4608 MB"),
        ("yes please", r"tuning: expected auto or off"),
    ],
)
def test_bad_input_is_named_with_its_line(file: Path, given: str, words: str) -> None:
    file.write_text(CLUSTER % f"tuning: {given}")
    with pytest.raises(SpecError, match=rf"stack.yaml:6: .*{words}"):
        settings(file)


def test_a_machine_that_does_not_say_its_size_is_named(file: Path, sizes: Sizes) -> None:
    sizes["postgres-2"] = PlatformError("it has no df")
    file.write_text(CLUSTER % "")
    with open_session(file) as session:
        plan.make(session)
        assert "PostgreSQL's settings are not sized to postgres-2: it has no df" in session.warnings


def test_timescaledb_gets_workers_unless_it_was_tuned_without(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    timescale = "version: 17, extensions: [timescaledb]"
    file.write_text(CLUSTER % timescale)
    assert settings(file)["max_worker_processes"] == "24"
    file.write_text(CLUSTER % f"{timescale}, parameters: {{timescaledb.max_background_workers: 4}}")
    assert settings(file)["max_worker_processes"] == "12"
    file.write_text(CLUSTER % timescale)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(servers, "_allows_for_timescale", lambda *_: False)
        up(file, ASKING)
    assert changes(file) == {}
    file.write_text(CLUSTER % "version: 17")
    up(file, ASKING)
    file.write_text(CLUSTER % timescale)
    up(file, ASKING)
    assert (settings(file)["max_worker_processes"], changes(file)) == ("24", {})


def measured(folder: Path, limits: dict[str, str]) -> Capacity:
    """What the script says with these files of control groups, for a service in a nested slice."""
    systemctl = '[ "$4" != ControlGroup ] || echo /a.slice/a-b.slice/db.service'
    for name, text in {**limits, "systemctl": f"#!/bin/sh\n{systemctl}"}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{text}\n")
    (folder / "systemctl").chmod(0o755)
    argv = agent.command("hosts/capacity.sh", str(folder), str(folder), "stack", "db", str(folder))
    environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=True)
    capacity = _read(done.stdout)
    assert capacity is not None
    return capacity


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(
    "limits",
    [
        {"memory.max": str(300 << 20), "cpu.max": "100000 100000"},
        {
            "a.slice/memory.max": str(300 << 20),
            "a.slice/cpu.max": "max 100000",
            "a.slice/a-b.slice/memory.max": "max",
            "a.slice/a-b.slice/cpu.max": "50000 100000",
        },
        {
            "memory/memory.stat": "hierarchical_memory_limit 9223372036854771712",
            "memory/a.slice/memory.stat": f"cache 0\nhierarchical_memory_limit {300 << 20}",
            "cpu/cpu.cfs_quota_us": "-1",
            "cpu/cpu.cfs_period_us": "100000",
            "cpu/a.slice/cpu.cfs_quota_us": "100000",
            "cpu/a.slice/cpu.cfs_period_us": "100000",
        },
    ],
    ids=["container", "slices", "v1"],
)
def test_the_limits_of_control_groups_are_seen(tmp_path: Path, limits: dict[str, str]) -> None:
    capacity = measured(tmp_path, limits)
    assert (capacity.memory, capacity.cores) == (300, 1)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_linked_wal_folder_has_its_own_disk(tmp_path: Path) -> None:
    (tmp_path / "pg_wal").mkdir()
    assert measured(tmp_path, {}).wal_disk is None
    (tmp_path / "pg_wal").rmdir()
    (tmp_path / "pg_wal").symlink_to("/dev/shm")
    disk = os.statvfs("/dev/shm")
    assert measured(tmp_path, {}).wal_disk == disk.f_blocks * disk.f_frsize >> 20


def test_a_hosts_limits_count_where_they_are_lower() -> None:
    said = "memory 8388608\ncores 16\nmemory 2097152\ncores 32\ndisk 10485760\nrotating 1\nothers 2"
    assert _read(said) == Capacity(2048, 16, 10240, rotating=True, other_servers=2)
    assert _read("cores 2\n") is None


@pytest.mark.parametrize(
    "text",
    [
        CLUSTER + "  load_balancer: {pooler: {}}",
        SERVER % "pooler: {}, %s",
        SERVER % "pooler: {}, postgres_image: 'postgres:17', %s",
    ],
    ids=["cluster", "server", "container"],
)
@pytest.mark.parametrize("key", ["auto", "off"])
def test_memory_pressure_and_the_poolers_buffer_come_with_it(
    file: Path, text: str, key: str
) -> None:
    file.write_text(text % f"tuning: '{key}'")
    with open_session(file) as session:
        plan.make(session)
        software = [one.software for one in session.blueprint.machines]
    units = {one.name: unit(one) for each in software for one in each.services}
    server = units.pop("patroni", "") or units.pop("postgres")
    files = "".join(one.content for each in software for one in each.files)
    assert ("OOMPolicy=continue" in server) is (key == "auto")
    assert ("PG_OOM_ADJUST_VALUE=200" in server + files) is (key == "auto")
    assert ("pkt_buf = 16384" in files) is (key == "auto")
    assert all("OOMScoreAdjust=-500" in one for one in (server, *units.values()))


def test_only_a_new_cluster_is_restarted_for_a_reserve(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_text(CLUSTER % "")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(servers, "decide_reserve", lambda *_: None)
        up(file, ASKING)
    assert changes(file) == {}
    assert "`superuser_reserved_connections: 12` in `cluster.postgres.parameters`" in offers(file)
    file.write_text(CLUSTER % "parameters: {superuser_reserved_connections: 3}")
    assert offers(file) == ""


def test_new_members_do_not_change_the_reserve(file: Path) -> None:
    file.write_text(CLUSTER % "version: 15")
    up(file, ASKING)
    file.write_text(CLUSTER.replace("members: 2", "members: 5") % "version: 15")
    assert settings(file)["superuser_reserved_connections"] == "14"
