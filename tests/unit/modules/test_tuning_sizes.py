"""The sized settings: values for known machines, and what holds for every machine."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from pgstead.machine import Capacity
from pgstead.modules.tuning.sizing import (
    GB,
    MODEST,
    Share,
    memory_of_its_own,
    remeasured,
    share_of,
    sized,
    smallest,
)
from pgstead.spec.parameters import values
from pgstead.spec.parameters.checks import conflicts, problem
from pgstead.spec.parameters.known import VERSIONS

HOST = Share(memory=16 * GB, cores=8, disk=500 * GB)


def of(share: Share, major: int | None = 17, **given: object) -> dict[str, str]:
    return {one.name: one.given or one.value for one in sized(share, major, given)}


def test_a_host_of_24_gib_with_etcd_and_a_load_balancer() -> None:
    found = of(share_of(Capacity(24 * GB, 8, 1000 * GB), etcd=1, balancers=1))
    expected = {
        "shared_buffers": "5632MB",
        "effective_cache_size": "17GB",
        "work_mem": "54MB",
        "maintenance_work_mem": "1408MB",
        "max_wal_size": "16GB",
        "random_page_cost": "1.1",
        "max_worker_processes": "12",
        "max_parallel_workers_per_gather": "4",
        "temp_file_limit": "248GB",
        "max_slot_wal_keep_size": "248GB",
    }
    assert {name: found[name] for name in expected} == expected


def test_this_computer_keeps_about_postgresqls_defaults() -> None:
    found = of(MODEST)
    names = ("shared_buffers", "work_mem", "maintenance_work_mem", "max_wal_size")
    assert [found[name] for name in names] == ["128MB", "4MB", "64MB", "1GB"]


def test_servers_of_other_stacks_get_their_part() -> None:
    assert share_of(Capacity(8704, 4, 100 * GB, other_servers=1)) == Share(4 * GB, 2, 50 * GB)
    assert share_of(Capacity(16 * GB, 4, 80 * GB, given_away=4 * GB)) == Share(11776, 3, 60 * GB)


def test_values_follow_what_the_stack_file_gives() -> None:
    assert of(HOST)["work_mem"] == "36MB"
    assert of(HOST, max_connections=1000)["work_mem"] == "4MB"
    assert of(HOST, shared_buffers="12GB")["work_mem"] == "12MB"
    assert of(HOST, max_wal_size="256MB")["min_wal_size"] == "32MB"
    assert of(HOST, max_wal_size="200GB")["max_slot_wal_keep_size"] == "400GB"
    assert of(HOST, max_worker_processes=3)["max_parallel_workers"] == "3"
    assert of(HOST, jit=True)["jit"] == "on"
    assert of(HOST, max_connections="many") == of(HOST), "that is refused elsewhere"


@pytest.mark.parametrize(
    ("given", "loaded"),
    [
        ("auto_explain", "auto_explain, pg_stat_statements"),
        ("$libdir/pg_stat_statements,auto_explain", "$libdir/pg_stat_statements,auto_explain"),
    ],
)
def test_the_users_libraries_stay(given: str, loaded: str) -> None:
    assert of(HOST, shared_preload_libraries=given)["shared_preload_libraries"] == loaded


def test_a_disk_of_unknown_size_gets_no_limits() -> None:
    assert not {"temp_file_limit", "max_slot_wal_keep_size"} & of(replace(HOST, disk=None)).keys()


def test_every_version_takes_the_values_for_every_machine() -> None:
    draw = random.Random(28)
    for _ in range(300):
        memory, disk = int(2 ** draw.uniform(7, 23)), int(2 ** draw.uniform(7, 30))
        machine = Capacity(memory, int(2 ** draw.uniform(0, 10)), disk, draw.random() < 0.3)
        major = draw.choice(VERSIONS)
        found = of(share_of(machine, etcd=draw.randint(0, 1)), major)
        wrong = [problem(name, value, major, patroni=True) for name, value in found.items()]
        assert not [*filter(None, wrong), *conflicts(found, major)], machine
        size = {name: values.integer(value, "MB") or 0 for name, value in found.items()}
        assert size["shared_buffers"] <= memory // 4
        assert size["min_wal_size"] < size["max_wal_size"] < size["max_slot_wal_keep_size"]
        if memory >= 4 * GB and machine.cores <= 64:
            vacuum = size["autovacuum_work_mem"] * int(found["autovacuum_max_workers"])
            sessions = 100 * size["work_mem"]
            assert size["shared_buffers"] + vacuum + sessions < 0.7 * memory, machine


def test_what_must_be_equal_follows_the_smallest_and_memory_is_each_members_own() -> None:
    large = Share(64 * GB, 4, 100 * GB, rotating=True)
    common = smallest([HOST, large])
    assert common == Share(16 * GB, 4, 100 * GB, rotating=True)
    assert memory_of_its_own(common, HOST.memory, {}) == {}
    own = memory_of_its_own(common, large.memory, {"work_mem": "8MB"})
    assert own["shared_buffers"] == "16GB"
    assert "work_mem" not in own


def test_a_small_difference_is_none() -> None:
    nearly = replace(HOST, memory=HOST.memory - 300, disk=510 * GB)
    assert remeasured({"a": HOST}, {"a": nearly, "new": nearly}) == {"a": HOST, "new": HOST}
    assert set(remeasured({}, {"a": HOST, "b": nearly}).values()) == {nearly}


def test_a_machine_that_was_not_asked_keeps_its_share_and_one_that_left_has_none() -> None:
    grown = replace(HOST, memory=32 * GB)
    before = dict.fromkeys(("away", "grown", "left"), HOST)
    assert remeasured(before, {"away": None, "grown": grown, "new": None}) == {
        "away": HOST,
        "grown": grown,
    }


def test_the_wal_follows_its_own_disk() -> None:
    share = share_of(Capacity(24 * GB, 8, 1000 * GB, wal_disk=20 * GB))
    names = ("max_wal_size", "max_slot_wal_keep_size", "temp_file_limit")
    assert [of(share)[name] for name in names] == ["2GB", "5GB", "248GB"]
    assert smallest([share, HOST]).wal_room == 20 * GB
    assert smallest([replace(share, wal_disk=900 * GB), HOST]).wal_room == HOST.disk
    assert remeasured({"a": share}, {"a": replace(share, wal_disk=21 * GB)}) == {"a": share}
