"""Two sites of three hosts each, under load: swapped, swapped back, and one loses its power.

Both are strictly synchronous, have a pooler, and share a bucket for their backups.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from itertools import product
from pathlib import Path

import pytest

from pgstead.waiting import wait
from support import lived_in
from support.backups import SLOWLY, backed_up, catalog
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Host, Lab
from support.s3 import WEED, s3
from support.sites import following, two_stacks
from support.stack import FEW_CHECKS, LONG_STALL, Stack
from support.swaps import (
    LOG,
    admin,
    ask,
    promote,
    refused,
    swapped_and_back,
    up_keeps_the_roles,
    writing,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3000),
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]

CLUSTER = {
    "postgres": {"allowed_networks": ["10.99.0.0/24"], "synchronous": {"strict": True}},
    "load_balancer": {"members": 1, "pooler": {}},
    "timings": FEW_CHECKS | LONG_STALL,
}
TABLESPACE = "/srv/early"
NOTES = "SELECT note FROM notes ORDER BY 1"


def hosts_of(lab: Lab, site: Stack) -> list[Host]:
    return [one for name, one in lab.hosts.items() if name.startswith(site.folder.name)]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    names = ("a1", "a2", "a3", "b1", "b2", "b3")
    with hosts(dict.fromkeys(names, "bookworm")) as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def sites(lab: Lab, folder: Path) -> Iterator[tuple[Stack, Stack]]:
    with (
        s3(folder / "s3", GATEWAY) as bucket,
        two_stacks(folder, "t-promote", deadline=1200) as (first, second),
    ):
        for site, cluster in ((first, CLUSTER), (second, following(first, CLUSTER))):
            places = {one.name: one.address for one in hosts_of(lab, site)}
            site.write(
                cluster,
                platform={"kind": "hosts", "hosts": places, "http_proxy": PROXY},
                backup={"verify": False, "repository": {"s3": bucket.settings}},
            )
            site.up()
            for host in hosts_of(lab, site):
                host.run("install", "-d", "-o", "postgres", "-m", "700", TABLESPACE)
        yield first, second


def test_sites_on_hosts(lab: Lab, sites: tuple[Stack, Stack]) -> None:
    first, second = sites
    lived_in.before_backup(admin(first), tablespace=TABLESPACE, slot=False)
    ask(first, "CREATE TABLE notes (note text)")
    backed_up(first)
    swapped_and_back(first, second, pooled=True)
    before = note(first, "0 before")
    ask(first, "COMMENT ON TABLE notes IS 'a later commit'")
    ask(first, "SELECT pg_switch_wal()")  # the archive may lack the file in which the sites part
    a_site_loses_its_power_under_load(lab, first, second)
    moment = note(second, "1 promoted")
    note(second, "2 later")
    it_comes_back_closed(lab, first, second)
    it_follows_again(first, second)
    it_follows_again(first, second, "--new-copy")
    each_archive_has_the_time_of_its_site(first, second, before)
    a_moment_after_the_skipped_timelines_is_restored(first, second, moment)


def note(site: Stack, text: str) -> datetime:
    """Write it; gives a moment after that."""
    ask(site, f"INSERT INTO notes VALUES ('{text}')")
    moment: datetime = ask(site, "SELECT now()")[0]
    return moment


def a_site_loses_its_power_under_load(lab: Lab, lost: Stack, other: Stack) -> None:
    """Only rows that were confirmed after the commit that `promote` names are missing."""
    with writing(lost, other, pooled=True) as ledger:
        for host, far in product(hosts_of(lab, lost), hosts_of(lab, other)):
            host.run("ip", "route", "add", "blackhole", f"{far.address}/32")
        ledger.goes_on()  # these rows do not arrive
        for host in hosts_of(lab, lost):
            host.power_off()
        why = refused(other)
        assert f"The last commit that {other.name} has is from" in why
        assert "--accept-loss" in why
        done = promote(other, "--accept-loss")
        ledger.goes_on()
    missing = ledger.lost(other.dsn())
    LOG.info("%d confirmed rows are lost", len(missing))
    last = datetime.fromisoformat(done["last_commit"]).timestamp()
    assert min(missing.values()) > last
    other.up()
    assert ask(other, "SELECT pg_is_in_recovery()") == [False]
    backed_up(other)


def it_comes_back_closed(lab: Lab, lost: Stack, other: Stack) -> None:
    for host in hosts_of(lab, lost):
        host.power_on()
    wait(
        lambda: all("is closed to applications" in str(one.status()) for one in (other, lost)),
        deadline=300,
        what="both sites to name the other",
        interval=SLOWLY,
    )
    for site in (lost, other):
        site.up()
    assert f"{lost.name} is back, and closed" in refused(other)


def it_follows_again(lost: Stack, other: Stack, *words: str) -> None:
    assert promote(other, "--discard", lost.name, *words)["other_follows"]
    lost.becomes_whole(300)
    up_keeps_the_roles(other, lost)
    assert ask(lost, NOTES) == ["0 before", "1 promoted", "2 later"]
    ours, theirs = (lived_in.contents(admin(one)) for one in (other, lost))
    assert lived_in.differences(ours, theirs, unlogged=False, slots=False) == []


def each_archive_has_the_time_of_its_site(lost: Stack, other: Stack, before: datetime) -> None:
    """That of the lost site lacks only the time since it was lost, until it has led again."""
    promote(lost)
    wait(lambda: is_restorable(lost), deadline=180, what="a new backup", interval=SLOWLY)
    assert all(one["begin"] > before.timestamp() for one in catalog(lost)["holes"])
    lost.run("restore", str(lost.file), "--to", before.isoformat(), "--preview")
    promote(other)
    ask(other, "SELECT pg_switch_wal()")
    other.becomes_whole(300)
    assert catalog(other)["holes"] == []


def is_restorable(site: Stack) -> bool:
    """Whether its archive has WAL of the present timeline, and a backup leads there."""
    ask(site, "SELECT pg_switch_wal()")
    (timeline,) = ask(site, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
    (last,) = ask(site, "SELECT coalesce(last_archived_wal, '') FROM pg_stat_archiver")
    is_archived = last.startswith(timeline) and not last.endswith((".history", ".partial"))
    return is_archived and all(one["end"] for one in catalog(site)["holes"])


def a_moment_after_the_skipped_timelines_is_restored(
    first: Stack, second: Stack, moment: datetime
) -> None:
    first.run("stop", str(first.file), "--yes")
    second.run("restore", str(second.file), "--to", moment.isoformat(), "--yes")
    assert ask(second, NOTES) == ["0 before", "1 promoted"]
