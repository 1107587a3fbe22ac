"""The task `alerts`: of a cluster's agents, one looks at all servers and sends what is due.

With etcd, the sender is named in the notes there, and stays it while its agent is present. Without
etcd, it is the first member that still answers; the others note as told what they would have sent.
Every agent keeps a copy of the notes, and adds what was told meanwhile once etcd is back.
"""

from __future__ import annotations

import json
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from itertools import takewhile
from typing import Any

from pgstead.agent.alerts.delivery import DELIVERY_SECONDS, Recipient
from pgstead.agent.alerts.machine_checks import (
    CAUSES,
    Seldom,
    machine_findings,
    primary_findings,
    with_cause,
    with_checked,
)
from pgstead.agent.alerts.news import ALERT_DELAY, CUT_OFF, LONGEST_DELAY, due_alerts, told_events
from pgstead.agent.alerts.notifier import Notes, Teller
from pgstead.agent.alerts.probes import described, ending_soon, probe_machines, probe_pooler
from pgstead.agent.alerts.unsent import failing_senders, mark_unsent
from pgstead.agent.certificates.presented import Validity
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.common.wait import in_time
from pgstead.agent.daemon.etcd import Etcd, EtcdValue
from pgstead.agent.daemon.holds import held_machines
from pgstead.agent.daemon.keys import (
    ALERT_NOTES,
    ALERT_NOTES_KEY,
    ALERT_TEST,
    ALERT_TEST_KEY,
    ALERTS_TASK,
    COMMAND_EVENTS_KEY,
    EVENT_KEYS,
    FINDING_KEYS,
    HOLD_KEY,
    LEADER_FINDINGS_KEY,
    LEADING_ROLES,
    MAINTENANCE_KEY,
    PRESENCE_KEYS,
)
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.failover.observation import takeover_problems
from pgstead.agent.health.facts import (
    NO_ANSWER,
    NOT_ASKED,
    ClusterFacts,
    EtcdFacts,
    Facts,
    MachineFacts,
    Reported,
    Running,
    Unknown,
)
from pgstead.agent.health.finding import (
    AGENT_CHECK,
    BACKUPS,
    LEADERLESS,
    NO_QUORUM,
    SUCCESSION,
    TAKEOVER,
    Finding,
)
from pgstead.agent.health.problems import (
    NO_STANDBY,
    Filling,
    rollback_ended,
    rollback_problem,
)
from pgstead.agent.health.reports import agent_report, findings_in
from pgstead.agent.health.rules import FAST_FAILOVER, findings
from pgstead.agent.health.verdicts import verdict
from pgstead.agent.timeline.problems import record_problem

_ALERTS_PAUSE = 5.0
"""Seconds between two looks at etcd."""

_PROBE_PAUSE, _CALM_PROBE_PAUSE = 9.0, 19.0
"""Seconds at least between two looks at all servers; more while all is well, as TLS is costly."""

_FAILING_SECONDS = 2 * DELIVERY_SECONDS
"""In which a member finds the same problem as the others, and fails to send it."""


@task("alerts")
def run_alerts(agent: Agent, settings: Mapping[str, Any]) -> None:
    if IS_WHOLE:
        if agent.member.etcd is None:
            keep_looking(agent, ServerAlerts(agent, settings))
    with closing(agent.etcd(timeout=2.0)) as etcd:
        keep_looking(agent, ClusterAlerts(agent, settings, etcd))


def keep_looking(agent: Agent, alerts: ServerAlerts | ClusterAlerts) -> None:
    while True:
        began = time.monotonic()
        alerts.look()
        agent.pause(max(1.0, _ALERTS_PAUSE - (time.monotonic() - began)))


class _AgentAlerts:
    """What a standalone server and a member of a cluster have in common."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self.agent, self.settings, self.me = agent, settings, str(settings["machine"])
        recipient, file = Recipient(**settings["recipient"]), f"{agent.folder}/{ALERT_NOTES}"
        stack, cluster = settings["stack"], agent.member.cluster
        self.teller = Teller(
            stack, recipient, file, clock=time.time, log=agent.log, cluster=cluster
        )
        if IS_WHOLE:
            self.teller.record = lambda incident: record_problem(agent, incident)
        filling = Filling()
        certificates: dict[str, Validity] = {}
        self.own = Seldom(lambda: machine_findings(agent, settings, filling), agent.log)
        self.leading = Seldom(self._as_leader, agent.log)
        self.ending = Seldom(lambda: ending_soon(agent.member, settings, certificates), agent.log)
        # The agent starts with its host or its stack, and the servers take a while then.
        self.began = time.time()
        self.excused_until = self.began + ALERT_DELAY / 2
        self.unmet: set[str] = set()

    def _as_leader(self) -> dict[str, Any] | None:
        return primary_findings(self.agent, self.settings)

    def tell(
        self,
        problems: Sequence[Finding],
        events: Mapping[str, Any],
        checked: set[str],
        *,
        sees_all: bool = True,
    ) -> None:
        """`checked` are the subjects that were looked at, whether they have a problem or not."""
        notes, now = self.teller.notes, time.time()
        wrong = {subject for problem in problems for subject in (problem.subject, *problem.covers)}
        self.unmet = (checked & wrong).difference(notes.met)
        met = sorted({*notes.met, *(checked - self.unmet)})
        # What was seen for a moment before the stack was stopped has not lasted since then.
        known = {
            subject: one
            for subject, one in notes.known.items()
            if one.due or one.since > min(self.began, now) - LONGEST_DELAY / 2
        }
        self.teller.notes = replace(notes, known=known, met=met)
        done = {machine: told_events(each) for machine, each in events.items()}
        self.teller.tell(problems, done, self._excused, sees_all=sees_all)

    def _excused(self, subject: str) -> float:
        """A server that was never seen to work is probably being set up."""
        return time.time() if subject in self.unmet else self.excused_until

    def take_over(self, events: Mapping[str, Any]) -> None:
        """Become the sender. The very first one does not tell of earlier events."""
        notes = self.teller.notes
        if not notes.sender and not notes.events:
            last = {machine: each[-1]["at"] for machine, each in events.items() if each}
            notes = replace(notes, events=last)
        self.teller.notes = replace(notes, sender=self.me)


def _any_down(machines: Iterable[MachineFacts]) -> bool:
    return not all(verdict(machine).healthy for machine in machines)


class ServerAlerts(_AgentAlerts):
    """The alerts of a standalone server."""

    def look(self) -> None:
        events = {self.me: self.agent.events}
        self.take_over(events)
        silent = described(self.settings["machines"][0], answer=NO_ANSWER)
        server = in_time({self.me: lambda: self._probed(silent)}, 2 * _ALERTS_PAUSE).get(
            self.me, silent
        )
        serves, leading, own = verdict(server).healthy, self.leading.latest(), self.own.latest()
        others = [
            *(self.ending.latest() or ()),
            *findings_in(with_checked(own, self.me) if serves else own),
            *findings_in(leading),
        ]
        if leading is None:  # they cannot be seen yet, so they are not over
            others += (problem for problem in self.teller.lasting if problem.check == BACKUPS)
        machines = (with_cause(server, CAUSES.get(self.me, {})),)
        self.teller.beat(leads=serves)
        self.tell(
            findings(Facts(machines, reported=tuple(map(Reported, others)))), events, {self.me}
        )
        with suppress(OSError), open(f"{self.agent.folder}/{ALERT_TEST}", encoding="utf-8") as file:
            self.teller.test(file.read(), self.me, leads=serves)

    def _probed(self, silent: MachineFacts) -> MachineFacts:
        """A server that refuses even this session is down for new clients."""
        try:
            with closing(SqlSession(self.agent.member, crowded=True)) as session:
                session.rows("SELECT")
        except SqlError:
            return silent
        return replace(silent, answer=Running(), pooler=probe_pooler(self.settings["machines"][0]))


class ClusterAlerts(_AgentAlerts):
    """One member's part in the alerts of its cluster. `keys` are etcd's, as last seen."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any], etcd: Etcd) -> None:
        super().__init__(agent, settings)
        self.etcd = etcd
        self.members = {
            one["machine"]: one["name"] for one in settings["machines"] if "name" in one
        }
        self.keys: dict[str, EtcdValue] = {}
        self.probed: dict[str, MachineFacts] = {}
        self.probed_at = 0.0
        self.sending = False
        # Without etcd: since when, and when another member was last seen to reach it.
        self.lost_at = self.served_at = 0.0
        self.cut_off_at = 0.0
        self.held_at: dict[str, float] = {}
        # Without etcd: since when another member should have sent, and whether this one failed.
        self.due_at, self.is_marked = 0.0, True

    def _excused(self, subject: str) -> float:
        """Hosts that have only just come back are starting, and a command may stop a standby."""
        returning = 0.0 if subject == CUT_OFF else self.cut_off_at + ALERT_DELAY / 2
        places = self.members if subject == NO_STANDBY.subject else subject.split(" ")[:1]
        held = (self.held_at.get(place, 0.0) for place in places)
        return max(returning, super()._excused(subject), *held)

    def look(self) -> None:
        error = self._read()
        now = time.time()
        if HOLD_KEY in self.keys:
            self.excused_until = max(now, min(self.excused_until, now + ALERT_DELAY))
        self.held_at.update(dict.fromkeys(held_machines(self.keys), now))
        if error:
            self._look_without_etcd(error)
        else:
            self.lost_at = self.served_at = 0.0
            self._publish()
            self._look_with_etcd()
        self.teller.save()
        if IS_WHOLE:
            _mark_failure(self, has_etcd=not error)

    def _read(self) -> str:
        """Gives why no member of etcd answers."""
        error = ""
        for _ in self.agent.member.etcd.endpoints if self.agent.member.etcd else ():
            try:
                self.keys = self.etcd.read()
            except OSError as failure:
                error = str(failure)
            else:
                return ""
        return error

    def stored(self, key: str) -> Any:
        with suppress(KeyError, ValueError):
            return json.loads(self.keys[key].value)
        return {}

    def _leader(self) -> str:
        """The member in the leader key, once it is promoted."""
        holder = self.keys["leader"].value if "leader" in self.keys else ""
        return holder if self.stored(f"members/{holder}").get("role") in LEADING_ROLES else ""

    def _publish(self) -> None:
        """Put this machine's findings into etcd, for whoever sends."""
        name = self.members[self.me]
        own = self.own.latest()
        if IS_WHOLE:
            own = own and {**(with_checked(own, self.me) or {}), "causes": dict(CAUSES)}
        found = {FINDING_KEYS + name: own}
        if self._leader() == name:
            found[LEADER_FINDINGS_KEY] = self.leading.latest()
        else:
            self.leading.forget()
        news = {
            key: json.dumps(one) for key, one in found.items() if one and one != self.stored(key)
        }
        if news:
            self.keys.update({key: EtcdValue(text, 0) for key, text in news.items()})
            with suppress(OSError):
                self.etcd.write(news)

    def _look_with_etcd(self) -> None:
        entry = self.keys.get(ALERT_NOTES_KEY, EtcdValue("", 0))
        stored, own, now = Notes.parse(entry.value), self.teller.notes, time.time()
        present = self._present()
        sender = stored.sender if stored.sender in present else next(iter(present), None)
        sends = self.me == (sender or self.first_alive(self._probe()))
        if sends and self.sending:  # its own notes are newer if etcd took no write
            self.teller.adopt(own.including(stored, now))
        else:
            self.teller.adopt(stored.including(own, now))
        self.sending = sends
        if not sends:
            self._store(stored, entry.revision)
            return
        self.take_over(self._events())
        if stored.sender != self.me:
            # An etcd that is full takes no writes; the others then come to the same sender.
            if self._store(stored, entry.revision) is False or self._read():
                self.sending = False
                return
            entry = self.keys.get(ALERT_NOTES_KEY, entry)
            stored = Notes.parse(entry.value)
        tried, probed = self.teller.notes.tried, self._probe()
        leads = any(machine.patroni.leads for machine in probed.values())
        self.teller.turn = lambda: True
        self.teller.beat(leads=leads)
        problems = self._problems(probed)
        agents = {f"{one} agent" for one in self.members}
        of_cluster = (LEADERLESS, NO_STANDBY.subject, NO_QUORUM, CUT_OFF, SUCCESSION)
        self.tell(problems, self._events(), {*probed, *agents, *of_cluster})
        if ALERT_TEST_KEY in self.keys:
            self.teller.test(self.keys[ALERT_TEST_KEY].value, self.me, leads=leads)
        if self.teller.notes.tried != tried and self.me in present:  # another host may get through
            after = present[(present.index(self.me) + 1) % len(present)]
            self.teller.notes = replace(self.teller.notes, sender=after)
        self._store(stored, entry.revision)
        if IS_WHOLE:
            _end_maintenance(self, probed)

    def _store(self, stored: Notes, revision: int) -> bool | None:
        """Whether etcd has the notes now; None if it did not answer."""
        if self.teller.notes == stored:
            return True
        with suppress(OSError):
            news = {ALERT_NOTES_KEY: self.teller.notes.text}
            return self.etcd.write(news, unchanged={ALERT_NOTES_KEY: revision})
        return None

    def _look_without_etcd(self, error: str) -> None:
        before = self.probed if self.lost_at else {}
        if not self.lost_at:
            self.lost_at, self.probed_at = time.time(), 0.0
        probed, now = self._probe(), time.time()
        others = [one for one in self.members if one != self.me]
        earlier = {name: machine.patroni.seen_etcd for name, machine in before.items()}
        if any(0 < earlier.get(name, 0) < probed[name].patroni.seen_etcd for name in others):
            self.served_at = now
        rounds = 2 * float(self.stored("config").get("loop_wait", 10)) + _PROBE_PAUSE
        lost = [one for one in others if not probed[one].is_reached]
        cut_off = bool(lost) and 2 * len(lost) >= len(self.members)
        if now - self.served_at < rounds and not cut_off:
            return  # etcd works for the others, so one of them sends
        sure = now - self.lost_at >= rounds or len(lost) == len(others)
        turn = self.me == self.first_alive(probed) if sure else None
        if IS_WHOLE:
            turn = _turn_after_failures(self, probed) if turn is False else turn
        self.teller.turn = lambda: turn
        if cut_off:
            self._tell_cut_off(lost)
            return
        leads = any(machine.patroni.leads for machine in probed.values())
        self.teller.beat(leads=leads)
        # That the other hosts answer again is no news while etcd still has no quorum.
        told = [one for one in self.teller.lasting if one.subject == CUT_OFF]
        told = told if told and self.teller.notes.known[CUT_OFF].told else []
        problems = [
            *told,
            *(
                each
                for each in self._problems(probed, error)
                if not told or each.check != NO_QUORUM
            ),
            # Only etcd has the agents' reports, so what they told of is not over.
            *(one for one in self.teller.lasting if one.check in (AGENT_CHECK, TAKEOVER)),
            *(one for one in self.teller.lasting if one.subject == SUCCESSION and not leads),
        ]
        self.tell(problems, self._events(), {*probed, LEADERLESS, NO_QUORUM})

    def _tell_cut_off(self, lost: Sequence[str]) -> None:
        """It cannot know whether the others are lost or it is, so it says that and nothing else."""
        words = (
            f"etcd has no quorum, as far as {self.me} can see, and it cannot reach"
            f" {' or '.join(lost)}: the cluster takes no writes, unless only {self.me} is cut off"
        )
        known, self.cut_off_at = self.teller.notes.known, time.time()
        rest = {subject: one for subject, one in known.items() if subject != CUT_OFF and one.due}
        own = {CUT_OFF: known[CUT_OFF]} if CUT_OFF in known else {}
        self.teller.notes = replace(self.teller.notes, known=own)
        self.tell([Finding(words, CUT_OFF)], {}, {CUT_OFF}, sees_all=False)
        self.teller.notes = replace(self.teller.notes, known={**rest, **self.teller.notes.known})

    def _reports(self, machine: str) -> Mapping[str, Mapping[str, Any]]:
        """Those of its agent's tasks; none if it is gone."""
        return dict(self.stored(PRESENCE_KEYS + self.members[machine]).get("tasks", {}))

    def _present(self) -> list[str]:
        """The members whose agent can send."""
        reports = {one: self._reports(one).get(ALERTS_TASK) for one in self.members}
        return [one for one, said in reports.items() if said is not None and not said.get("error")]

    def first_alive(self, probed: Mapping[str, MachineFacts], without: Container[str] = ()) -> str:
        """The sender without etcd. Each agent also judges itself by what the others see of it."""
        present = self._present() or list(self.members)
        able = [name for name in self.members if name in present or name == self.me]
        able = [name for name in able if name not in without]
        answering = (one for one in able if probed[one].answers)
        return next(answering, next((one for one in able if probed[one].is_reached), self.me))

    def _probe(self) -> dict[str, MachineFacts]:
        whole = self._leader() and len(self._present()) == len(self.members)
        calm = whole and not (self.lost_at or _any_down(self.probed.values()))
        if abs(time.time() - self.probed_at) >= (_CALM_PROBE_PAUSE if calm else _PROBE_PAUSE):
            self.probed_at = time.time()
            self.probed = probe_machines(self.agent.member, self.settings)
        return self.probed

    def _events(self) -> dict[str, Any]:
        done = {machine: self.stored(EVENT_KEYS + name) for machine, name in self.members.items()}
        return {**done, **self.stored(COMMAND_EVENTS_KEY)}

    def resting(self) -> list[str]:
        return list(self.stored(MAINTENANCE_KEY).get("machines", ()))

    def _problems(self, probed: Mapping[str, MachineFacts], etcd_error: str = "") -> list[Finding]:
        resting = self.resting()
        reports = {
            machine: self.stored(FINDING_KEYS + name) for machine, name in self.members.items()
        }
        if IS_WHOLE:
            current = () if etcd_error else self._present()
            probed = _with_causes(probed, [reports[member] for member in current])
        machines = []
        for name, answered in probed.items():
            machine = replace(answered, rests=name in resting)
            if name in self.members and machine.answers and not etcd_error:
                tasks = self._reports(name)
                machine = replace(machine, agent=agent_report(tasks, takeover_problems(tasks)))
            machines.append(machine)
        away = {machine.name for machine in machines if machine.rests or not machine.answers}
        # What was told is not over while the rules leave it out, as during maintenance.
        told = {
            name
            for name in (*resting, FAST_FAILOVER)
            if name in self.teller.notes.known and self.teller.notes.known[name].told
        }
        others = (
            *(self.ending.latest() or ()),
            *self._reported(reports, away),
            *(problem for problem in self.teller.lasting if problem.subject in told),
        )
        cluster = self._cluster(reports, has_etcd=not etcd_error)
        members = (
            replace(each, cluster=cluster.name) if each.name in self.members else each
            for each in machines
        )
        etcd = EtcdFacts(is_readable=Unknown(etcd_error) if etcd_error else True)
        return findings(
            Facts(tuple(members), (cluster,), (etcd,), reported=tuple(map(Reported, others)))
        )

    def _cluster(self, reports: Mapping[str, Any], *, has_etcd: bool) -> ClusterFacts:
        """By etcd's keys, as they were last read."""
        config, leading = self.stored("config"), self.stored(LEADER_FINDINGS_KEY)
        waits = (
            self._reports(machine).get(SUCCESSION, {}).get("awaits") for machine in self.members
        )
        standbys = [report for name, report in reports.items() if name != leading.get("machine")]
        copied = {slot for report in standbys for slot in report.get("slots", ())}
        return ClusterFacts(
            self.agent.member.cluster,
            has_leader=bool(self._leader()) if has_etcd else NOT_ASKED,
            paused=bool(config.get("pause")),
            synchronous=bool(config.get("synchronous_mode")),
            strict=bool(config.get("synchronous_mode_strict")),
            has_standby=bool(self.stored("sync").get("sync_standby")),
            follows=bool(config.get("standby_cluster")),
            awaited=tuple(next(filter(None, waits), ())) if has_etcd else (),
            lost_slots=config.get(self.settings["lost_slots"]) or {},
            uncopied_slots=tuple(set(leading.get("subscribers", ())) - copied) if standbys else (),
        )

    def _reported(self, reports: Mapping[str, Any], away: set[str]) -> Iterator[Finding]:
        """The problems in the members' reports. The checks of those `away` are out of date."""
        for machine, report in reports.items():
            yield from (
                each for each in findings_in(report) if machine not in away or not each.in_server
            )
        yield from findings_in(self.stored(LEADER_FINDINGS_KEY))
        if IS_WHOLE:
            yield from _rollback_problems(reports, self.agent.member.cluster)


def _turn_after_failures(alerts: ClusterAlerts, probed: Mapping[str, MachineFacts]) -> bool | None:
    """Without etcd, for a member that is not the first: it sends if all before it fail to.

    It takes an alert for sent only once the first has had the time to fail.
    """
    now, teller = time.time(), alerts.teller
    earlier = takewhile(
        lambda machine: machine["machine"] != alerts.me, alerts.settings["machines"]
    )
    addresses = {
        machine["machine"]: machine["address"]
        for machine in earlier
        if machine["machine"] in alerts.members and probed[machine["machine"]].answers
    }
    is_due = bool(due_alerts(teller.stack, teller.notes.known, now))
    alerts.due_at = (alerts.due_at or now) if is_due else 0.0
    if not (is_due and teller.recipient.listens):
        return None
    if alerts.first_alive(probed, failing_senders(alerts.agent.member, addresses)) == alerts.me:
        return True
    return False if now - alerts.due_at > _FAILING_SECONDS * len(addresses) else None


def _mark_failure(alerts: ClusterAlerts, *, has_etcd: bool) -> None:
    """With etcd, the next member takes over in any case."""
    fails = bool(alerts.teller.notes.failure) and not has_etcd
    if fails != alerts.is_marked:
        mark_unsent(alerts.agent.member, fails=fails)
    alerts.is_marked = fails


def _with_causes(
    probed: Mapping[str, MachineFacts], reports: Iterable[Mapping[str, Any]]
) -> dict[str, MachineFacts]:
    causes = {}
    for report in (*reports, {"causes": CAUSES}):
        causes.update(report.get("causes", {}))
    return {name: with_cause(machine, causes.get(name, {})) for name, machine in probed.items()}


def _rollback_problems(reports: Mapping[str, Any], cluster: str) -> Iterator[Finding]:
    ways = {name: report["rollback"] for name, report in reports.items() if report.get("rollback")}
    if why := rollback_ended(ways, time.time()):
        yield rollback_problem(next(iter(ways.values()))["way"]["old"], why, cluster)


def _end_maintenance(alerts: ClusterAlerts, probed: Mapping[str, MachineFacts]) -> None:
    """In case the command could not: its mark would silence these machines for ever."""
    resting = alerts.resting()
    if not resting or HOLD_KEY in alerts.keys or held_machines(alerts.keys):
        return
    back = not _any_down(probed[name] for name in resting if name in probed)
    if back and time.time() - alerts.stored(MAINTENANCE_KEY)["at"] > LONGEST_DELAY:
        unchanged = {MAINTENANCE_KEY: alerts.keys[MAINTENANCE_KEY].revision}
        with suppress(OSError):
            alerts.etcd.write(delete=[MAINTENANCE_KEY], unchanged=unchanged)
