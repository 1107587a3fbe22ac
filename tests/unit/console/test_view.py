"""Pages, made from frozen values."""

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from pgstead import redaction
from pgstead.agent.backups.damaged_pages import DamagedFile
from pgstead.agent.health.finding import STACK_STOPPED, Finding
from pgstead.agent.timeline.entries import Entry
from pgstead.clusters.backups.catalog import Backups, Verified
from pgstead.clusters.backups.timelines import Hole, TakenBackup
from pgstead.clusters.postgres.site_links import SiteLink
from pgstead.clusters.virtual_ip import VirtualIp
from pgstead.console import view
from pgstead.console.facts import Archive, Facts, Planned
from pgstead.console.jobs import Job
from pgstead.console.record import Outage, Point, takes_writes
from pgstead.engine.plan import Action, Change, Difference, Impact, Plan
from pgstead.engine.state.lock import Holder
from pgstead.errors import StateError
from pgstead.machine import OnChange
from pgstead.operations.availability.drill_reports import Kept
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.planning.plan import SavedPlan
from pgstead.operations.status.poller import Look

NOW = datetime.now(UTC)
HOSTILE = "<script>alert(1)</script><img src=x onerror=alert(2)>\"' onclick='x"


def server(name: str, role: str = "replica", state: str = "streaming", **more: Any) -> MemberStatus:
    lag = None if role == "leader" else 0
    return MemberStatus(name, role, state, "10.0.0.1:5432", **{"lag": lag, "timeline": 1, **more})


MEMBERS = (
    MemberStatus("balancer", "load balancer", "to the leader", "10.0.0.9:5432"),
    MemberStatus("etcd-1", "etcd leader", "healthy", "10.0.0.8:2379"),
    server("pg-1", "leader", "running"),
    server("pg-2"),
    MemberStatus("sentinel", "sentinel", "running", ""),
)


def facts(*members: MemberStatus, problems: tuple[str, ...] = (), **more: Any) -> Facts:
    status = Status("shop", "local", members or MEMBERS, problems)
    look = Look(1, NOW, status, complete=True)
    return Facts("shop", Path("shop.yaml"), NOW, **{"look": look, **more})


def drifted(machine: str = "pg-2", *, drift: bool = True) -> Plan:
    difference = Difference("file:/x", "file /x", "a", "b", OnChange.RELOAD, drift=drift)
    return Plan((Change(f"machine.{machine}", Action.UPDATE, (), (difference,)),))


class _Text(HTMLParser):
    """The words of a page, and the elements that it has."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.words: list[str] = []
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))

    def handle_data(self, data: str) -> None:
        self.words.append(data)

    @property
    def text(self) -> str:
        return " ".join("".join(self.words).split())


def text(given: Facts, part: str) -> str:
    return _Text(view.parts(given)[part]).text


def test_a_healthy_cluster_is_told_in_two_lines() -> None:
    head = view.headline(facts())
    assert head.tone == "good"
    assert head.title == "Everything works"
    assert head.text == "pg-1 takes writes; one standby follows it."


@pytest.mark.parametrize(
    ("message", "title"), [("shop.yaml:5: wrong", "shop.yaml:5: wrong"), ("it is off", "It is off")]
)
def test_a_name_keeps_its_case_in_a_title(message: str, title: str) -> None:
    assert view.headline(facts(look=Look(1, NOW, error=StateError(message)))).title == title


def test_a_leader_whose_writes_wait_takes_none() -> None:
    alone = server("pg-1", "leader", "running"), server("pg-2", state="stopped", healthy=False)
    status = Status("shop", "local", alone, ("pg-2: stopped",), writes_wait=True)
    assert not takes_writes(status)
    assert "writes wait for a standby" in view.headline(facts(look=Look(1, NOW, status))).text
    assert view.picture(status).servers[0].state == "leads, but writes wait"


def test_a_load_balancer_that_still_counts_the_former_leader_stops_no_writes() -> None:
    balancer = replace(MEMBERS[0], state="2 servers take writes", healthy=False, primaries=2)
    assert takes_writes(Status("shop", "local", (balancer, *MEMBERS[1:])))
    assert "2 servers" not in text(facts(balancer, *MEMBERS[1:]), "picture")
    assert not takes_writes(Status("shop", "local", (replace(balancer, primaries=0), *MEMBERS[1:])))


def test_machines_keep_their_places_whoever_leads() -> None:
    after = (server("pg-1"), server("pg-2", "leader", "running"))
    before, later = (
        view.picture(Status("shop", "local", (MEMBERS[0], *servers)))
        for servers in (MEMBERS[2:4], after)
    )
    assert [one.at for one in before.servers] == [one.at for one in later.servers] == [25.0, 75.0]
    assert [one.machine for one in (*before.leaders, *later.leaders)] == ["pg-1", "pg-2"]


def test_the_picture_has_hosts_and_the_holder_of_the_virtual_ip() -> None:
    status = Status(
        "shop",
        "hosts",
        (server("pg-2", "quorum standby", host="db2"),),
        virtual_ips=(VirtualIp("10.0.0.100", ("balancer",), ("db1",)),),
    )
    shown = text(facts(look=Look(1, NOW, status, complete=True)), "picture")
    assert "quorum standby on db2" in shown
    assert "virtual IP 10.0.0.100 is held by balancer on db1" in shown


def test_what_is_wrong_is_said_in_words_and_at_its_machine() -> None:
    full = Finding("the disk at /data is full", "disk").on("pg-2")
    down = server("pg-1", "patroni", "does not answer", healthy=False)
    seen = facts(down, server("pg-2"), problems=(full, "pg-1: does not answer"))
    assert view.headline(seen).title == "2 problems"
    assert view.headline(seen).text == "No server takes writes now."
    assert seen.look
    assert seen.look.status
    first, second = view.picture(seen.look.status).servers
    assert (first.tone, first.state) == ("bad", "does not answer")
    assert (second.tone, second.wrong) == ("bad", ("the disk at /data is full",))
    assert "the disk at /data is full" in text(seen, "aside")


def test_the_way_back_is_shown() -> None:
    status = Status("shop", "local", MEMBERS, upgrade=("the way back <is> open",))
    assert "the way back <is> open" in text(facts(look=Look(1, NOW, status)), "picture")


def test_a_short_problem_is_the_title() -> None:
    stopped = Finding("the stack is stopped", STACK_STOPPED, "start it with `pgstead start`")
    assert view.headline(facts(problems=(stopped,))).title == "The stack is stopped"
    assert view.headline(facts(problems=("x" * 80,))).title == "1 problem"


def test_a_member_that_restarts_during_a_switchover_is_no_failure() -> None:
    holder = Holder("switchover", 1, "ann", "desk", NOW)
    stopped = server("pg-2", state="stopped", healthy=False)
    status = Status("shop", "local", (MEMBERS[2], stopped), ("pg-2: stopped",))
    changing = facts(look=Look(1, NOW, status, changing=holder))
    assert view.headline(changing).title == "`switchover` is running"
    assert 'class="machine busy' in view.parts(changing)["picture"]
    settled = facts(look=Look(1, NOW, status), succeeded=NOW - timedelta(seconds=3))
    assert view.headline(settled).tone == "busy"
    late = facts(look=Look(1, NOW, status), succeeded=NOW - timedelta(minutes=3))
    assert view.headline(late).tone == "bad"
    failed = Job("1-up", "pgstead up", NOW, 1, seconds=0.0)
    assert view.headline(facts(look=Look(1, NOW, status), job=failed)).tone == "bad"
    overdue = replace(status, lasting=("the last backup failed",))
    assert view.headline(replace(settled, look=Look(1, NOW, overdue))).tone == "bad"


def test_a_stack_that_is_being_started_is_not_told_to_be_stopped() -> None:
    stopped = Finding("the stack is stopped", STACK_STOPPED, "start it with `pgstead start`")
    down = facts(server("pg-1", "patroni", "stopped", healthy=False), problems=(stopped,))
    assert "What is wrong" in text(down, "aside")
    assert down.look
    holder = Holder("up", 1, "ann", "desk", NOW)
    starting = replace(
        down, look=replace(down.look, changing=holder), plan=Planned(drifted("pg-1"))
    )
    assert "stopped" not in text(starting, "aside")
    assert "by hand" not in text(starting, "picture"), "the plan is out of date"


def test_a_stack_that_is_not_up_says_what_to_do() -> None:
    error = StateError("the stack shop is not up", hint="start it with `pgstead up shop.yaml`")
    seen = facts(look=Look(1, NOW, error=error))
    page = _Text(view.page(seen)).text
    assert "The stack shop is not up" in page
    assert "Start it with pgstead up shop.yaml" in page


def test_drift_is_marked_in_the_picture_and_in_the_plan() -> None:
    seen = facts(plan=Planned(drifted(), SavedPlan(Path("x"), "abc", ())))
    assert "1 changed by hand" in text(seen, "picture")
    assert "file /x: a -> b (changed by hand)" in text(seen, "plan")
    wanted = facts(plan=Planned(drifted(drift=False)))
    assert "update planned" in text(wanted, "picture")
    down = Difference("running:etcd", "etcd", "stopped", "running", OnChange.RESTART, drift=True)
    stopped = Plan((Change("machine.pg-2", Action.UPDATE, (), (down,)),))
    assert "by hand" not in text(facts(plan=Planned(stopped)), "picture")


def test_what_a_plan_costs() -> None:
    assert view.costs(drifted()) == ("No downtime.",)
    impacts = (Impact("readers", "shop", "", "Readers reconnect."),)
    gone = Plan(tuple(Change(f"machine.pg-{n}", Action.DELETE, impacts=impacts) for n in (3, 4)))
    assert view.costs(gone) == ("Readers reconnect.", "Removes pg-3, pg-4; data is kept.")


@pytest.mark.parametrize("may_change", [True, False])
def test_changes_are_buttons_where_they_are_allowed_and_else_commands(may_change: bool) -> None:  # noqa: FBT001
    found = Archive((Backups("shop", (), 0),))
    plan = Planned(drifted(), SavedPlan(Path("x"), "abc", ()))
    parts = view.parts(facts(plan=plan, archive=found, may_change=may_change))
    html = "".join(parts.values())
    buttons = [attributes for _, attributes in _Text(html).elements]
    started = {one["data-start"]: one["data-seen"] for one in buttons if "data-start" in one}
    copied = [one["data-copy"] for one in buttons if "data-copy" in one]
    changing = [f"pgstead {kind} shop.yaml" for kind in ("switchover", "up", "backup")]
    if may_change:
        assert started == {"switchover": "pg-1", "up": "abc", "backup": ""}
        assert not set(changing) & set(copied)
    else:
        assert not started
        assert set(changing) <= set(copied)


def test_backups_show_what_can_be_restored() -> None:
    begin = NOW.timestamp() - 1000
    taken = TakenBackup("a", "full", begin, begin, 10, 2**20, 1, 1)
    found = Backups("shop", (taken,), 0, verified=Verified(begin, True, "fine"))
    whole = text(facts(archive=Archive((found,))), "backups")
    assert "can be restored" in whole
    assert "restored and checked" in whole
    hole = replace(found, holes=(Hole(begin + 500, begin + 750),), verified=None)
    pieces = view.span(hole, NOW)
    assert pieces[0] == (0.0, 100.0, "whole")
    assert pieces[1][:2] == pytest.approx((50, 25), abs=1)
    assert "none yet" in text(facts(archive=Archive((hole,))), "backups")
    assert "backup: {}" in text(facts(archive=Archive(configured=False)), "backups")


def test_backups_with_a_damaged_page_or_a_failed_check_promise_nothing() -> None:
    begin = NOW.timestamp() - 1000
    found = Backups(
        "shop",
        (TakenBackup("a", "full", begin, begin, 10, 2**20, 1, 1, damaged=True),),
        0,
        verified=Verified(begin, False, "invalid page"),
        damaged=(DamagedFile("base/5/9", "app", "public.orders"),),
    )
    shown = facts(archive=Archive((found,)))
    assert "table public.orders of database app" in text(shown, "backups")
    assert "any moment" not in view.parts(shown)["backups"].lower()
    assert view.span(found, NOW) == ((0.0, 100.0, "doubted"),)


def test_each_time_without_writes_is_told_with_its_cause() -> None:
    outages = (
        Outage(NOW, None, True, why="connection refused"),
        Outage(NOW, 1.72, True, "switchover", leaders=("pg-1", "pg-2")),
        Outage(NOW, 3.2),
    )
    drills = (Kept("one", NOW, ("leader-dead",), 1, True, 1.04),)
    told = text(facts(outages=outages, drills=drills), "writes")
    assert "ongoing connection refused" in told
    assert "1.7 s switchover, pg-1 → pg-2" in told
    assert "about 3.2 s no other server took over" in told
    assert "1.0 s leader-dead" in told


def test_curves_have_words_for_those_who_do_not_see_them() -> None:
    points = [Point(100 + one, {"pg-2": one * 1000}) for one in range(60)]
    html = view.parts(facts(points=points))["lag"]
    assert 'aria-label="Replication lag: pg-2 at most 57.6 kB"' in html


def test_texts_from_elsewhere_stay_text() -> None:
    """Whatever a database, a log, a name or an error says is shown, and never run."""
    member = replace(server(HOSTILE, "leader", HOSTILE, reason=HOSTILE), address=HOSTILE)
    status = Status(HOSTILE, HOSTILE, (member, server("b")), (HOSTILE,))
    plan = Plan((replace(drifted().changes[0], address=HOSTILE, reasons=(HOSTILE,)),))
    seen = Facts(
        HOSTILE,
        Path(HOSTILE),
        NOW,
        look=Look(1, NOW, status, changing=Holder(HOSTILE, 1, HOSTILE, HOSTILE, NOW)),
        may_change=True,
        points=[Point(1, {HOSTILE: 1})],
        outages=[Outage(NOW, 1.0, during=HOSTILE, leaders=(HOSTILE, HOSTILE))],
        plan=Planned(plan, SavedPlan(Path("x"), HOSTILE, ())),
        archive=Archive((Backups(HOSTILE, (), 0, failed=HOSTILE),)),
        events=[Entry(NOW, "sentinel", HOSTILE)],
        drills=[Kept("x", NOW, (HOSTILE,), 1, False, 1.0)],
        job=Job("1-up", HOSTILE, NOW, 0, seconds=1.0),
        log=HOSTILE,
    )
    html = view.page(seen, [(HOSTILE, "/")]) + view.overview([("/", seen)])
    found = _Text(html)
    scripts = [attributes for tag, attributes in found.elements if tag == "script"]
    assert scripts == [{"src": "/static/page.js", "defer": None}]
    assert "img" not in {tag for tag, _ in found.elements}
    handlers = {name for _, attributes in found.elements for name in attributes if name[:2] == "on"}
    assert not handlers
    assert not any("style" in attributes for _, attributes in found.elements)


def test_no_secret_is_on_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redaction, "_known", ["open-sesame"])
    said = "login with open-sesame failed"
    error = StateError(said, hint=said)
    seen = facts(
        server("pg-1", healthy=False, reason=said),
        problems=(said,),
        plan=Planned(error=error),
        archive=Archive(error=error),
        events=[Entry(NOW, "sentinel", said)],
        outages=[Outage(NOW, None, True, why=said)],
    )
    html = view.page(seen) + view.page(replace(seen, look=Look(1, NOW, error=error)))
    assert "***" in html
    assert "open-sesame" not in html


def test_every_element_that_a_label_names_is_there() -> None:
    plan = Planned(drifted(), SavedPlan(Path("x"), "abc", ()))
    job = Job("20260101T000000000000Z-up", "pgstead up", NOW, 1, seconds=2.0)
    html = view.page(facts(plan=plan, job=job, may_change=True))
    ids = re.findall(r' id="([^"]+)"', html)
    assert len(ids) == len(set(ids))
    named = set(re.findall(r'(?:aria-labelledby|data-ask)="([^"]+)"', html))
    assert named <= set(ids)


def test_a_site_that_follows_is_not_said_to_take_writes() -> None:
    link = SiteLink("east", follows=True, streaming=True, lag=2048, lag_seconds=0.1)
    status = Status("west", "local", (server("pg-1", "standby leader"), server("pg-2")))
    look = Look(1, NOW, replace(status, sites=(link,)), complete=True)
    found = view.headline(facts(look=look))
    assert (found.tone, found.text) == (
        "good",
        "pg-1 follows east, read-only: 2 kB behind; one standby follows it.",
    )
    assert [one.state for one in view.picture(status).leaders] == ["follows the other site"]
    assert "takes writes" not in view.page(facts(look=look))
