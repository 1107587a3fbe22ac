"""Two sites are swapped and swapped back, and one is lost and comes back."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.operations.promote import COMMAND, Promotion
from pgstead.operations.session import open_session
from pgstead.operations.site_pair import open_pair
from pgstead.waiting import wait
from support import lived_in
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY
from support.site_ledger import SiteLedger, writing_to
from support.sites import following, two_sites, two_stacks
from support.stack import FEW_CHECKS, LONG_STALL, Stack

LOG = logging.getLogger(__name__)

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3000)]


def promote(site: Stack, *words: str) -> Any:
    done = site.json("promote", str(site.file), "--yes", *words)
    LOG.info(done)
    return done


def refused(site: Stack, *words: str) -> str:
    done = site.run("promote", str(site.file), "--yes", *words, code=None)
    assert done.returncode != 0, done.stdout
    LOG.info(done.stderr)
    return " ".join(done.stderr.split())


def admin(site: Stack) -> str:
    return site.dsn("--admin")


def ask(site: Stack, statement: str) -> list[Any]:
    with psycopg.connect(admin(site), autocommit=True, connect_timeout=5) as session:
        cursor = session.execute(statement.encode())
        return [row[0] for row in cursor.fetchall()] if cursor.description else []


def writing(first: Stack, second: Stack) -> AbstractContextManager[SiteLedger]:
    return writing_to(admin(first), admin(second))


def swap(to: Stack, former: Stack, ledger: SiteLedger) -> None:
    """An `up` on both sides leaves it so."""
    done = promote(to)
    assert (done["way"], done["other_follows"]) == ("swap", True)
    ledger.goes_on()
    for site in (former, to):
        site.up()
    assert ask(to, "SELECT pg_is_in_recovery()") == [False]
    assert ask(former, "SELECT pg_is_in_recovery()") == [True]
    ledger.goes_on()
    assert not ledger.lost(admin(to))


def swapped_and_back(first: Stack, second: Stack) -> None:
    ask(first, "DROP TABLE IF EXISTS ledger")
    lived_in.before_backup(admin(first), slot=False)
    before = lived_in.contents(admin(first))
    with writing(first, second) as ledger:
        swap(second, first, ledger)
        swap(first, second, ledger)
    ask(first, "DROP TABLE ledger")
    after = lived_in.contents(admin(first))
    assert not lived_in.differences(before, after, unlogged=False, slots=False)


def lost_and_back(lost: Stack, other: Stack, *discard: str) -> None:
    ask(lost, "DROP TABLE IF EXISTS whose; CREATE TABLE whose AS SELECT 'both' AS site")
    wait(lambda: ask(other, "SELECT to_regclass('whose')") != [None], deadline=30, what="a table")
    lost.run("stop", str(lost.file), "--yes")
    assert "--accept-loss" in refused(other)
    aside = lost.file.rename(lost.file.with_suffix(".gone"))
    try:
        assert promote(other, "--accept-loss")["way"] == "force"
    finally:
        aside.rename(lost.file)
    ask(other, "INSERT INTO whose VALUES ('promoted')")

    lost.run("start", str(lost.file), code=None)
    wait(partial(_inserts, lost), deadline=60, what="the lost site to take writes")
    assert f"{lost.name} is a second writer" in refused(other)
    assert "later timeline" in refused(lost, "--discard", other.name)
    assert "the other site is" in refused(other, "--discard", other.name)
    assert "lost" in ask(lost, "SELECT site FROM whose")

    assert promote(other, "--discard", lost.name, *discard)["other_follows"]
    lost.becomes_whole(120)
    assert ask(lost, "SELECT site FROM whose ORDER BY 1") == ["both", "promoted"]


def _inserts(site: Stack) -> bool:
    try:
        ask(site, "INSERT INTO whose VALUES ('lost')")
    except psycopg.Error:
        return False
    return True


def _take_steps() -> None:
    """A `promote` that is killed after so many steps."""
    file, steps = sys.argv[1:]
    with open_session(Path(file), command=COMMAND) as session, open_pair(session, COMMAND) as pair:
        work = Promotion(pair)
        work.plan()
        for step in islice(work.steps(), int(steps)):
            step.run()
        os._exit(0)


@pytest.fixture(scope="module")
def sites(folder: Path) -> Iterator[tuple[Stack, Stack]]:
    with two_sites(folder, "t-promote") as both:
        yield both


@pytest.fixture
def ordered(sites: tuple[Stack, Stack]) -> tuple[Stack, Stack]:
    """The site that leads now, and the other."""
    first, second = sites
    return (second, first) if ask(first, "SELECT pg_is_in_recovery()")[0] else (first, second)


def test_sites_are_swapped_and_swapped_back(ordered: tuple[Stack, Stack]) -> None:
    swapped_and_back(*ordered)


@pytest.mark.parametrize("flags", [(), ("--new-copy",)], ids=["rewind", "new-copy"])
def test_a_lost_site_follows_again(ordered: tuple[Stack, Stack], flags: tuple[str, ...]) -> None:
    lost_and_back(*ordered, *flags)


def test_the_drill_swaps_and_swaps_back(ordered: tuple[Stack, Stack]) -> None:
    first, second = ordered
    words = ("--fault", "site-swap", "--yes", "--assert", "lost == 0")
    LOG.info(second.run("drill", str(second.file), *words).stdout)
    assert ask(first, "SELECT pg_is_in_recovery()") == [False]


def test_an_interrupted_swap_is_continued_or_taken_back(ordered: tuple[Stack, Stack]) -> None:
    first, second = ordered
    with writing(first, second) as ledger:
        for steps, goes_on in ((3, True), (3, False), (4, True), (5, True)):
            second.run(str(second.file), str(steps), program=_take_steps)
            if goes_on:
                first, second = second, first
            assert promote(first)["other_follows"]
            ledger.goes_on()
            assert not ledger.lost(admin(first))


def test_sites_on_hosts(own_folder: Path) -> None:
    cluster = {
        "postgres": {"members": 2, "allowed_networks": ["10.99.0.0/24"]},
        "etcd": {"members": 1},
        "load_balancer": {"members": 1},
        "timings": FEW_CHECKS | LONG_STALL,
    }
    with (
        hosts(dict.fromkeys(("a1", "a2", "b1", "b2"), "bookworm")) as lab,
        lab.inside(),
        two_stacks(own_folder, "t-promote") as (first, second),
    ):
        for site, letter in ((first, "a"), (second, "b")):
            places = {k: one.address for k, one in lab.hosts.items() if k.startswith(letter)}
            platform = {"kind": "hosts", "hosts": places, "http_proxy": PROXY}
            site.deadline = 1200
            site.write(cluster if site is first else following(first, cluster), platform=platform)
            site.up()
        swapped_and_back(first, second)
        lost_and_back(first, second)
