"""The task `alerts`: of a cluster's agents, one looks at all servers and sends what is due.

With etcd, the sender is named in the notes there, and stays it while its agent is present. Without
etcd, it is the first member that still answers; the others note as told what they would have sent.
Every agent keeps a copy of the notes, and adds what was told meanwhile once etcd is back.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any

from pgstead.agent.alerts.delivery import Recipient
from pgstead.agent.alerts.machine_checks import (
    CAUSES,
    Seldom,
    machine_findings,
    primary_findings,
    problems_in,
    with_cause,
    with_checked,
)
from pgstead.agent.alerts.news import (
    ALERT_DELAY,
    CUT_OFF,
    LEADERLESS,
    LONGEST_DELAY,
    NO_QUORUM,
    SUCCESSION,
    told_events,
)
from pgstead.agent.alerts.notifier import Notes, Teller
from pgstead.agent.alerts.probes import (
    NO_ANSWER,
    Probed,
    ending_soon,
    pooler_trouble,
    probe_machines,
)
from pgstead.agent.alerts.succession import leaderless_problem, takeover_problem, waiting_problems
from pgstead.agent.certificates.presented import Validity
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
from pgstead.agent.health.finding import AGENT_CHECK, BACKUPS, TAKEOVER, Finding, about
from pgstead.agent.health.problems import (
    ANY_FILE,
    IS_PAUSED,
    NO_SERVER,
    NO_STANDBY,
    Filling,
    lost_slot,
    rollback_ended,
    rollback_problem,
    uncopied_slots,
)
from pgstead.agent.timeline.problems import record_problem

_ALERTS_PAUSE = 5.0
"""Seconds between two looks at etcd."""

_PROBE_PAUSE, _CALM_PROBE_PAUSE = 9.0, 19.0
"""Seconds at least between two looks at all servers; more while all is well, as TLS is costly."""


@task("alerts")
def run_alerts(agent: Agent, settings: Mapping[str, Any]) -> None:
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
        self.unmet = checked.intersection(map(about, problems)).difference(notes.met)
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


class ServerAlerts(_AgentAlerts):
    """The alerts of a standalone server."""

    def look(self) -> None:
        events = {self.me: self.agent.events}
        self.take_over(events)
        wrong = in_time({self.me: self._trouble}, 2 * _ALERTS_PAUSE).get(self.me, NO_ANSWER)
        problems = with_cause(self.me, wrong, CAUSES.get(self.me, {}))
        if self.teller.recipient.listens:
            leading = self.leading.latest()
            problems += self.ending.latest() or ()
            own = self.own.latest()
            problems += problems_in(own if wrong else with_checked(own, self.me))
            problems += problems_in(leading)
            if leading is None:  # they cannot be seen yet, so they are not over
                problems += (one for one in self.teller.lasting if one.check == BACKUPS)
        self.teller.beat(leads=not wrong)
        self.tell(problems, events, {self.me})
        with suppress(OSError), open(f"{self.agent.folder}/{ALERT_TEST}", encoding="utf-8") as file:
            self.teller.test(file.read(), self.me, leads=not wrong)

    def _trouble(self) -> str:
        """A server that refuses even this session is down for new clients."""
        try:
            with closing(SqlSession(self.agent.member, crowded=True)) as session:
                session.rows("SELECT")
        except SqlError:
            return NO_ANSWER
        return pooler_trouble(self.settings["machines"][0])


class ClusterAlerts(_AgentAlerts):
    """One member's part in the alerts of its cluster. `keys` are etcd's, as last seen."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any], etcd: Etcd) -> None:
        super().__init__(agent, settings)
        self.etcd = etcd
        self.kinds = {one["machine"]: one["kind"] for one in settings["machines"]}
        self.members = {
            one["machine"]: one["name"] for one in settings["machines"] if "name" in one
        }
        self.keys: dict[str, EtcdValue] = {}
        self.probed: dict[str, Probed] = {}
        self.probed_at = 0.0
        self.sending = False
        # Without etcd: since when, and when another member was last seen to reach it.
        self.lost_at = self.served_at = 0.0
        self.cut_off_at = 0.0
        self.held_at: dict[str, float] = {}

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

    def _json(self, key: str) -> Any:
        with suppress(KeyError, ValueError):
            return json.loads(self.keys[key].value)
        return {}

    def _leader(self) -> str:
        """The member in the leader key, once it is promoted."""
        holder = self.keys["leader"].value if "leader" in self.keys else ""
        return holder if self._json(f"members/{holder}").get("role") in LEADING_ROLES else ""

    def _publish(self) -> None:
        """Put this machine's findings into etcd, for whoever sends."""
        if not self.teller.recipient.listens:
            return
        name = self.members[self.me]
        own = with_checked(self.own.latest(), self.me)
        found = {FINDING_KEYS + name: own and {**own, "causes": dict(CAUSES)}}
        if self._leader() == name:
            found[LEADER_FINDINGS_KEY] = self.leading.latest()
        else:
            self.leading.forget()
        news = {
            key: json.dumps(one) for key, one in found.items() if one and one != self._json(key)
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
        sends = self.me == (sender or self._first_alive(self._probe()))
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
        leads = any(one.leads for one in probed.values())
        self.teller.turn = lambda: True
        self.teller.beat(leads=leads)
        problems = [
            *self._problems(probed, led=bool(self._leader())),
            *self._waiting_problems(),
            *self._agent_problems(),
        ]
        agents = {f"{one} agent" for one in self.members}
        of_cluster = (LEADERLESS, NO_STANDBY.subject, NO_QUORUM, CUT_OFF, SUCCESSION)
        self.tell(problems, self._events(), {*probed, *agents, *of_cluster})
        if ALERT_TEST_KEY in self.keys:
            self.teller.test(self.keys[ALERT_TEST_KEY].value, self.me, leads=leads)
        if self.teller.notes.tried != tried and self.me in present:  # another host may get through
            after = present[(present.index(self.me) + 1) % len(present)]
            self.teller.notes = replace(self.teller.notes, sender=after)
        self._store(stored, entry.revision)
        self._end_maintenance(probed)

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
        if any(0 < before.get(one, Probed()).seen_etcd < probed[one].seen_etcd for one in others):
            self.served_at = now
        rounds = 2 * float(self._json("config").get("loop_wait", 10)) + _PROBE_PAUSE
        lost = [one for one in others if not probed[one].reached]
        cut_off = bool(lost) and 2 * len(lost) >= len(self.members)
        if now - self.served_at < rounds and not cut_off:
            return  # etcd works for the others, so one of them sends
        sure = now - self.lost_at >= rounds or len(lost) == len(others)
        turn = self.me == self._first_alive(probed) if sure else None
        self.teller.turn = lambda: turn
        if cut_off:
            self._tell_cut_off(lost)
            return
        leads = any(one.leads for one in probed.values())
        self.teller.beat(leads=leads)
        refuses = any(not probed[one].wrong for one, kind in self.kinds.items() if kind == "etcd")
        words = f"etcd cannot be used ({error})" if refuses else "etcd has no quorum"
        # That the other hosts answer again is no news while etcd still has no quorum.
        told = [one for one in self.teller.lasting if one.subject == CUT_OFF]
        told = told if told and self.teller.notes.known[CUT_OFF].told else []
        problems = [
            *(told or [Finding(f"{words}: no failover will happen", NO_QUORUM)]),
            *self._problems(probed, led=leads),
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
        return dict(self._json(PRESENCE_KEYS + self.members[machine]).get("tasks", {}))

    def _present(self) -> list[str]:
        """The members whose agent can send."""
        reports = {one: self._reports(one).get(ALERTS_TASK) for one in self.members}
        return [one for one, said in reports.items() if said is not None and not said.get("error")]

    def _first_alive(self, probed: Mapping[str, Probed]) -> str:
        """The sender without etcd. Each agent also judges itself by what the others see of it."""
        present = self._present() or list(self.members)
        able = [one for one in self.members if one in present or one == self.me]
        answering = (one for one in able if probed[one].answers)
        return next(answering, next((one for one in able if probed[one].reached), self.me))

    def _probe(self) -> dict[str, Probed]:
        whole = self._leader() and len(self._present()) == len(self.members)
        calm = whole and not (self.lost_at or any(one.wrong for one in self.probed.values()))
        if abs(time.time() - self.probed_at) >= (_CALM_PROBE_PAUSE if calm else _PROBE_PAUSE):
            self.probed_at = time.time()
            self.probed = probe_machines(self.agent.member, self.settings)
        return self.probed

    def _events(self) -> dict[str, Any]:
        done = {machine: self._json(EVENT_KEYS + name) for machine, name in self.members.items()}
        return {**done, **self._json(COMMAND_EVENTS_KEY)}

    def _resting(self) -> list[str]:
        return list(self._json(MAINTENANCE_KEY).get("machines", ()))

    def _end_maintenance(self, probed: Mapping[str, Probed]) -> None:
        """In case the command could not: its mark would silence these machines for ever."""
        resting = self._resting()
        if not resting or HOLD_KEY in self.keys or held_machines(self.keys):
            return
        back = not any(probed[one].wrong for one in resting if one in probed)
        if back and time.time() - self._json(MAINTENANCE_KEY)["at"] > LONGEST_DELAY:
            unchanged = {MAINTENANCE_KEY: self.keys[MAINTENANCE_KEY].revision}
            with suppress(OSError):
                self.etcd.write(delete=[MAINTENANCE_KEY], unchanged=unchanged)

    def _problems(self, probed: Mapping[str, Probed], *, led: bool) -> Iterator[Finding]:
        if not self.teller.recipient.listens:
            return
        resting, config = self._resting(), self._json("config")
        causes = {}
        for member in () if self.lost_at else self._present():  # other findings are out of date
            causes.update(self._json(FINDING_KEYS + self.members[member]).get("causes", {}))
        causes.update(CAUSES)
        for machine, one in probed.items():
            # Without quorum, every member of etcd is unhealthy.
            follows = self.lost_at and self.kinds[machine] == "etcd" and one.answers
            if machine not in resting and not follows:
                yield from with_cause(machine, one.wrong, causes.get(machine, {}))
        if not any(probed[one].answers for one in self.members):
            yield Finding(NO_SERVER, LEADERLESS)
        elif not led:
            yield leaderless_problem([one for one in self.members if probed[one].watchdog_failed])
        if config.get("pause"):
            yield IS_PAUSED
        waived = config.get("standby_cluster") or (
            resting and not config.get("synchronous_mode_strict")
        )
        if config.get("synchronous_mode") and not (
            waived or self._json("sync").get("sync_standby")
        ):
            yield NO_STANDBY
        yield from self.ending.latest() or ()
        silent = (machine for machine, one in probed.items() if not one.answers)
        yield from self._found(config, away={*resting, *silent})
        # What was told of a machine before its maintenance is not over.
        told = {subject for subject, one in self.teller.notes.known.items() if one.told}
        yield from (one for one in self.teller.lasting if one.subject in told.intersection(resting))

    def _found(self, config: Mapping[str, Any], away: set[str]) -> Iterator[Finding]:
        """The problems in the members' findings. The checks of those `away` are out of date."""
        found = {machine: self._json(FINDING_KEYS + name) for machine, name in self.members.items()}
        leading, scope = self._json(LEADER_FINDINGS_KEY), self.agent.member.cluster
        for machine, one in found.items():
            current = machine not in away
            yield from (each for each in problems_in(one) if current or not each.in_server)
        yield from problems_in(leading)
        standbys = [one for machine, one in found.items() if machine != leading.get("machine")]
        if standbys:
            copied = {slot for one in standbys for slot in one.get("slots", ())}
            yield from uncopied_slots(set(leading.get("subscribers", ())) - copied, ANY_FILE)
        for slot, reason in (config.get(self.settings["lost_slots"]) or {}).items():
            yield lost_slot(scope, slot, reason)
        ways = {machine: one["rollback"] for machine, one in found.items() if one.get("rollback")}
        if why := rollback_ended(ways, time.time()):
            old = next(iter(ways.values()))["way"]["old"]
            yield rollback_problem(old, why, scope)

    def _waiting_problems(self) -> list[Finding]:
        """For whom the cluster waits, as the first agent that says so."""
        reports = (self._reports(machine).get(SUCCESSION, {}) for machine in self.members)
        awaited = next((report["awaits"] for report in reports if report.get("awaits")), ())
        return [] if self._leader() else waiting_problems(awaited, ANY_FILE)

    def _agent_problems(self) -> Iterator[Finding]:
        resting = self._resting()
        for machine in self.members:
            reports = self._reports(machine)
            errors = [
                f"{name}: {one['error']}" for name, one in reports.items() if one.get("error")
            ]
            if machine in resting or not self.probed[machine].answers:
                continue
            if reasons := takeover_problems(reports):
                yield takeover_problem(machine, reasons)
            if not reports:
                hint = f"see `pgstead logs {ANY_FILE} {machine} agent`"
                yield Finding("its agent does not run", AGENT_CHECK, hint).on(machine)
            elif errors:
                words = f"a task of its agent keeps failing ({'; '.join(errors)})"
                yield Finding(words, AGENT_CHECK).on(machine)
