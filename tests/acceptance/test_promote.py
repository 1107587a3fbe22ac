"""A server moves in; two sites are swapped and swapped back, and one is lost and comes back."""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
import pytest

from pgstead.agent.patroni.skipped_timelines import SKIPPED
from pgstead.clusters.groups import patch_config
from pgstead.clusters.patroni import view as patroni_view
from pgstead.waiting import wait
from support import lived_in
from support.backups import execute
from support.closed import trying
from support.members import members
from support.outside import debian_style
from support.site_ledger import Rows, writing_to
from support.sites import following, scope_of, two_sites, two_stacks
from support.stack import SMALL, Stack
from support.swaps import (
    admin,
    ask,
    promote,
    refused,
    swapped_and_back,
    take_steps,
    up_keeps_the_roles,
    writing,
)

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

Sites = tuple[Stack, Stack]

OLD = {"owner": "app", "extensions": ["citext"], "grants": {"ada": "read"}}
LISTED = {"roles": {"ada": {}}, "databases": {"old": OLD}}
"""What the files of both sites have after a move."""


def with_postgres(**keys: object) -> dict[str, Any]:
    return {**SMALL, "postgres": {**SMALL["postgres"], **keys}}


@pytest.fixture(scope="module")
def sites(folder: Path) -> Iterator[Sites]:
    with two_sites(folder, "t-promote") as both:
        lived_in.before_backup(admin(both[0]), slot=False)
        yield both


@pytest.fixture
def ordered(sites: Sites) -> Sites:
    """The site that leads now, and the other."""
    first, second = sites
    for one in sites:
        one.becomes_whole(120)
    return (second, first) if ask(first, "SELECT pg_is_in_recovery()")[0] else (first, second)


@dataclass(frozen=True)
class Move:
    """The outcome of a move into `site` by `follow: {url}`. `second` has no file yet."""

    site: Stack
    second: Stack
    lost: Rows
    differences: list[str]
    source_is_a_standby: bool


@pytest.fixture(scope="module")
def move() -> Iterator[Move]:
    """A site follows a lived-in server, and is promoted while clients write to both."""
    with (
        TemporaryDirectory(prefix="pgstead-") as folder,
        two_stacks(Path(folder), "t-move") as (site, second),
    ):
        with debian_style(wal_level="replica") as source:
            lived_in.before_backup(source.url, slot=False)
            follow = {"url": "${env:OLD}", "ca": f"${{file:{source.authority}}}"}
            site.environment["OLD"] = source.url
            site.write(with_postgres(follow=follow))
            try:
                site.up()
                lived_in.after_backup(source.url)
                before = lived_in.contents(source.url)
                target = site.dsn("--admin", "--database", "postgres")
                with writing_to(source.url, target) as ledger:
                    promote(site)
                    source.start()
                    ledger.goes_on()
                is_standby = source.sql("SELECT pg_is_in_recovery()") == [(True,)]
            finally:
                site.write(with_postgres(**LISTED))  # the source's authority goes with its folder
        site.up()
        changed = lived_in.differences(
            before, lived_in.contents(target), unlogged=False, slots=False
        )
        yield Move(site, second, ledger.lost(target), changed, is_standby)


@pytest.mark.guards_data
def test_a_server_that_is_followed_by_its_url_moves_in(move: Move) -> None:
    """`test_follow_url.py` has the variants."""
    assert not move.lost
    assert [change for change in move.differences if "was absent" not in change] == []
    assert move.source_is_a_standby
    assert move.site.plan() == {}


@pytest.mark.guards_data
def test_sites_are_swapped_and_swapped_back(move: Move) -> None:
    move.second.write(following(move.site, with_postgres(**LISTED)))
    move.second.up()
    for site in (move.site, move.second):
        site.becomes_whole(120)
    swapped_and_back(move.site, move.second)
    _differences_are_named(move.site, move.second)


def _differences_are_named(first: Stack, second: Stack) -> None:
    own = {"timezone": "Asia/Tokyo", "work_mem": "9MB", "app.key": "not to be shown"}
    roles = {"ada": {"drop": True}, "bob": {}}
    first.write(with_postgres(parameters=own, roles=roles, databases={"old": {"drop": True}}))
    warned = " ".join(first.run("up", str(first.file), "--yes").stderr.split())
    assert "still lists role ada" in warned
    assert "still lists database old" in warned

    done = second.run("promote", str(second.file), "--yes", "--format", "json")
    found = {one["what"]: one for one in json.loads(done.stdout)["differences"]}
    grant = "grant to role ada in database old"
    assert found.keys() == {"app.key", "timezone", "role ada", "database old", grant, "role bob"}
    assert "the swap changes timezone: Asia/Tokyo -> " in done.stderr
    assert "role ada is in this site's file, but does not exist" in done.stderr
    assert own["app.key"] not in done.stdout + done.stderr
    planned = " ".join(second.run("plan", str(second.file), code=None).stdout.split())
    assert "role ada did not exist when this site was promoted" in planned
    assert "database old did not exist" in planned
    assert "changed by hand" not in planned


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("flags", "unseen"),
    [((), False), (("--new-copy",), False), ((), True)],
    ids=["rewind", "new-copy", "second-writer"],
)
def test_a_lost_site_follows_again(ordered: Sites, flags: tuple[str, ...], *, unseen: bool) -> None:
    lost, other = ordered
    ask(lost, "DROP TABLE IF EXISTS whose; CREATE TABLE whose AS SELECT 'both' AS site")
    wait(lambda: ask(other, "SELECT to_regclass('whose')") != [None], deadline=30, what="a table")
    other.run("stop", str(other.file), "--yes")
    assert inserts(lost)
    lost.run("stop", str(lost.file), "--yes")
    other.run("start", str(other.file), code=None)
    assert "--accept-loss" in refused(other)
    aside = lost.file.rename(lost.file.with_suffix(".gone"))
    try:
        assert promote(other, "--accept-loss")["way"] == "force"
    finally:
        aside.rename(lost.file)
    ask(other, "INSERT INTO whose VALUES ('promoted')")

    (it_is_a_second_writer if unseen else it_stays_closed)(lost, other)
    assert "the other site is" in refused(other, "--discard", other.name)

    assert promote(other, "--discard", lost.name, *flags)["other_follows"]
    found = members(lost)
    for machine in found.postgres:
        assert found.one(machine, "SELECT status FROM pg_stat_wal_receiver") == "streaming"
    lost.becomes_whole(120)
    assert ask(lost, "SELECT site FROM whose ORDER BY 1") == ["both", "promoted"]
    wait(partial(remembers_to_follow, lost), deadline=60, what="Patroni's own copies")
    assert execute(lost.dsn(), "SELECT 1") == [1]


def it_stays_closed(lost: Stack, other: Stack) -> None:
    """Also after an `up`, and after a start at which the other site cannot be reached."""
    write = "INSERT INTO whose VALUES ('astray') RETURNING site"
    with trying(write, admin(lost), lost.dsn("--admin", "--direct")) as written:
        lost.run("start", str(lost.file), code=None)
        closed = f"{lost.name} is closed to applications"
        wait(lambda: closed in str(lost.status()), deadline=60, what="the site to be closed")
        assert closed in str(other.status())
        lost.up()
        for site in (other, lost):
            site.run("stop", str(site.file), "--yes")
        for site in (lost, other):
            site.run("start", str(site.file), code=None)
    assert not written
    with pytest.raises(psycopg.OperationalError, match="rejects connection"):
        psycopg.connect(lost.dsn("--direct"), target_session_attrs="any").close()
    assert ask(lost, "SELECT site FROM whose ORDER BY 1") == ["both", "lost"]
    assert "is back, and closed" in refused(other)
    assert "is closed" in refused(lost)


def it_is_a_second_writer(lost: Stack, other: Stack) -> None:
    """It starts while the promoted site is down, which must not close in turn."""
    other.run("stop", str(other.file), "--yes")
    for site in (lost, other):
        site.run("start", str(site.file), code=None)
    wait(partial(inserts, lost), deadline=60, what="the lost site to take writes")
    assert "two sites take writes" in str(other.status())
    assert f"{lost.name} is a second writer" in refused(other)
    assert "later timeline" in refused(lost, "--discard", other.name)


@pytest.mark.exhaustive
def test_a_closed_site_leads_again_if_the_promoted_one_is_lost_too(ordered: Sites) -> None:
    first, second = ordered
    for lost, other in ((first, second), (second, first)):
        lost.run("stop", str(lost.file), "--yes")
        promote(other, "--accept-loss")
        lost.run("start", str(lost.file), code=None)
        assert "is back, and closed" in refused(other)
        assert execute(other.dsn(), "SELECT pg_is_in_recovery()") == [False]
    assert promote(first, "--discard", second.name)["other_follows"]


@pytest.mark.exhaustive
def test_a_lost_site_closes_once_it_can_ask(ordered: Sites) -> None:
    lost, other = ordered
    ask(lost, "DROP TABLE IF EXISTS whose; CREATE TABLE whose (site text)")
    lost.run("stop", str(lost.file), "--yes")
    promote(other, "--accept-loss")
    hooks = {file: file.read_text() for file in lost.root.glob("machines/*/etc/patroni/hooks.json")}
    late = {}
    for file, text in hooks.items():  # it cannot ask until the other site's authority is there
        settings = json.loads(text)
        authority = Path(settings["other_site"]["ca"])
        late[authority] = authority.with_suffix(".late")
        settings["other_site"]["ca"] = str(late[authority])
        file.write_text(json.dumps(settings))
    lost.run("start", str(lost.file), code=None)
    wait(partial(inserts, lost), deadline=60, what="the lost site to take writes")
    for authority, link in late.items():
        link.symlink_to(authority)
    closed = f"{lost.name} is closed to applications"
    wait(lambda: closed in str(lost.status()), deadline=90, what="the site to be closed")
    wait(lambda: not inserts(lost), deadline=60, what="its writes to stop")
    for file, text in hooks.items():
        file.write_text(text)
    assert promote(other, "--discard", lost.name)["other_follows"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP], ids=["ctrl-c", "hangup"])
def test_a_signal_does_not_leave_both_sites_closed(ordered: Sites, number: int) -> None:
    first, second = ordered
    with writing(first, second) as ledger:
        with second.start("promote", str(second.file), "--yes") as command:
            assert command.stderr is not None
            assert any("has the last record" in line for line in command.stderr)
            command.send_signal(number)
            command.communicate(timeout=300)
        assert command.returncode == (130 if number == signal.SIGINT else 0)
        assert ask(second, "SELECT pg_is_in_recovery()") == [False]
        ledger.goes_on()
        assert not ledger.lost(second.dsn())


@pytest.mark.exhaustive
def test_a_password_that_the_other_site_was_not_told_stays(own_folder: Path) -> None:
    with two_sites(own_folder, "t-stale") as (first, second):
        second.run("switchover", str(second.file), "--yes", "--to", standby_of(second))
        second.write(following(first, with_postgres(parameters={"work_mem": "9MB"})))
        first.write(SMALL, passwords={"application": {"generation": 2}})
        assert "not brought up to date" in first.run("up", str(first.file), "--yes").stderr
        verifier = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'"
        renewed = ask(first, verifier)
        assert "has another password for app" in refused(second)
        first.run("stop", str(first.file), "--yes")
        assert "password of app" in str(promote(second, "--accept-loss")["warnings"])
        second.up()
        assert ask(second, verifier) == renewed
        assert execute(second.dsn(), "SELECT 1") == [1]
        assert second.plan() == {}


def standby_of(site: Stack) -> str:
    """By the name that `status` shows."""
    return next(name for name, role in site.roles().items() if "leader" not in role)


def inserts(site: Stack) -> bool:
    try:
        ask(site, "INSERT INTO whose VALUES ('lost')")
    except psycopg.Error:
        return False
    return True


def remembers_to_follow(site: Stack) -> bool:
    """With these files Patroni fills an etcd that has lost its data."""
    files = list(site.root.glob("machines/**/patroni.dynamic.json"))
    assert files
    return all("standby_cluster" in json.loads(one.read_text()) for one in files)


@pytest.mark.exhaustive
def test_the_drill_swaps_and_swaps_back(ordered: Sites) -> None:
    first, second = ordered
    second.run("drill", str(second.file), "--fault", "site-swap", "--yes", "--assert", "lost == 0")
    assert ask(first, "SELECT pg_is_in_recovery()") == [False]


@pytest.mark.exhaustive
def test_an_interrupted_swap_is_continued_or_taken_back(ordered: Sites) -> None:
    first, second = ordered
    with writing(first, second) as ledger:
        for steps, goes_on in ((3, True), (3, False), (4, True), (5, True)):
            second.run(str(second.file), str(steps), program=take_steps)
            if goes_on:
                first, second = second, first
            assert promote(first)["other_follows"]
            ledger.goes_on()
            assert not ledger.lost(first.dsn())


@pytest.mark.exhaustive
def test_a_site_starts_again_after_a_forced_promotion_was_killed_halfway(
    ordered: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = ordered
    monkeypatch.setenv("HOME", str(first.folder / "home"))
    scope = scope_of(second)
    patch_config(scope, {SKIPPED: 200})
    second.run("stop", str(second.file), "--yes")
    second.run("start", str(second.file))
    second.becomes_whole(120)
    assert promote(second)["timeline"] == 201
    assert SKIPPED not in (patroni_view.config(scope) or {})


@pytest.mark.exhaustive
def test_restarts_and_a_lost_etcd_undo_no_promotion(sites: Sites) -> None:
    """Each site's `bootstrap.yml` says the opposite."""
    first, second = sites
    promote(second)
    for site in sites:
        site.run("stop", str(site.file), "--yes")
        site.run("start", str(site.file))
    up_keeps_the_roles(second, first)
    for site in sites:
        site.becomes_whole(120)
        site.run("stop", str(site.file), "--yes")
        (data,) = site.machine("etcd-1").glob("**/member")
        shutil.rmtree(data)
        site.up("--recreate", f"etcd.{site.name}", "--recreate", f"patroni.{site.name}")
    up_keeps_the_roles(second, first)
    for site in sites:
        site.becomes_whole(120)


@pytest.mark.exhaustive
def test_sites_that_are_lost_for_good_are_made_anew(own_folder: Path) -> None:
    """The first as a copy of the promoted one; then that one from its backups."""
    with TemporaryDirectory(prefix="pgstead-sites-") as shared:
        Path(shared).chmod(0o777)
        backup = {"verify": False, "repository": {"folder": f"{shared}/backups"}}
        with two_sites(own_folder, "t-anew", backup=backup) as (first, second):
            ask(first, "CREATE TABLE kept AS SELECT 1 AS id")
            is_there = "SELECT to_regclass('kept') IS NOT NULL"
            wait(lambda: ask(second, is_there)[0], deadline=30, what="a table")
            first.run("stop", str(first.file), "--yes")
            promote(second, "--accept-loss")
            first.run("destroy", str(first.file), "--yes", "--delete-data")
            first.write(following(second), backup=backup)
            first.up()
            up_keeps_the_roles(second, first)
            for site in (first, second):
                assert promote(site)["other_follows"]
            assert first.plan() == second.plan() == {}

            second.run("backup", str(second.file))
            for site in (first, second):
                site.run("destroy", str(site.file), "--yes", "--delete-data")
            again = ("restore", str(second.file), "--from", f"{shared}/backups", "--yes")
            assert "remove `follow`" in second.run(*again, code=None).stderr
            second.write(SMALL, backup=backup)
            second.run(*again)
            assert ask(second, "UPDATE kept SET id = 2 RETURNING id") == [2]
            second.becomes_whole(120)
