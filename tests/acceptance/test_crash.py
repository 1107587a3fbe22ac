"""pgstead killed with SIGKILL before and after every step: a rerun ends in the same place."""

import shutil
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg
import pytest

from pgstead.clusters.etcd.membership import promotion_refused
from pgstead.modules.parts.etcd_versions import release_of
from pgstead.run import run
from support.killed import assert_whole, killed_at_every_step, rows
from support.ledger import writing
from support.stack import UNTUNED, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

DEADLINE = 600.0
"""Seconds for a command that is begun some dozens of times, where others get four minutes."""

MACHINES = {"etcd-1", "postgres-1", "postgres-2", "load-balancer-1"}
GROWN: dict[str, Any] = {
    "postgres": {"members": 3, "parameters": {"max_connections": 120, "work_mem": "8MB"}},
    "etcd": {"members": 2},
    "load_balancer": {"members": 1, "max_connections": 500},
}
SHRUNK: dict[str, Any] = {**UNTUNED, "postgres": {**GROWN["postgres"], "members": 2}}
NONE = {"enabled": False}
"""No sentinel: its machine's steps are as any other's."""


def both(steps: set[str]) -> set[str]:
    return {f"{when} {step}" for when in ("before", "after") for step in steps}


def replace_authority(stack: Stack) -> set[str]:
    """In its three runs; the first, in which etcd restarts, is killed."""
    authorities = {stack.name: {"generation": 2}}
    stack.write(SHRUNK, sentinel=NONE, certificate_authorities=authorities)
    killed = killed_at_every_step(stack, "up")
    for _ in range(2):
        stack.up()
    return killed


def test_up_and_destroy(own_folder: Path) -> None:
    with stack_in(own_folder, "c-up", deadline=DEADLINE) as stack:
        stack.write(UNTUNED, sentinel=NONE)
        killed = killed_at_every_step(stack, "up")
        assert killed >= both(
            {
                "machine.etcd-1: write the files of etcd-1",
                "machine.load-balancer-1: start load-balancer-1",
                "machine.postgres-2: wait until postgres-2 is ready",
                f"etcd.{stack.name}: users and authentication of etcd cluster {stack.name}",
                f"patroni.{stack.name}: wait until Patroni cluster {stack.name} is complete",
                f"patroni.{stack.name}: write all data to disk",
                f"postgres.{stack.name}: roles and databases",
                "StoredMaterials.save",
                "StoredMaterials.mark_applied",
            }
        )
        assert_whole(stack, MACHINES)
        root = stack.root
        with psycopg.connect(stack.dsn(), autocommit=True) as session:
            session.execute("CREATE TABLE kept AS SELECT 42 AS id")
        assert_kept(stack, root)
        stack.up()
        with psycopg.connect(stack.dsn()) as session:
            assert session.execute("SELECT id FROM kept").fetchone() == (42,)


def assert_kept(stack: Stack, root: Path) -> None:
    """Destroyed without a word about data: it is there once, and nothing else."""
    killed = killed_at_every_step(stack, "destroy")
    assert {f"after machine.{name}: stop {name}" for name in MACHINES} <= killed
    assert both({"LocalPlatform.dispose"}) <= killed
    assert not stack.processes()
    assert rows(stack) == {}
    assert [each.name for each in root.iterdir()] == ["machines"]
    kept = {each.name for each in (root / "machines").iterdir()}
    assert kept == MACHINES - {"load-balancer-1"}
    assert len(list(root.rglob("PG_VERSION"))) >= 2


def test_changes_and_destroy_with_data(own_folder: Path) -> None:
    # With some releases of etcd, Debian 13's among them, pgstead adds no member to a single one.
    release = release_of(run(["etcd", "--version"]).stdout) or ""
    grows = promotion_refused(release) is None

    def of_etcd(*steps: str) -> tuple[str, ...]:
        return steps if grows else ()

    with stack_in(own_folder, "c-change", deadline=DEADLINE) as stack:
        stack.write(UNTUNED, sentinel=NONE)
        stack.up()
        setting = f"patroni.{stack.name}: set postgresql.parameters.max_connections"
        with writing(stack.dsn()), patch.dict(stack.environment, UNDISTURBED=setting):
            stack.write(GROWN if grows else {**GROWN, "etcd": UNTUNED["etcd"]}, sentinel=NONE)
            killed = killed_at_every_step(stack, "up")
        assert killed >= both(
            {
                setting,
                *of_etcd(
                    f"machine.etcd-2: announce etcd-2 to etcd cluster {stack.name} as a learner",
                    "machine.etcd-2: promote etcd-2 to a voting member",
                ),
                "machine.postgres-3: write postgres-3's data to disk",
                "machine.load-balancer-1: reload haproxy",
                *of_etcd("machine.postgres-1: reload patroni"),
            }
        )
        for step in ("restart PostgreSQL of postgres-", "switch over from postgres-"):
            assert any(point.startswith(f"after patroni.{stack.name}: {step}") for point in killed)
        assert_whole(stack, {*MACHINES, *of_etcd("etcd-2"), "postgres-3"})
        with writing(stack.dsn()):
            stack.write(SHRUNK, sentinel=NONE)
            killed = killed_at_every_step(stack, "up")
        assert killed >= both(
            {
                *of_etcd(f"machine.etcd-2: remove etcd-2 from etcd cluster {stack.name}"),
                "machine.postgres-3: stop postgres-3",
                "machine.postgres-3: drop the replication slot of postgres-3",
            }
        )
        assert_whole(stack, MACHINES)
        with writing(stack.dsn()):
            killed = replace_authority(stack)
        assert killed >= both({"machine.etcd-1: restart etcd", "StoredMaterials.mark_trusted"})
        assert_whole(stack, MACHINES)
        shutil.rmtree(stack.root / "kept")
        killed_at_every_step(stack, "destroy", "--delete-data")
        assert not stack.processes()
        assert rows(stack) == {}
        assert not list(Path("/var/lib/pgstead").glob(f"{stack.name}-*"))
