"""Copies on the host of their original, whose repository is a directory there."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from support.backups import backed_up, execute
from support.hosts.fixtures import hosts
from support.hosts.lab import Host
from support.hosts.stacks import own_sockets, platform
from support.stack import FEW_CHECKS, Stack, stack_in
from support.staging import staging_copy, unmade_copy

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1800)]

REPOSITORY = "/srv/backups"
PASSPHRASE = "the passphrase of production"
CLUSTER = {"postgres": {"members": 1}, "etcd": {"members": 1}, "timings": FEW_CHECKS}


def test_copies_beside_their_original(tmp_path: Path) -> None:
    systems = {"db1": "bookworm", "db2": "bookworm"}
    with hosts(systems, with_packages=systems) as lab, lab.inside():
        host, environment = lab.hosts["db1"], own_sockets(lab) | {"PGSTEAD_PASSPHRASE": PASSPHRASE}
        host.run("install", "-d", "-o", "postgres", REPOSITORY)
        with stack_in(tmp_path, "t-copies", environment=environment, deadline=600) as stack:
            backup = {"repository": {"folder": REPOSITORY}, "verify": False}
            stack.write(CLUSTER, platform=platform(lab, "db1"), backup=backup)
            stack.up()
            backed_up(stack)
            execute(stack.dsn(), "CREATE TABLE people AS SELECT 'real' AS name")
            an_unfit_host_is_refused(stack, lab.hosts["db2"])
            a_staging_copy_only_reads_the_repository(stack, host)
            a_plain_copy_gets_other_ports(stack)
            assert execute(stack.dsn(), "TABLE people") == ["real"]
            assert stack.plan() == {}


def an_unfit_host_is_refused(stack: Stack, spare: Host) -> None:
    with unmade_copy(stack) as copy:
        assert "there is no host db2" in copy.make("db2", code=2).stderr
        assert "cannot read the backups" in copy.make(f"db2={spare.address}", code=1).stderr
        assert not list(stack.folder.rglob(f"{copy.name}*"))


def a_staging_copy_only_reads_the_repository(stack: Stack, host: Host) -> None:
    def folders_and_timelines() -> list[str]:
        words = ("find", REPOSITORY, "-type", "d", "-o", "-name", "*.history")
        return sorted(host.run(*words).stdout.splitlines())

    before = folders_and_timelines()
    with staging_copy(stack, "db1", {"app": "UPDATE people SET name = 'masked'"}) as copy:
        copy.refresh()
        assert execute(copy.dsn(), "TABLE people") == ["masked"]
        assert copy.status("--wait", "60", code=0)["problems"] == []
        assert copy.plan() == {}
        assert PASSPHRASE not in copy.run("state", "passphrase", str(copy.file)).stdout
        assert PASSPHRASE in stack.run("state", "passphrase", str(stack.file)).stdout
    assert folders_and_timelines() == before


def a_plain_copy_gets_other_ports(stack: Stack) -> None:
    with unmade_copy(stack) as copy:
        copy.run(*copy.restore_words)
        assert yaml.safe_load(copy.file.read_text())["platform"]["port_offset"] > 0
        assert execute(copy.dsn(), "TABLE people") == ["real"]
        backed_up(copy)
