"""A cluster's agents send each alert once, whatever is lost: three hosts in simulated time."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pgstead.agent.alerts import notifier, task
from pgstead.agent.alerts.delivery import Recipient, Undelivered
from pgstead.agent.alerts.machine_checks import CHECKED
from pgstead.agent.alerts.news import Alert, Incident
from pgstead.agent.alerts.notifier import Notes, Teller, request_for_test
from pgstead.agent.daemon import keys
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.health.facts import NO_ANSWER, EtcdAnswer, MachineFacts, PatroniAnswer
from pgstead.agent.health.finding import stored_finding

HOSTS = (1, 2, 3)
RECIPIENT = {"webhook": "http://hook.example.org/x", "heartbeat": "http://dog.example.org/x"}
MACHINES = [
    *({"machine": f"etcd-{one}", "kind": "etcd"} for one in HOSTS),
    *(
        {"machine": f"db-{one}", "kind": "patroni", "name": f"m{one}", "address": ""}
        for one in HOSTS
    ),
]


@dataclass
class World:
    """Hosts that are `off`, or `cut` from the others; etcd members and agents that are stopped."""

    folder: Path
    now: float = 1e9
    off: set[int] = field(default_factory=set)
    cut: set[int] = field(default_factory=set)
    no_etcd: set[int] = field(default_factory=set)
    no_postgres: set[int] = field(default_factory=set)
    no_agent: set[int] = field(default_factory=set)
    no_webhook: set[int] = field(default_factory=set)
    shut_out: set[int] = field(default_factory=set)
    full: bool = False
    has_hosts: bool = False
    reports: dict[int, dict[str, Any]] = field(default_factory=dict)
    found: dict[str, Any] = field(default_factory=dict)
    stored: dict[str, EtcdValue] = field(default_factory=dict)
    revision: int = 0
    agents: dict[int, task.ClusterAlerts] = field(default_factory=dict)
    renewed: dict[int, float] = field(default_factory=dict)
    seen_etcd: dict[int, int] = field(default_factory=dict)
    sent: list[tuple[int, Alert]] = field(default_factory=list)
    recorded: list[tuple[str, str]] = field(default_factory=list)
    tries: int = 0
    marks: dict[int, bool] = field(default_factory=dict)
    recipient: Mapping[str, Any] = field(default_factory=lambda: RECIPIENT)
    beats: list[int] = field(default_factory=list)

    def sees(self, one: int, other: int) -> bool:
        return other not in self.off and (one == other or not self.cut & {one, other})

    def has_quorum(self, host: int) -> bool:
        return sum(self.sees(host, one) and one not in self.no_etcd for one in HOSTS) >= 2

    def put(self, key: str, value: object) -> None:
        self.revision += 1
        text = value if isinstance(value, str) else json.dumps(value)
        self.stored[key] = EtcdValue(text, self.revision)

    def probe(self, member: Any, _settings: object) -> dict[str, MachineFacts]:
        machines = []
        for number in HOSTS:
            host, is_reached = (
                f"h{number}" if self.has_hosts else "",
                self.sees(member.host, number),
            )
            leads = self.stored["leader"].value == f"m{number}" and number not in self.cut
            role, seen_etcd = "primary" if leads else "replica", self.seen_etcd.get(number, 0)
            patroni = PatroniAnswer("running", role, streams=not leads, seen_etcd=seen_etcd)
            patroni = PatroniAnswer("stopped") if number in self.no_postgres else patroni
            etcd = NO_ANSWER if number in self.no_etcd else EtcdAnswer(self.has_quorum(number))
            for name, kind, answer in (("db", "patroni", patroni), ("etcd", "etcd", etcd)):
                machine = MachineFacts(f"{name}-{number}", kind, answer, host=host)
                machines.append(
                    machine if is_reached else replace(machine, answer=NO_ANSWER, is_reached=False)
                )
        return {machine.name: machine for machine in machines}

    def boot(self, host: int) -> task.ClusterAlerts:
        def read() -> dict[str, EtcdValue]:
            if not self.has_quorum(host) or host in self.shut_out:
                raise OSError("timed out")
            return dict(self.stored)

        def write(put: Any = None, delete: Any = (), unchanged: Any = None) -> bool:
            if self.full:
                raise OSError("database space exceeded")
            now = read()
            if any(now.get(key, ("", 0))[1] != one for key, one in (unchanged or {}).items()):
                return False
            for key, value in (put or {}).items():
                self.put(key, value)
            for key in delete:
                del self.stored[key]
            return True

        def send(_: Recipient, _stack: str, message: Alert) -> str:
            self.tries += 1
            if host in self.no_webhook:
                raise Undelivered("no route")
            self.sent.append((host, message))
            return "200 ok"

        folder = self.folder / str(host)
        folder.mkdir(exist_ok=True)
        member = SimpleNamespace(host=host, cluster="shop", etcd=SimpleNamespace(endpoints=["a"]))
        agent: Any = SimpleNamespace(member=member, folder=str(folder), log=lambda _: None)
        agent.event = lambda _kind, text, **facts: self.recorded.append((facts["key"], text))
        settings = {"stack": "shop", "recipient": self.recipient, "lost_slots": "lost"}
        etcd: Any = SimpleNamespace(read=read, write=write)
        own = {"machine": f"db-{host}", "machines": MACHINES}
        alerts = task.ClusterAlerts(agent, settings | own, etcd)
        alerts.teller.send = send
        return alerts

    def run(self, seconds: float, order: Callable[[list[int]], None] = list.reverse) -> None:
        for _ in range(int(seconds / 5)):
            self.now += 5
            running = [one for one in HOSTS if one not in self.off | self.no_agent]
            self._expire(running)
            self.agents = {one: self.agents.get(one) or self.boot(one) for one in running}
            order(running)
            for one in running:
                self.agents[one].look()

    def _expire(self, running: list[int]) -> None:
        """What etcd's leases and Patroni do."""
        served = [one for one in HOSTS if one not in self.off and self.has_quorum(one)]
        self.seen_etcd |= dict.fromkeys(served, int(self.now))
        for one in HOSTS:
            key = f"{keys.PRESENCE_KEYS}m{one}"
            if one in running and one in served and one not in self.shut_out:
                self.renewed[one] = self.now
                self.put(key, {"tasks": {"alerts": {}, **self.reports.get(one, {})}})
            elif served and self.now - self.renewed.get(one, 0) > 10:
                self.stored.pop(key, None)
        if served and int(self.stored["leader"].value[1:]) not in served:
            self.put("leader", f"m{served[0]}")

    def news(self) -> list[str]:
        """Kind and subject of all that was sent since the last call."""
        sent, self.sent = self.sent, []
        return sorted(
            f"{one.kind} {each}".strip() for _, one in sent for each in one.subjects or [""]
        )

    @property
    def notes(self) -> Notes:
        return Notes.parse(self.stored[keys.ALERT_NOTES_KEY].value)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path)
    clock = SimpleNamespace(time=lambda: made.now, monotonic=lambda: made.now)
    at_once = SimpleNamespace(Thread=lambda target, **_: SimpleNamespace(start=target))
    for module, name, value in (
        (task, "time", clock),
        (task, "probe_machines", made.probe),
        (task, "Seldom", lambda look, _: SimpleNamespace(latest=look, forget=lambda: None)),
        (task, "machine_findings", lambda _, settings, __: made.found.get(settings["machine"])),
        (task, "primary_findings", lambda *_: made.found.get("leading")),
        (task, "mark_unsent", lambda member, fails: made.marks.update({member.host: fails})),
        (
            task,
            "failing_senders",
            lambda _, asked: {each for each in asked if made.marks.get(int(each[-1]))},
        ),
        (task, "ending_soon", lambda *_: []),
        (notifier, "time", clock),
        (notifier, "threading", at_once),
        (notifier, "call_heartbeat", lambda _: made.beats.append(int(made.now)) or "200"),
        (Notes, "write", lambda self, file: Path(file).write_text(self.text)),
    ):
        monkeypatch.setattr(module, name, value)
    made.put("leader", "m1")
    for host in HOSTS:  # only the role of the holder of the leader key counts
        made.put(f"members/m{host}", {"role": "primary"})
    made.put("config", {"loop_wait": 5})
    made.run(120)
    assert made.news() == []
    return made


def done(world: World, member: str, text: str, task: str = "failover", kind: str = "done") -> None:
    key = keys.EVENT_KEYS + member
    before = json.loads(world.stored[key].value) if key in world.stored else []
    world.put(key, [*before, {"at": world.now, "kind": kind, "task": task, "text": text}])


@pytest.mark.parametrize("host", HOSTS)
def test_a_lost_host_is_told_once_and_so_is_its_return(world: World, host: int) -> None:
    world.off = {host}
    world.run(100)
    assert len(world.sent) == 1
    assert world.news() == [f"problem db-{host}", f"problem etcd-{host}"]
    world.off = set()
    world.run(300)
    assert world.news() == [f"over db-{host}", f"over etcd-{host}"]


@pytest.mark.parametrize("host", HOSTS)
def test_a_lost_host_that_has_a_name_is_one_problem_and_ends_no_earlier_one(
    world: World, host: int
) -> None:
    world.has_hosts, world.no_etcd = True, {host}
    world.run(100)
    assert world.news() == [f"problem etcd-{host}"]
    world.off = {host}
    world.run(200)
    assert f"db-{host}, etcd-{host}: host h{host} does not answer (since" in world.sent[0][1].text
    assert world.news() == [f"problem db-{host}"]
    world.off, world.no_etcd = set(), set()
    world.run(300)
    assert world.news() == [f"over db-{host}", f"over etcd-{host}"]


@pytest.mark.parametrize("host", [2, 3])
def test_the_loss_of_a_host_is_news_although_its_member_was_down_before(
    world: World, host: int
) -> None:
    world.has_hosts, world.no_postgres = True, {host}
    world.run(100)
    assert world.news() == [f"problem db-{host}"]
    world.off = {host}
    world.run(100)
    assert f"host h{host} does not answer" in world.sent[0][1].text
    assert world.news() == [f"problem etcd-{host}"], "a receiver drops a key that it tracks"
    world.agents = {}  # they start again, from their notes
    world.run(200)
    assert world.news() == []
    world.off = set()
    world.run(200)
    assert world.news() == [f"over etcd-{host}"]
    world.no_postgres = set()
    world.run(200)
    assert world.news() == [f"over db-{host}"]


def test_a_lost_host_keeps_its_key_and_is_news_again_after_it_was_back(world: World) -> None:
    world.has_hosts, world.off = True, {3}
    world.run(100)
    world.agents = {}
    world.run(200)
    assert world.news() == ["problem db-3"]
    world.off, world.no_postgres = set(), {3}
    world.run(200)
    assert world.news() == []
    world.off = {3}
    world.run(100)
    assert world.news() == ["problem etcd-3"]


@pytest.mark.parametrize(("held", "news"), [("db-3", ["problem db-3"]), ("db-3 etcd-3", [])])
def test_work_excuses_a_lost_host_only_if_it_holds_all_its_machines(
    world: World, held: str, news: list[str]
) -> None:
    world.put(f"{keys.HELD_KEYS}1", held)
    world.has_hosts, world.off = True, {3}
    world.run(100)
    assert world.news() == news


@pytest.mark.parametrize("meanwhile", ["a problem", "maintenance"])
def test_a_warning_that_cannot_be_judged_is_not_over(world: World, meanwhile: str) -> None:
    world.reports[2] = {"failover": {"ready": False, "reason": "no nft"}}
    world.run(100)
    assert world.news() == ["problem fast_failover"]
    world.no_postgres = {3}
    if meanwhile == "maintenance":
        world.put(keys.MAINTENANCE_KEY, {"machines": ["db-3"], "at": world.now})
    world.run(200)
    assert "over fast_failover" not in world.news()
    world.no_postgres, world.reports = set(), {}
    world.stored.pop(keys.MAINTENANCE_KEY, None)
    world.run(200)
    assert "over fast_failover" in world.news()


def test_a_first_backup_has_ten_minutes(world: World) -> None:
    subject = "shop backups none-yet"
    world.found["leading"] = {"problems": {subject: "none yet"}, "warnings": [subject]}
    world.run(500)
    assert world.news() == []
    world.run(150)
    assert world.news() == [f"problem {subject}"]


def test_problems_are_noted_without_a_recipient(world: World) -> None:
    world.recipient, world.agents = {}, {}
    world.off = {3}
    world.run(200)
    assert (world.news(), world.notes.known["db-3"].due) == ([], True)


def test_a_member_that_has_only_the_leader_key_is_no_leader_and_its_wait_is_told(
    world: World,
) -> None:
    world.put("members/m1", {"role": "replica"})
    world.run(25)
    assert world.news() == ["problem leader"]
    world.reports[2] = {"succession": {"awaits": ["m3"]}}
    world.run(25)
    assert world.sent[0][1].text.startswith(
        "shop: no member can be promoted: m3 may have acknowledged commits that the other members"
        " lack; bring m3 back, or run `pgstead failover FILE`"
    )
    assert world.news() == ["problem succession"]
    world.put("members/m1", {"role": "primary"})  # the agent's report may be a moment older
    world.run(25)
    assert world.news() == ["over leader", "over succession"]


def test_the_alert_of_no_leader_names_members_without_a_watchdog(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def probe(member: Any, settings: object) -> dict[str, MachineFacts]:
        return world.probe(member, settings) | {
            "db-2": MachineFacts(
                "db-2", "patroni", PatroniAnswer("running", streams=True, watchdog_failed=True)
            )
        }

    monkeypatch.setattr(task, "probe_machines", probe)
    world.put("members/m1", {"role": "replica"})
    world.run(25)
    assert "no leader: the watchdog does not work on db-2" in world.sent[0][1].text


def test_the_alert_about_a_server_has_the_cause_that_its_host_has_found(world: World) -> None:
    world.no_etcd = {3}
    causes = {
        "etcd-3": {"down": ["etcd"], "words": "etcd has failed"},
        "db-2": {"down": ["patroni"], "words": "out of date, since it answers"},
    }
    world.put(f"{keys.FINDING_KEYS}m3", {"problems": {}, "causes": causes})
    world.run(100)
    ((_, alert),) = world.sent
    assert [one.text for one in alert.incidents] == ["etcd-3: does not answer; etcd has failed"]


def test_a_member_that_could_not_take_over_is_told_until_it_could(world: World) -> None:
    world.reports[3] = {"readiness": {"problems": ["its watchdog does not work"]}}
    world.run(100)
    assert "db-3 could not take over as the leader: its watchdog does not" in world.sent[0][1].text
    assert world.news() == ["problem db-3 takeover"]
    world.no_etcd = {1, 2}
    world.run(200)
    assert "over db-3 takeover" not in world.news()
    world.no_etcd, world.reports = set(), {}
    world.run(200)
    assert "over db-3 takeover" in world.news()


def test_the_next_sender_repeats_nothing_and_reminds(world: World) -> None:
    world.found["db-3"] = {"problems": {"db-3 disk /": "db-3: the disk at / is full"}}
    world.run(100)
    assert (world.news(), world.notes.sender) == (["problem db-3 disk /"], "db-1")
    world.no_agent = {1}
    world.run(100)
    assert world.news() == ["problem db-1 agent"]
    world.now += 86400
    world.run(5)
    assert world.news() == ["reminder db-1 agent", "reminder db-3 disk /"]


def test_what_the_checks_of_a_lost_host_found_is_not_repeated(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.found["db-3"] = {"problems": {}}
    monkeypatch.setitem(
        CHECKED, "db-3", [stored_finding("lb checks pooler queue", "lb: clients wait")]
    )
    world.run(100)
    assert world.news() == ["problem lb checks pooler queue"]
    world.off = {3}
    world.run(200)
    assert "over lb checks pooler queue" in world.news()


@pytest.mark.parametrize("left", HOSTS)
def test_the_last_host_tells_that_there_is_no_quorum(world: World, left: int) -> None:
    world.off = set(HOSTS) - {left}
    world.beats.clear()
    world.run(900)
    assert "etcd has no quorum" in world.sent[0][1].text
    assert (world.news(), world.beats) == (["problem alone"], [])
    world.off, world.no_etcd = set(), world.off  # the hosts boot
    world.run(35)
    assert world.news() == []
    world.no_etcd = set()
    world.run(300)
    assert world.news() == ["over alone"]


def test_without_etcd_one_of_three_tells_and_the_next_goes_on(world: World) -> None:
    world.no_etcd = {2, 3}
    world.run(200)
    assert {host for host, _ in world.sent} == {1}
    assert world.news() == ["problem etcd-2", "problem etcd-3", "problem quorum"]
    world.off = {1}
    world.run(200)
    assert world.news() == ["problem db-1", "problem etcd-1", "problem leader"]
    world.no_etcd = set()
    world.run(200)
    assert world.news() == ["over etcd-2", "over etcd-3", "over leader", "over quorum"]
    world.off = set()  # with notes in which all of that is still told
    world.run(300)
    assert world.news() == ["over db-1", "over etcd-1"]


@pytest.mark.slow
@pytest.mark.parametrize("host", HOSTS)
@pytest.mark.parametrize("heard", [True, False])
def test_a_host_that_is_cut_off_says_one_thing_at_most(
    world: World, host: int, *, heard: bool
) -> None:
    world.cut, world.no_webhook = {host}, set() if heard else {host}
    world.run(3600)
    own = ["alone"] if heard else []
    subjects = [*own, f"db-{host}", f"etcd-{host}"]
    assert world.news() == [f"problem {one}" for one in subjects]
    world.cut, world.no_webhook = set(), set()
    world.run(900)
    assert world.news() == [f"over {one}" for one in subjects]


@pytest.mark.parametrize("failing", [{1}, {1, 2}])
def test_without_etcd_the_next_member_sends_what_the_first_cannot(
    world: World, failing: set[int]
) -> None:
    world.no_etcd, world.no_webhook = {2, 3}, failing
    world.run(300)
    assert {host for host, _ in world.sent} == {max(failing) + 1}
    assert world.news() == ["problem etcd-2", "problem etcd-3", "problem quorum"]
    world.no_etcd, world.no_webhook = set(), set()
    world.run(1500)
    assert world.news() == ["over etcd-2", "over etcd-3", "over quorum"]


def test_a_warning_is_sent_as_one_by_any_member_and_again_if_it_gets_worse(world: World) -> None:
    def severities(seconds: int) -> list[tuple[str, str]]:
        world.sent.clear()
        world.run(seconds)
        incidents = ((sent, each) for _, sent in world.sent for each in sent.incidents)
        return [(sent.kind, each.severity) for sent, each in incidents if "slot" in each.key]

    world.found["db-3"] = {"problems": {"db-3 slot a": "unread"}, "warnings": ["db-3 slot a"]}
    assert severities(100) == [("problem", "warning")]
    assert "warning" not in json.loads(world.notes.text)["known"]["db-3 slot a"]
    world.no_agent = {1}
    assert severities(100) == []
    world.found["db-3"]["warnings"] = []
    assert severities(100) == [("problem", "critical")]
    world.found["db-3"]["warnings"] = ["db-3 slot a"]
    assert severities(100) == []
    world.found["db-3"] = {"problems": {}}
    assert severities(100) == [("over", "critical")]


def test_each_cluster_calls_its_own_heartbeat(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    called: set[str] = set()
    monkeypatch.setattr(
        notifier, "call_heartbeat", lambda recipient: called.add(recipient.heartbeat)
    )
    world.recipient, world.agents = {"heartbeat": "http://dog.example.org/{cluster}"}, {}
    world.run(60)
    assert called == {"http://dog.example.org/shop"}


def test_an_agent_that_alone_lacks_etcd_leaves_it_to_the_others(world: World) -> None:
    world.shut_out = {1}
    world.run(900)
    assert world.news() == ["problem db-1 agent"]


def test_a_full_etcd_loses_and_repeats_nothing(world: World) -> None:
    world.full, world.off = True, {1}
    world.run(300)
    assert world.news() == ["problem db-1", "problem etcd-1"]
    world.full = False
    world.run(300)
    assert (world.news(), world.notes.known["db-1"].told > 0) == ([], True)


def test_notes_outlive_the_loss_of_etcds_keys(world: World) -> None:
    done(world, "m2", "deposed the leader m1")
    world.off = {3}
    world.run(100)
    assert world.news() == ["event", "problem db-3", "problem etcd-3"]
    del world.stored[keys.ALERT_NOTES_KEY]
    world.run(300)
    assert world.news() == []


def test_failovers_and_repairs_are_told_once(world: World) -> None:
    world.off = {1}
    done(world, "m2", "the leader m1 is silent", kind="seen")
    done(world, "m2", "deposed the leader m1")
    done(world, "m3", "ended a session", task="lost-clients")
    world.run(30)
    ((_, message),) = world.sent
    assert message.text == "shop: db-2: deposed the leader m1 (at 2001-09-09 01:48:40 UTC)"
    world.off, world.no_agent = set(), {2}
    world.run(30)
    assert world.news() == ["event"]


@pytest.mark.parametrize("has_receiver", [True, False])
def test_a_problem_is_put_on_the_timeline_once_and_so_is_its_end(
    world: World, *, has_receiver: bool
) -> None:
    recipient = Recipient(**RECIPIENT) if has_receiver else Recipient()
    teller = Teller("shop", recipient, world.folder / "notes", send=lambda *_: "ok")
    incidents: list[Incident] = []
    teller.clock, teller.record = lambda: world.now, incidents.append
    began = world.now
    for problems in [["the disk is full"]] * 30 + [[]] * 30:
        teller.tell(problems)
        world.now += 5
    assert [(each.since, each.ended) for each in incidents] == [(began, 0), (began, began + 150)]


def test_of_the_agents_only_the_sender_records_a_problem(world: World) -> None:
    world.no_agent = {3}
    world.run(200)
    ((_, text),) = world.recorded
    assert "db-3" in text


def test_a_loss_that_a_command_accepted_is_told_once(world: World) -> None:
    event = {"at": world.now, "kind": "done", "task": "failover", "text": "commits may be lost"}
    world.put(keys.COMMAND_EVENTS_KEY, {"pgstead failover": [event]})
    world.put(keys.HOLD_KEY, "`pgstead failover`")
    world.run(10)
    assert world.sent[0][1].text.startswith("shop: pgstead failover: commits may be lost (at ")
    world.no_agent = {1}
    world.run(30)
    assert world.news() == ["event"]


def firing(world: World, seconds: int) -> set[tuple[int, str, bool]]:
    """Who tells Alertmanager of which key in so many seconds, and whether it fires."""
    world.sent.clear()
    world.run(seconds)
    return {
        (host, incident.key, not incident.ended)
        for host, message in world.sent
        for incident in message.incidents
    }


def test_whoever_sends_keeps_alertmanager_up_to_date_with_the_same_keys(world: World) -> None:
    world.recipient, world.agents = {"alertmanagers": ["http://alerts.example.org"]}, {}
    world.found["db-3"] = {"problems": {"db-3 disk /": "db-3: the disk at / is full"}}
    disk = "shop:db-3:disk:/"
    world.run(700)
    assert firing(world, 60) == {(1, disk, True)}
    world.no_agent = {1}
    assert firing(world, 30) == {(2, disk, True)}
    world.no_agent, world.found["db-3"] = set(), {"problems": {}}
    assert (2, disk, False) in firing(world, 70)
    world.no_webhook = {2}
    assert firing(world, 120) == {(3, disk, False)}
    world.no_webhook, world.cut = set(), {3}
    world.run(100)
    assert {told for told in firing(world, 60) if told[0] == 3} == {(3, "shop:alone", True)}
    assert {sent.known_keys for host, sent in world.sent if host == 3} == {None}
    world.cut = set()
    world.run(1200)
    assert firing(world, 60) == set()
    assert [sent.known_keys for _, sent in world.sent] == [frozenset()]


def test_another_host_tries_what_is_not_accepted_and_no_more_often(world: World) -> None:
    world.no_webhook, world.no_etcd = set(HOSTS), {3}
    world.run(60 + 1000)
    assert 5 <= world.tries <= 8
    assert world.notes.failure == "no route"
    world.no_webhook = {1, 2}
    world.run(2000)
    assert (world.news(), world.notes.failure) == (["problem etcd-3"], "")


def test_a_command_delays_alerts_but_not_for_ever(world: World) -> None:
    world.put(keys.HOLD_KEY, "`pgstead up`")
    world.off = {3}
    world.run(400)
    del world.stored[keys.HOLD_KEY]
    world.run(30)
    world.off = set()
    world.run(200)
    assert world.news() == []
    world.put(keys.HOLD_KEY, "`pgstead up`")
    world.off = {3}
    world.run(630)
    assert world.news() == ["problem db-3", "problem etcd-3"]


def test_work_on_a_machine_delays_only_the_alerts_of_that_machine(world: World) -> None:
    world.put(f"{keys.HELD_KEYS}1", "db-3 load-balancer-3")
    world.off = {3}
    world.run(400)
    assert world.news() == ["problem etcd-3"]
    del world.stored[f"{keys.HELD_KEYS}1"]
    world.run(100)
    assert "problem db-3" in world.news()


def test_a_stack_that_is_stopped_and_started_causes_no_alert(world: World) -> None:
    world.put(keys.HOLD_KEY, "`pgstead stop`")
    world.off = {3}
    world.run(100)
    world.off = set(HOSTS)
    del world.stored[keys.HOLD_KEY]
    world.now += 86400
    world.run(5)
    for off in ({2, 3}, {3}, set()):
        world.off = off
        world.run(35)
    world.run(300)
    assert world.news() == []


def test_what_is_being_set_up_gets_time(world: World) -> None:
    world.agents.clear()
    del world.stored[keys.ALERT_NOTES_KEY]
    for file in world.folder.glob("*/alerts.json"):
        file.unlink()
    world.put("config", {"synchronous_mode": "quorum"})
    world.off = {3}
    world.run(500)
    assert world.news() == []
    world.put("sync", {"sync_standby": "m2"})
    world.run(200)
    assert world.news() == ["problem db-3", "problem etcd-3"]


def test_a_host_in_maintenance_causes_no_alert_until_it_is_back(world: World) -> None:
    world.put(keys.MAINTENANCE_KEY, {"at": world.now, "machines": ["db-1", "etcd-1"]})
    world.off = {1}
    world.run(3600)
    world.off = set()
    world.run(60)
    assert (world.news(), keys.MAINTENANCE_KEY in world.stored) == ([], False)


def test_findings_of_several_members_are_put_together(world: World) -> None:
    way = {"old": "15", "source": "db-1", "follower": "db-2", "until": 2e9}
    world.found = {
        "db-1": {"slots": ["a", "b"], "rollback": {"way": way, "large": {"shop": "1"}}},
        "db-2": {"slots": ["a"], "rollback": {"way": way, "large": {"shop": "2"}}},
        "leading": {
            "machine": "db-1",
            "subscribers": ["a", "b"],
            "problems": {"shop backups late": "backups of shop: late"},
        },
    }
    world.put("config", {"lost": {"c": "a failover"}})
    world.run(100)
    subjects = ["shop backups late", "shop slot c", "shop way back", "slot b"]
    assert world.news() == [f"problem {one}" for one in subjects]


def test_the_heartbeat_comes_once_a_minute_while_there_is_a_leader(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.beats.clear()
    world.run(600)
    assert len(world.beats) == 10

    def leaderless(*arguments: Any) -> Mapping[str, MachineFacts]:
        standby = MachineFacts("db-1", "patroni", PatroniAnswer("running", streams=True))
        return world.probe(*arguments) | {"db-1": standby}

    monkeypatch.setattr(task, "probe_machines", leaderless)
    world.run(20)
    world.beats.clear()
    world.run(600)
    assert world.beats == []


def test_a_test_is_sent_once_and_only_to_the_recipient_that_is_meant(world: World) -> None:
    world.put(keys.ALERT_TEST_KEY, request_for_test("a", Recipient(**cast("Any", RECIPIENT))))
    world.run(60)
    assert world.news() == ["test"]
    assert (world.notes.test["machine"], world.notes.test["said"]) == ("db-1", "200 ok")
    world.put(keys.ALERT_TEST_KEY, request_for_test("b", Recipient("mail")))
    world.run(60)
    assert (world.news(), "outdated" in world.notes.test) == ([], True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_whatever_happens_each_problem_begins_once_and_ends_once(world: World, seed: int) -> None:
    """Faults come and go; one host at least stays, and it has seen the last change."""
    chance = random.Random(seed)
    lasting: Counter[str] = Counter()
    for last in [False] * 6 + [True]:
        fault = chance.choice(("off", "cut", "no_etcd", "no_agent"))
        hosts = (
            set()
            if last
            else set(chance.sample(HOSTS, 1 if fault == "cut" else chance.choice((1, 2))))
        )
        setattr(world, fault, hosts)
        world.run(200, chance.shuffle)
        begun = world.news()
        assert bool(begun) == bool(hosts)
        setattr(world, fault, set())
        world.run(200, chance.shuffle)
        for kind, _, subject in (one.partition(" ") for one in (*begun, *world.news())):
            lasting[subject] += 1 if kind == "problem" else -1
            assert lasting[subject] in (0, 1), (fault, hosts, subject)
        assert not +lasting, (fault, hosts)
