"""Copies a damaged standby again, and makes room for a server that its own WAL has stopped.

It also gets a server out of the states in which Patroni would leave it for ever.

Settings: `machine` is the name that commands take, `patience` the seconds for which a server must
be down first. `log` is a command that prints Patroni's log, and `backups` starts the backup
program, if there is one.
"""

from __future__ import annotations

import json
import math
import os
import re
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pgstead.agent.common.files import read_text
from pgstead.agent.common.pgdata import is_running, parse_controldata, read_postmaster
from pgstead.agent.common.process import (
    TIMED_OUT,
    has_ended,
    run_program,
    start_program,
    time_limited,
)
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.etcd import Etcd, EtcdValue
from pgstead.agent.daemon.holds import held_machines
from pgstead.agent.daemon.keys import HOLD_KEY, REPAIR_KEY
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import web_request
from pgstead.agent.postgres.log_lines import fatal_line
from pgstead.agent.postgres.work import crash_recovery
from pgstead.agent.rebuild.conditions import (
    COPYING,
    FRESH_DAMAGE,
    LEADER_WAL_QUERY,
    PASSING_STATES,
    REBUILD_COMMAND,
    LeaderWal,
    Rebuild,
    RebuildCandidate,
    damage_in,
    decide_rebuild,
    is_serving,
    removed_segment,
)
from pgstead.agent.rebuild.data_folder import control_file_damage, is_ahead
from pgstead.agent.repair.decision import (
    MOST_COPIES,
    RepairView,
    ahead_after_interruption,
    has_lost_parameters,
    is_on_dead_timeline,
    recent_copies,
    repair_delay,
    unfinished_words,
    wal_handling,
)

_UNFINISHED_MARKS = {
    ".restoring": "restore",
    "/pgsql_tmp.restoring": "restore",
    "/pgsql_tmp.DS_Store.restoring": "restore",
    ".upgrade.secret": "upgrade",
}
"""What these commands leave beside the data until they end, or in it if it is a mount point."""

_TURN_LEASE = 15
_PUBLISH_SECONDS = 60.0
"""For Patroni to tell etcd that it copies."""

_ANSWER_SECONDS = 60
"""For the leader, and for the journal."""

_ROOM_SECONDS = 600
"""For one run of the backup program, whose repository may hang. The next run continues."""

_REPOSITORY_SECONDS = 280
"""For each of two repositories to say whether it has a segment."""

_RELOAD_SECONDS = 60.0
"""Between two reloads of Patroni."""

_RESTARTS_WITHIN = 10.0
"""Seconds within which systemd starts a server that has failed, with time to spare."""


@task("repair")
def run_repair(agent: Agent, settings: Mapping[str, Any]) -> None:
    repairs = _Repairs(agent, settings)
    while True:
        repairs.look()
        agent.pause(settings["patience"] / 6)


class _Repairs:
    """The repairs of one server.

    Its note outlives the agent: when `copies` began, the timeline on which the last one `began_on`
    until the member serves, whether it `gave_up`, and the topics that were `said` since it served.
    """

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self.agent, self.member, self.settings = agent, agent.member, settings
        self.note: dict[str, Any] = agent.note("repair") or {}
        self.since = time.monotonic()
        self.rooms: list[float] = []
        self.refusals: list[str] = []
        self.owes_switch = False
        self.reloaded_at = -math.inf

    def look(self) -> None:
        """Repair a server that has been down for long enough. A stopped one is left alone."""
        self.agent.report("repair", unfinished=self._unfinished() or None)
        state, now = self._state(), time.monotonic()
        recovery = "" if state == "serves" else crash_recovery(self.member.data)
        self.agent.report("repair", recovery=recovery or None)
        if state == "serves":
            self._recovered()
            with suppress(OSError, ValueError, KeyError):
                self._restore_parameters()
        if state in ("serves", "absent", COPYING):
            self.since = now
            return
        try:
            if state == "starting":
                self._end_unconfigured()
            if self.owes_switch:
                self._switch_wal()
            due = now - self.since >= repair_delay(self.settings["patience"], self.rooms, now)
            if due and not recovery and self._repair():
                self.since = time.monotonic()
        except OSError as error:
            self.since = time.monotonic()
            self._say("error", f"is down, and cannot be repaired now: {error}; run `pgstead up`")

    def _repair(self) -> bool:
        """Returns False if it is to be tried again at the next look."""
        if self.settings["backups"] and self._backup_program("full").get("answer"):
            return self._make_room()
        if self.member.api is None:
            return True
        if self._state() in PASSING_STATES:
            return False
        damage = control_file_damage(self.member.programs, self.member.data)
        logged = [] if damage else self._logged()
        damage = damage or damage_in(logged)[:300]
        if not damage and is_on_dead_timeline(logged, self._checkpoint_timeline()):
            return self._leave_dead_timeline()
        return self._rebuild(damage) if damage and self._is_proven(damage) else True

    def _checkpoint_timeline(self) -> int:
        words = [f"{self.member.programs}/pg_controldata", self.member.data]
        control = parse_controldata(run_program(words, {**os.environ, "LC_ALL": "C"}).stdout)
        return int(control.get("Latest checkpoint's TimeLineID", 0))

    def _is_proven(self, damage: str) -> bool:
        """WAL that the leader has removed is no damage while a repository may have it."""
        segment = removed_segment(damage)
        if not segment or not self.settings["backups"]:
            return True
        said = self._backup_program("lost", segment=segment, seconds=_REPOSITORY_SECONDS)
        if "error" in said:
            words = f"is behind, and keeps its data: the leader has removed WAL segment {segment}"
            self._say("behind", f"{words}, and the archive may have it: {said['error']}")
        return said.get("answer") is True

    def _recovered(self) -> None:
        if self.note.get("began_on") or self.note.get("said"):
            self.agent.event("seen", f"{self.member.name} serves again")
            with suppress(OSError):
                self._remember(began_on="", gave_up=False, said=[])
        self.refusals, self.owes_switch = [], False

    def _end_unconfigured(self) -> None:
        """Patroni would wait for ever at the socket that it knows. It starts the server again."""
        pid = self.member.api and _unconfigured_server(self.member.data, self.member.sockets)
        if pid and not self._unfinished():
            os.kill(pid, signal.SIGINT)
            why = "it had started while Patroni was rewriting its configuration"
            self.agent.event("done", f"the server of {self.member.name} is started again: {why}")

    def _restore_parameters(self) -> None:
        """A reload holds up Patroni for a second, so there is none while a command is at work."""
        data = self.member.data
        if self.member.api is None or time.monotonic() - self.reloaded_at < _RELOAD_SECONDS:
            return
        wanted = json.loads(read_text(f"{data}/patroni.dynamic.json") or "{}")["postgresql"]
        if has_lost_parameters(read_text(f"{data}/postgresql.conf") or "", wanted["parameters"]):
            with closing(self.agent.etcd()) as etcd:
                view = self._read(etcd)[1]
            if view.leader and not (view.busy or view.obstacle):
                web_request(f"{self.member.api}/reload", self.member.tls, "POST", {})
                self.reloaded_at = time.monotonic()
                why = "it had lost some of PostgreSQL's parameters when it was restarted"
                self.agent.event("done", f"Patroni of {self.member.name} is reloaded: {why}")

    def _leave_dead_timeline(self) -> bool:
        """If it has written WAL there, it does not start again, and counts as damaged."""
        name, url = self.member.name, f"{self.member.api}/restart"
        with closing(self.agent.etcd()) as etcd:
            view = self._read(etcd)[1]
        if view.busy or view.leader in ("", name):
            return False
        if not self._is_hindered(view.obstacle):
            why = "it was asking for a timeline that an interrupted promotion had begun"
            self.agent.event("done", f"the server of {name} is started again: {why}")
            with suppress(OSError):  # Patroni answers only when the server is back
                web_request(url, self.member.tls, "POST", {"role": "replica"}, timeout=60)
        return True

    # -- a damaged standby

    def _rebuild(self, damage: str) -> bool:
        name, command = self.member.name, f"`{REBUILD_COMMAND} {self.settings['machine']}`"
        with closing(self.agent.etcd()) as etcd:
            keys, view = self._read(etcd)
            if view.busy or view.copying:
                return False
            if self._is_hindered(view.obstacle):
                return True
            ahead, timeline = self._compare(view) if view.leader not in ("", name) else (None, "")
            standby = RebuildCandidate(name, view.leader == name, damage=damage, ahead=ahead)
            verdict = decide_rebuild(standby, leader=view.leader, named=False)
            copies = recent_copies(self.note.get("copies", ()), time.time())
            if verdict.do is not Rebuild.COPY:
                words = f"has damaged data ({damage}), and is left as it is: {verdict.reason}"
                advice = f"{command} copies it again and keeps its old data"
                advice = advice if timeline else "see `pgstead status`"
                self._say(verdict.reason, f"{words}; {advice}")
            elif self.note.get("gave_up") or len(copies) >= MOST_COPIES:
                self._remember(gave_up=True)
                words = f"has damaged data again ({damage}), after {MOST_COPIES} copies in a day"
                self._say("again", f"{words}: check its disk and its memory, then run {command}")
            else:
                with self._turn(etcd, keys) as renew:
                    if renew is None or self._state() in ("serves", "absent", COPYING):
                        return False
                    self._copy(copies, timeline)
                    words = f"is copied again from {view.leader}, which has all of its transactions"
                    self.agent.event("done", f"{name} {words}. Its data was damaged: {damage}")
                    self._await_copying(etcd, renew)
        return True

    def _compare(self, view: RepairView) -> tuple[bool | None, str]:
        """Whether this member has transactions that the leader lacks, and the leader's timeline."""
        leader = LeaderWal.of(self._ask_leader(view, LEADER_WAL_QUERY)[0])
        timeline = f"{leader.system}/{leader.current}"
        control = Path(self.member.data, "global/pg_control")
        ahead = ahead_after_interruption(
            ahead=is_ahead(self.member.programs, self.member.data, leader),
            began_on=self.note.get("began_on", ""),
            leads_on=timeline,
            has_control_file=control.exists(),
        )
        # Reading the WAL may have taken long, and a leader that has died keeps its key for a while.
        self._ask_leader(view, "SELECT")
        return ahead, timeline

    def _copy(self, copies: list[float], timeline: str) -> None:
        """Patroni removes the data and copies it, whatever becomes of the agent."""
        before = dict(self.note)
        self._remember(copies=[*copies, time.time()], began_on=timeline)
        url = f"{self.member.api}/reinitialize"
        status, said = web_request(url, self.member.tls, "POST", {"force": True}, timeout=60)
        if status != 200:  # noqa: PLR2004
            self._remember(**{"copies": copies, "began_on": "", **before})
            raise OSError(f"Patroni refuses to copy it: {said}")

    def _await_copying(self, etcd: Etcd, renew: Callable[[], bool]) -> None:
        """Keep the turn until the other agents can see the copy, or it is over."""
        until = time.monotonic() + _PUBLISH_SECONDS
        with suppress(OSError):
            while (
                time.monotonic() < until and renew() and self._state() not in ("serves", "absent")
            ):
                if self.member.name in self._read(etcd)[1].copying:
                    return
                self.agent.pause(0.5)

    def _logged(self) -> list[str]:
        """The fatal errors that PostgreSQL has just logged. A machine's units have one prefix."""
        own = re.search(r"([^/\s]*)agent\.service", Path("/proc/self/cgroup").read_text("utf-8"))
        words = [one.replace("{units}", own[1] if own else "") for one in self.settings["log"]]
        done = run_program(time_limited(words, _ANSWER_SECONDS))
        if done.returncode != 0:
            said = done.stderr.strip()[-200:]
            raise OSError(f"{words[0]}: {said or f'exit code {done.returncode}'}")
        lines = filter(None, map(fatal_line, done.stdout.splitlines()))
        now = time.time()
        return [text for at, _, text in lines if now - at.timestamp() < FRESH_DAMAGE]

    # -- a disk that is full of WAL

    def _make_room(self) -> bool:
        if self.member.etcd is None:
            if not self._is_hindered(""):
                self._free_wal("push", lambda: not self._unfinished())
            return True
        with closing(self.agent.etcd()) as etcd:
            keys, view = self._read(etcd)
            if view.busy:
                return False
            if self._is_hindered(view.obstacle):
                return True
            how = wal_handling(view.leader, [self.member.name])
            with self._turn(etcd, keys) as renew:
                if renew is None:
                    return False

                def goes_on() -> bool:
                    """Whoever takes over archives the same files: a command, or a new leader."""
                    keys, view = self._read(etcd)
                    leads = wal_handling(view.leader, [self.member.name]) == how
                    return renew() and leads and not (self._is_held(keys) or view.obstacle)

                self._free_wal(how, goes_on)
        return True

    def _free_wal(self, how: str, goes_on: Callable[[], bool]) -> None:
        """As while a server runs, one refusal of the repository is no reason to drop WAL."""
        drops = self.refusals[-1:] == ["repository"]
        said = self._backup_program("unfill", goes_on, how=how, drops=drops)
        stays_full = "error" in said and self._backup_program("full").get("answer")
        if stays_full and self._state() != "serves":  # a server may take the new room at once
            self.refusals = [*self.refusals[-1:], said.get("kind", "")]
            if self.refusals[1:] == [""]:
                words = f"is down, and its disk stays full: {said['error']}"
                self._say(
                    "full", f"{words}; make room on the disk of pg_wal, then run `pgstead up`"
                )
            return
        what = "removed WAL that is in the archive"
        if drops and said.get("answer", "drop") == "drop":
            what = "dropped WAL that the repository does not take; `pgstead backups` lists the gap"
        self.agent.event("done", f"{self.member.name} was down since WAL filled its disk: {what}")
        self.rooms = [*self.rooms[-4:], time.monotonic()]
        self.refusals, self.owes_switch = [], self.member.etcd is not None

    def _switch_wal(self) -> None:
        """A former leader's WAL ends with half a record: it waits for the leader's next file."""
        with suppress(OSError), closing(self.agent.etcd()) as etcd:
            view = self._read(etcd)[1]
            if view.leader and not view.busy and not view.obstacle:
                self._ask_leader(view, "SELECT pg_catalog.pg_switch_wal()")
                self.owes_switch = False

    def _backup_program(
        self, verb: str, goes_on: Callable[[], bool] = lambda: True, **request: object
    ) -> dict[str, Any]:
        """Its `answer` or `error`. The time limit holds even if the agent ends."""
        argv = [*self.settings["backups"], verb, json.dumps(request)]
        with start_program(time_limited(argv, _ROOM_SECONDS, 30), stderr=None) as process:
            try:
                while not has_ended(process) and goes_on():
                    has_ended(process, 1)
            finally:
                process.terminate()
            lines = process.communicate()[0].splitlines()
        with suppress(ValueError, IndexError):
            said = dict(json.loads(lines[-1]))
            if said.get("kind") == "ended" and process.returncode == TIMED_OUT:
                return {"error": "the repository does not answer"}
            return said
        return {"error": f"the backup program ended with exit code {process.returncode}"}

    # -- what both need

    def _state(self) -> str:
        """`serves`, `absent` if nobody tries to start the server, or else Patroni's word."""
        if self.member.api is None:
            return _standalone_state(self.member.data)
        if self.agent.is_settled:
            return "serves"
        with suppress(OSError):
            _, said = web_request(f"{self.member.api}/patroni", self.member.tls, timeout=30)
            if isinstance(said, dict):
                state, streams = (
                    str(said.get("state")),
                    said.get("replication_state") == "streaming",
                )
                return "serves" if is_serving(state, said.get("role"), streams=streams) else state
        return "absent"

    def _unfinished(self) -> str:
        data, marks = os.path.realpath(self.member.data), _UNFINISHED_MARKS.items()
        return next((command for mark, command in marks if os.path.exists(data + mark)), "")

    def _is_held(self, keys: Mapping[str, EtcdValue]) -> bool:
        return HOLD_KEY in keys or self.settings["machine"] in held_machines(keys)

    def _read(self, etcd: Etcd) -> tuple[dict[str, EtcdValue], RepairView]:
        keys = etcd.read()
        view = RepairView.of({key: one.value for key, one in keys.items()})
        return keys, view._replace(busy=view.busy or self._is_held(keys))

    def _is_hindered(self, obstacle: str) -> bool:
        if words := unfinished_words(self._unfinished()) or obstacle:
            self._say(words, f"is down, and is not repaired: {words}")
        return bool(words)

    @contextmanager
    def _turn(
        self, etcd: Etcd, keys: Mapping[str, EtcdValue]
    ) -> Iterator[Callable[[], bool] | None]:
        """The cluster's one turn to repair, as a function that renews it.

        None if another or a command has it, or if the leader or the pause is not that of `keys`.
        """
        same = {key: keys[key].revision if key in keys else 0 for key in ("leader", "config")}
        lease = etcd.grant(_TURN_LEASE)
        try:
            taken = etcd.write(
                {REPAIR_KEY: self.member.name},
                leases={REPAIR_KEY: lease},
                unchanged={**same, HOLD_KEY: 0, REPAIR_KEY: 0},
            )
            yield (lambda: etcd.renew(lease)) if taken and not self._is_held(etcd.read()) else None
        finally:
            with suppress(OSError):
                etcd.revoke(lease)

    def _ask_leader(self, view: RepairView, sql: str) -> list[list[str]]:
        address = urlsplit(view.members.get(view.leader, {}).get("conn_url", "")).hostname
        if not address:
            raise OSError(f"etcd has no address of the leader {view.leader}")

        def ask(host: str) -> list[list[str]]:
            with closing(SqlSession(self.member, host)) as session:
                return session.rows(sql)

        (answer,) = ask_all(ask, [address], _ANSWER_SECONDS)
        if isinstance(answer, TimeoutError):
            raise OSError(f"the leader {view.leader} gave no answer in {_ANSWER_SECONDS} s")
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _say(self, topic: str, words: str) -> None:
        """Tell once, until the server serves again, why it waits for a person."""
        if topic not in (said := self.note.get("said", [])):
            self.agent.event("seen", f"{self.member.name} {words}")
            with suppress(OSError):  # the disk may be full
                self._remember(said=[*said, topic])

    def _remember(self, **values: object) -> None:
        self.note.update(values)
        self.agent.keep("repair", self.note)


def _unconfigured_server(data: str, sockets: str) -> int | None:
    """The process id of a server that has read an empty postgresql.conf: its socket is elsewhere.

    Patroni rewrites that file in place when it reloads, also while it starts the server.
    """
    server = read_postmaster(data)
    is_altered = "unix_socket_directories" in (read_text(f"{data}/postgresql.auto.conf") or "")
    is_astray = server.status and server.sockets != sockets and not is_altered
    return int(server.pid) if is_astray and is_running(data) else None


def _standalone_state(data: str) -> str:
    """Each start creates postmaster.pid, which sets the folder's time, even on a full disk."""
    postmaster = read_postmaster(data)
    with suppress(OSError, ValueError):
        os.kill(int(postmaster.pid), 0)
        if postmaster.status:
            return {"starting": "starting", "stopping": "absent"}.get(postmaster.status, "serves")
    with suppress(OSError):
        if time.time() - os.stat(data).st_mtime < _RESTARTS_WITHIN:
            return "start failed"
    return "absent"
