"""What watches a cluster that follows another, what runs on it, and the backups of both sites."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
import pytest

from pgstead.agent.alerts.sites_task import SiteAlerts
from pgstead.agent.daemon.main import load_agent
from pgstead.modules.agent.alerts import alerts_settings
from pgstead.modules.agent.software import SETTINGS
from pgstead.operations.session import open_session
from pgstead.waiting import wait
from support.backups import SLOWLY, backed_up, catalog
from support.sites import two_sites
from support.stack import SMALL, Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.backups,
    pytest.mark.timeout(1800),
]

CLUSTER = {**SMALL, "load_balancer": {"members": 1, "pooler": {}, "read_only": {"enabled": True}}}

NEWEST = "SELECT note FROM notes ORDER BY at DESC LIMIT 1"
MOMENTS = "SELECT note || '@' || lead(at, 1, at) OVER (ORDER BY at) FROM notes"
"""For each note, when it was the newest: at the start of the next one's transaction."""


@contextmanager
def watched_sites(folder: Path) -> Iterator[tuple[Stack, Stack]]:
    """They share a repository, and append their alerts to a file beside it."""
    with TemporaryDirectory(prefix="pgstead-sites-") as shared:
        Path(shared).chmod(0o777)
        (folder / "told").symlink_to(f"{shared}/told")
        backup = {"verify": False, "repository": {"folder": f"{shared}/backups"}}
        alerts = {"command": f"cat >> {shared}/told"}
        with two_sites(folder, "t-standby", CLUSTER, backup=backup, alerts=alerts) as both:
            yield both


def test_a_site_is_watched_and_backed_up_through_swaps(tmp_path: Path) -> None:
    with watched_sites(tmp_path) as (first, second):
        each_names_the_other(first, second)
        every_port_reads(first, second)
        what_cannot_work_is_refused(first, second)
        the_follower_keeps_no_wal(first, second)
        the_follower_changes_its_leader(first, second)
        a_lost_stream_is_told_on_both_sides(first, second)
        swaps_leave_no_gap(first, second)
        each_archive_has_what_the_other_site_wrote(first, second)


def until(holds: Callable[[], object], what: str) -> None:
    wait(lambda: bool(holds()), deadline=180, what=what, interval=SLOWLY)


def sql(stack: Stack, text: str, *words: str) -> str:
    return stack.run("psql", str(stack.file), *words, "--", "-XqAtc", text).stdout.strip()


def new_segment(stack: Stack, note: str) -> None:
    sql(stack, "CREATE TABLE IF NOT EXISTS notes (note text, at timestamptz DEFAULT now())")
    sql(stack, f"INSERT INTO notes VALUES ('{note}')")
    sql(stack, "SELECT pg_switch_wal()", "--admin")


def with_role(stack: Stack, role: str) -> str:
    return next(machine for machine, one in stack.roles().items() if one == role)


def found_by_agent(stack: Stack, machine: str) -> str:
    """What the leader's task `alerts` would publish on a host."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(stack.folder / "home"))
        with open_session(stack.file) as session:
            own = json.loads(session.local_platform.reach(machine).read(SETTINGS) or "")
            settings = alerts_settings(session.stack, session.machine(machine), session.machines)
    agent = load_agent({**own, "folder": str(stack.folder)})
    with closing(agent.etcd()) as etcd:
        alerts = SiteAlerts(agent, {**settings, "backups": None}, etcd)
        assert not alerts._read()
        alerts.follows = "standby_cluster" in alerts.stored("config")
        found = alerts._as_leader()
    assert found is not None
    return " ".join(found["problems"].values())


def each_names_the_other(first: Stack, second: Stack) -> None:
    backed_up(first)
    for stack, other in ((first, second), (second, first)):
        stack.becomes_whole()
        status = stack.status()
        (link,) = status["sites"]
        assert (link["site"], link["streaming"]) == (other.name, True)
        assert link["follows"] == status["follows"] == (stack is second)
        assert link["lag"] is not None
    table = second.run("status", str(second.file)).stdout
    assert f"follows {first.name} at" in table
    assert "none are taken here" in table
    assert not found_by_agent(second, with_role(second, "standby leader"))
    assert not found_by_agent(first, first.leader())


def every_port_reads(first: Stack, second: Stack) -> None:
    new_segment(first, "first")
    for words in ((), ("--read-only",), ("--pooled",)):
        until(partial(sql, second, "SELECT to_regclass('notes')", *words), "the table")
    write = ("psql", str(second.file), "--", "-c", "DELETE FROM notes")
    assert "read-only transaction" in second.run(*write, code=1).stderr
    assert "notes" in second.run("inspect", "tables", str(second.file)).stdout
    second.run("inspect", "activity", str(second.file))


def what_cannot_work_is_refused(first: Stack, second: Stack) -> None:
    def refusal(stack: Stack, command: str, *words: str) -> str:
        done = stack.run(*command.split(), str(stack.file), *words, code=None)
        assert done.returncode != 0, command
        return " ".join(done.stderr.split())

    for words in (
        ("backup",),
        ("backup verify",),
        ("restore-point", "now"),
        ("restore", "--latest", "--yes"),
        ("upgrade", "--check"),
        ("reindex", "--yes"),
        ("drill", "--all", "--yes"),
    ):
        assert f"{second.name} follows another site, so" in refusal(second, *words)
    for words in (("restore", "--latest", "--yes"), ("upgrade", "--check")):
        assert f"{second.name} follows {first.name}, and could not" in refusal(first, *words)


def nothing_waits(stack: Stack) -> None:
    """Each member has had the last segment, and is done with all."""
    until(lambda: not list(stack.root.glob("machines/**/archive_status/*.ready")), "the archivers")
    assert list(stack.root.glob("machines/**/archive_status/*.done"))


def the_follower_keeps_no_wal(first: Stack, second: Stack) -> None:
    for _ in range(3):
        new_segment(first, "more")
    until(lambda: sql(second, "SELECT count(*) FROM notes", "--read-only") == "4", "the rows")
    nothing_waits(second)
    assert not catalog(second)["taken"]


def the_follower_changes_its_leader(_first: Stack, second: Stack) -> None:
    before = with_role(second, "standby leader")
    second.run("switchover", str(second.file), "--yes")
    second.becomes_whole()
    assert with_role(second, "standby leader") != before
    second.run("rebuild", str(second.file), before, "--yes")
    second.becomes_whole()
    assert sql(second, "SELECT count(*) FROM notes", "--read-only") == "4"


def a_lost_stream_is_told_on_both_sides(first: Stack, second: Stack) -> None:
    def problems(stack: Stack) -> str:
        return " ".join(stack.status()["problems"])

    told = first.folder.parent / "told"
    sent = told.read_text().splitlines() if told.exists() else []
    assert [one for one in sent if "the disk at" not in one] == []  # that of this computer
    second.run("stop", str(second.file), "--yes")
    gone = f"the site {second.name} does not follow"
    until(lambda: gone in problems(first), "the leading site to miss it")
    assert gone in found_by_agent(first, first.leader())
    first.run("stop", str(first.file), "--yes")
    second.run("start", str(second.file))
    lost = f"{second.name} no longer follows {first.name}"
    (problem,) = second.status(code=None)["problems"]
    assert problem.startswith(lost)
    assert lost in found_by_agent(second, with_role(second, "standby leader"))
    until(lambda: told.exists() and lost in told.read_text(), "the alert")
    first.run("start", str(first.file))
    second.becomes_whole(120)


def swap(to: Stack, other: Stack) -> None:
    """The pooler has a connection from before, and must not call the new primary a standby."""
    sql(to, "SELECT", "--pooled")
    to.run("promote", str(to.file), "--yes")
    uri = f"{to.dsn('--pooled', '--with-password')}&target_session_attrs=read-write"
    with psycopg.connect(uri) as connection:
        connection.execute("SELECT")
    other.becomes_whole(120)


def swaps_leave_no_gap(first: Stack, second: Stack) -> None:
    swap(second, first)
    backed_up(second)
    new_segment(second, "before")
    new_segment(second, "after")
    nothing_waits(first)
    swap(first, second)
    new_segment(first, "back")
    new_segment(first, "last")
    until(lambda: "last" in sql(second, "TABLE notes"), "the row")
    for stack in (first, second):
        nothing_waits(stack)
        found = catalog(stack)
        assert (len(found["taken"]), found["holes"]) == (1, []), found
        stack.becomes_whole()


def each_archive_has_what_the_other_site_wrote(first: Stack, second: Stack) -> None:
    """The follower's as a copy; the leading site's in place, once nobody follows it."""
    moments = dict(one.split("@") for one in sql(first, MOMENTS).splitlines())
    copy = Stack(second.folder, f"{second.name}-copy")
    file = str(second.folder / f"{copy.name}.yaml")
    try:
        second.run("restore", str(second.file), "--to", moments["back"], "--as", copy.name, "--yes")
        assert copy.run("psql", file, "--", "-XqAtc", NEWEST).stdout.strip() == "back"
        assert copy.json("status", file)["sites"] == []
    finally:
        if Path(file).exists():
            copy.run("destroy", file, "--yes", "--delete-data")
    second.run("stop", str(second.file), "--yes")
    first.run("restore", str(first.file), "--to", moments["before"], "--yes")
    assert sql(first, NEWEST) == "before"
