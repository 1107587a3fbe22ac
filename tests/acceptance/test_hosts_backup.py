"""A lived-in database on three hosts with Debian 13 and S3: backup, a moment, and a total loss.

It is one scenario, so that packages are installed as seldom as possible.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support import lived_in
from support.backups import catalog
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Lab
from support.lived_in import Contents, contents, differences
from support.s3 import READER, WEED, Bucket, s3
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3000),  # the system may have to be made first
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]

EARLY, LATE = "/srv/early", "/srv/late"
"""The folders of the tablespaces, on every host."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts() as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def bucket(lab: Lab, folder: Path) -> Iterator[Bucket]:
    with s3(folder / "s3", GATEWAY) as made:
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, bucket: Bucket, folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-hosts-s3", deadline=1200) as made:
        write(lab, made, {"s3": bucket.settings})
        made.up()
        yield made


def write(lab: Lab, stack: Stack, repository: dict[str, Any], **parameters: Any) -> None:
    addresses = {name: host.address for name, host in lab.hosts.items()}
    postgres = {
        "allowed_networks": ["10.99.0.0/24"],
        "parameters": lived_in.PARAMETERS | parameters,
    }
    stack.write(
        {"postgres": postgres, "load_balancer": {"members": 1}, "timings": FEW_CHECKS | LONG_STALL},
        platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
        backup={"verify": False, "repository": repository},
    )


def own_folders(lab: Lab, *folders: str) -> None:
    for host in lab.hosts.values():
        host.run("install", "-d", "-o", "postgres", "-g", "postgres", "-m", "700", *folders)


def test_a_lived_in_database_is_restored_from_a_bucket(
    lab: Lab, bucket: Bucket, stack: Stack
) -> None:
    repositories_that_not_all_can_write_are_refused(lab, bucket, stack)
    before, moment = a_year_passes(lab, bucket, stack)
    a_moment_before_the_mistake_comes_back(stack, before, moment)
    everything_comes_back_from_nothing(lab, stack)


def repositories_that_not_all_can_write_are_refused(lab: Lab, bucket: Bucket, stack: Stack) -> None:
    own_folders(lab, "/srv/backups")
    lab.hosts["db2"].run("tee", "-a", "/etc/fstab", given="nas:/x /srv/backups/nas nfs rw 0 0\n")
    for repository, reason in (
        ({"s3": bucket.settings | {"key": READER}}, "403 AccessDenied"),
        ({"folder": "/srv/backups"}, "postgres-3: the folder is not shared"),
        ({"folder": "/srv/backups/nas"}, "postgres-2: nothing is mounted on /srv/backups/nas"),
    ):
        write(lab, stack, repository)
        assert reason in stack.run("up", "--yes", code=1).stderr
    write(lab, stack, {"s3": bucket.settings})
    assert stack.plan() == {}


def a_year_passes(lab: Lab, bucket: Bucket, stack: Stack) -> tuple[Contents, datetime]:
    own_folders(lab, EARLY, LATE)
    admin = stack.dsn("--admin")
    lived_in.before_backup(admin, tablespace=EARLY)
    stack.run("backup", "--full")
    write(lab, stack, {"s3": bucket.settings}, **lived_in.RAISED_LIMITS)
    stack.up()  # restarts every member, and changes the leader
    dropped = contents(admin).durable
    moment = lived_in.after_backup(admin, tablespace=LATE)
    before = contents(admin)
    before.durable.update({k: v for k, v in dropped.items() if lived_in.DROPPED in k})
    with psycopg.connect(admin, dbname=lived_in.DATABASE) as session:
        session.execute("DELETE FROM late")
    assert not catalog(stack)["holes"]
    return before, moment


def a_moment_before_the_mistake_comes_back(
    stack: Stack, before: Contents, moment: datetime
) -> None:
    stack.run("restore", "--to", moment.isoformat(), "--yes")
    assert f"slot {lived_in.SLOT} was lost" in str(stack.status()["problems"])
    with psycopg.connect(stack.dsn("--admin"), dbname=lived_in.DATABASE) as session:
        session.execute(f"SELECT pg_create_logical_replication_slot('{lived_in.SLOT}', 'pgoutput')")
    stack.up()  # the subscriber has begun again
    every_member_has(stack, before)


def every_member_has(stack: Stack, wanted: Contents) -> None:
    stack.becomes_whole(120)
    admin = stack.dsn("--admin")
    assert differences(wanted, contents(admin), unlogged=False, slots=False) == []
    for member in stack.status()["members"]:
        if member["machine"].startswith("postgres-"):
            host, _, port = member["address"].partition(":")
            own = make_conninfo(admin, host=host, port=port, target_session_attrs="any")
            assert differences(wanted, contents(own), unlogged=False, slots=False) == []


def everything_comes_back_from_nothing(lab: Lab, stack: Stack) -> None:
    admin = stack.dsn("--admin")
    with psycopg.connect(admin, dbname=lived_in.DATABASE, autocommit=True) as session:
        session.execute("UPDATE late SET what = 'after the restore'")
        (last,) = session.execute("SELECT pg_walfile_name(pg_switch_wal())").fetchall()[0]
        archived = "SELECT last_archived_wal >= %s FROM pg_stat_archiver"
        wait(
            lambda: bool(session.execute(archived, [last]).fetchall()[0][0]),
            deadline=120,
            what="the last WAL to be archived",
        )
    before = contents(admin)
    (stack.folder / "passphrase").write_text(stack.run("state", "passphrase").stdout)
    for host in lab.hosts.values():
        host.power_off()
    for host in lab.hosts.values():
        host.reinstall()
    shutil.rmtree(stack.folder / ".pgstead")
    shutil.rmtree(stack.folder / "home")
    (stack.folder / "home").mkdir()

    stack.run("restore", "--from", "s3://backups", "--passphrase-file", "passphrase", "--yes")
    every_member_has(stack, before)
    assert stack.plan() == {}
    assert [one["state"] for one in stack.json("backups", "--all")].count("in use") == 1
