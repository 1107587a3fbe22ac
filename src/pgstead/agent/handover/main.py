"""main.py SETTINGS REQUEST: the part of a handover during which clients wait, on the leader.

Patroni is asked for a switchover, and held in `before_stop`. Then this program pauses the poolers,
stops PostgreSQL and gives the leader key to the successor. That spares Patroni's pauses of a second
and its election; the successor's promotion guard checks as in a failover. Wherever this program
ends, Patroni goes on with its own switchover, and the load balancers let their clients go on.

The request and the answer are JSON. A later pgstead may send further keys, and never fewer.
"""

from __future__ import annotations

import fcntl
import json
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Any

from pgstead.agent.common.pgdata import (
    IN_PRODUCTION,
    SHUT_DOWN,
    is_running,
    read_control,
    read_postmaster,
)
from pgstead.agent.common.wait import ask_all, attempts, wait_until
from pgstead.agent.common.wal import parse_lsn
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import HANDED_OVER_NOTE
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember, member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.leader_key import give_leader_key
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.probes import TRIAL_COMMIT
from pgstead.agent.failover.proof import Roster, addresses_of, roster_from
from pgstead.agent.failover.succession import nominee
from pgstead.agent.failover.wal_reports import read_wal_reports
from pgstead.agent.handover.balancers import Balancers
from pgstead.agent.handover.hooks import STOP_HOOK, Hook
from pgstead.agent.handover.successor import guard_ahead, warm_databases
from pgstead.agent.postgres.standby_settings import MEMBER_NAME
from pgstead.agent.postgres.transactions import transactions_older_than

_CHECKPOINT_SECONDS = 900.0
"""For Patroni's own checkpoint, which comes before its hook."""

_SHUTDOWN_SECONDS, _REPLAY_SECONDS = 20.0, 2.0
"""After these, the rest is left to Patroni."""

_PAUSING_SECONDS, _LONGEST_PAUSING = 2.0, 8.0
"""For running transactions to end, while all other pooled clients wait: at first, and at last."""

_SENDER_SECONDS = 0.25
"""A shutdown waits for every reader of WAL, a subscriber until it has confirmed all. Those that are
slower read on from the new leader."""

_LEADER_SECONDS, _COMMIT_SECONDS = 60.0, 15.0
_NOMINATION_SECONDS = 2.0
_API_SECONDS = 20.0
_CLOSELY = 0.004

_SENDERS = f"SELECT pid, {MEMBER_NAME} FROM pg_stat_replication"  # noqa: S608 - made of constants
_REPLAYED = "SELECT pg_last_wal_replay_lsn()"


class Refused(Exception):
    """Nothing was changed."""


class Handover:
    """Without a `successor` in the request, the leader is restarted and goes on leading.

    `standbys` are the members that may confirm commits. `candidate` and `restart` are for the
    request to Patroni. Long transactions get `transaction_seconds`, and the poolers' logins
    afterwards `login_seconds`.
    """

    def __init__(
        self, member: LocalMember, roster: Roster, balancers: Balancers, request: Mapping[str, Any]
    ) -> None:
        assert member.etcd is not None  # noqa: S101 - only Patroni members have this program
        self._member, self._balancers, self._request = member, balancers, request
        self._roster = roster
        self._successor: str = request["successor"]
        self._etcd = Etcd(member.etcd, member.address, timeout=2.0)
        self._own = SqlSession(member, crowded=True)
        view = etcd_view(self._etcd.read())
        self._addresses, self._node_count = view.addresses, view.cluster.node_count
        self._sessions = {
            name: SqlSession(member, address, crowded=True)
            for name, address in self._addresses.items()
            if name in request.get("standbys", ())
        }
        self._primaries = queue.SimpleQueue[str]()
        self._began = self._given_up = 0.0
        self._ended: list[list[str]] = []
        self._marks: dict[str, float] = {}
        if self._successor:
            self._reach_standbys()

    def run(self) -> dict[str, object]:
        """Who leads, if known, and the `seconds` of the longest pause; 0 without a commit."""
        postmaster = read_postmaster(self._member.data).pid
        leader = ""
        with closing(Hook(self._member.sockets, STOP_HOOK)) as hook:
            if not self._ask_patroni(hook):
                return {}
            try:
                with suppress(OSError):  # Patroni goes on by itself
                    self._while_patroni_waits(hook)
                self._let_patroni_go(hook)
                wait_until(lambda: not self._is_up(postmaster), _LEADER_SECONDS, _CLOSELY)
                leader = self._first_primary()
                self._mark("promoted")
            finally:
                self._balancers.resume(self._addresses.get(leader, ""))
            self._mark("resumed")
            if leader and self._began and self._commits(leader):
                self._mark("confirmed")
                self._balancers.await_logins(self._request.get("login_seconds", 0))
        seconds = max(self._marks["confirmed"], self._given_up) if "confirmed" in self._marks else 0
        return {"leader": leader, "seconds": seconds, "ended": self._ended, "steps": self._marks}

    def _let_patroni_go(self, hook: Hook) -> None:
        """At once if commits will wait for this member; else its work would only be in the way."""
        if "handed" in self._marks and len(self._sessions) > self._node_count:
            threading.Timer(1.0, hook.close).start()
        else:
            hook.close()

    def _mark(self, step: str) -> None:
        self._marks[step] = round(time.monotonic() - self._began, 3)

    def _is_up(self, postmaster: str) -> bool:
        """Whether that server has not begun to stop."""
        now = read_postmaster(self._member.data)
        return now.pid == postmaster and now.status == "ready"

    def _reach_standbys(self) -> None:
        names = list(self._sessions)
        answers = ask_all(lambda name: self._sessions[name].rows(_REPLAYED), names, 5.0)
        errors = {name: said for name, said in zip(names, answers) if isinstance(said, Exception)}
        self._sessions = {name: self._sessions[name] for name in names if name not in errors}
        if self._successor not in self._sessions:
            why = errors.get(self._successor, "it is not in etcd")
            raise Refused(f"cannot reach {self._successor}: {why}")

    def _ask_patroni(self, hook: Hook) -> bool:
        """Whether Patroni waits in its hook; False if it has done all without. Raises `Refused`."""
        member, answers = self._member, queue.SimpleQueue[tuple[int, Any]]()
        if self._successor:
            path, body = "switchover", {"leader": member.name, **self._request["candidate"]}
        else:
            path, body = "restart", self._request["restart"]

        try:  # the request itself may take minutes, and so would a connection that gets no answer
            web_request(f"{member.api}/liveness", member.tls, timeout=_API_SECONDS)
        except OSError as error:
            raise Refused(
                f"Patroni does not answer: {error}. Nothing was changed; look for a firewall, or"
                " stop Patroni on that machine so that a standby takes over"
            ) from error

        def ask() -> None:
            url = f"{member.api}/{path}"
            try:
                answer = web_request(url, member.tls, "POST", body, timeout=_CHECKPOINT_SECONDS)
            except OSError as error:
                answer = 0, f"Patroni does not answer: {error}"
            answers.put(answer)
            if not self._successor and answer[0] != HTTPStatus.OK:
                self._primaries.put("")  # pgstead has to put the former settings back

        threading.Thread(target=ask, daemon=True).start()
        for _ in attempts(_CHECKPOINT_SECONDS, 0):
            if hook.is_entered(0.1):
                return True
            with suppress(queue.Empty):
                status, said = answers.get_nowait()
                if status == HTTPStatus.OK:
                    break
                if "status unknown" not in str(said):  # it has stopped waiting, and goes on
                    raise Refused(str(said))
        return False

    def _while_patroni_waits(self, hook: Hook) -> None:
        view = etcd_view(self._etcd.read())
        is_as_asked = view.cluster.failover or not self._successor
        if view.leader != self._member.name or not is_as_asked:
            return  # Patroni stops the server for a reason of its own
        self._pause(hook)
        # Without strict replication, any member may be promoted with just the WAL that it has.
        spared = [self._successor] if view.cluster.is_strict and self._successor else view.members
        senders = [int(pid) for pid, name in self._own.rows(_SENDERS) if name not in spared]
        self._balancers.hold()
        self._mark("paused")
        if hook.holds() and (last := self._stop(hook, senders)):
            self._mark("stopped")
            if self._successor:
                self._give_key(view, last)

    def _pause(self, hook: Hook) -> None:
        """Transactions that outlast a pause get their time while the other clients go on.

        The next pause may then be longer: such transactions may never cease to overlap.
        """
        deadline = time.monotonic() + self._request["transaction_seconds"]
        since, seconds = time.monotonic() - _PAUSING_SECONDS, _PAUSING_SECONDS

        def older(*, end: bool = False) -> list[list[str]]:
            return self._own.rows(transactions_older_than(time.monotonic() - since, end=end))

        while hook.holds():
            began = time.monotonic()
            wait_until(lambda: not (hook.holds() and older()), deadline - began)
            if is_last := time.monotonic() >= deadline:
                self._ended += older(end=True)
            if self._began or time.monotonic() - began > 1:
                ask_all(SqlSession(self._member).rows, ["CHECKPOINT"], 3.0)
                self._balancers.prepare()
            shedding = threading.Thread(target=self._balancers.shed, daemon=True)
            shedding.start()
            while shedding.is_alive() and hook.holds():
                shedding.join(0.5)
            since = self._began = time.monotonic()
            if not hook.holds() or self._balancers.pause(seconds):
                return
            if is_last:
                self._ended += older(end=True)
                return
            hook.holds()
            self._balancers.resume()
            self._given_up = time.monotonic() - since
            seconds = min(2 * seconds, _LONGEST_PAUSING)
            time.sleep(1)  # a pause fails the logins that are under way, and PgBouncer remembers

    def _stop(self, hook: Hook, senders: list[int]) -> int:
        """A fast shutdown. Gives the position of its checkpoint, or 0 if it wrote none in time.

        The postmaster then still waits for every standby. Patroni ends it when it sees that the
        leader key has moved. Whoever leads next archives the last segment.
        """
        data = self._member.data
        if not is_running(data):
            return 0
        with suppress(OSError):
            Path(self._member.sockets, HANDED_OVER_NOTE).touch()
        os.kill(int(read_postmaster(data).pid), signal.SIGINT)

        def has_begun() -> bool:
            return read_control(data)[0] != IN_PRODUCTION

        def has_ended() -> bool:
            return read_control(data)[0] == SHUT_DOWN or not (is_running(data) and hook.holds())

        if not wait_until(has_begun, _SENDER_SECONDS, _CLOSELY):
            for pid in senders:
                with suppress(OSError):
                    if os.path.samefile(data, f"/proc/{pid}/cwd"):
                        os.kill(pid, signal.SIGTERM)
        wait_until(has_ended, _SHUTDOWN_SECONDS, _CLOSELY)
        state, position = read_control(data)
        return position if state == SHUT_DOWN else 0

    def _give_key(self, view: EtcdView, last: int) -> None:
        """Only if the successor has replayed the `last` record, and the key is still the same."""
        session = self._sessions.pop(self._successor)

        def has_replayed() -> bool:
            return parse_lsn(session.rows(_REPLAYED)[0][0]) > last

        (replayed,) = ask_all(
            lambda seconds: wait_until(has_replayed, seconds, _CLOSELY),
            [_REPLAY_SECONDS],
            _REPLAY_SECONDS,
        )
        if isinstance(replayed, TimeoutError):  # that thread may still use the session
            session = SqlSession(self._member, self._addresses[self._successor], crowded=True)
        self._sessions[self._successor] = session
        self._mark("replayed")
        unchanged, done = view.revisions("leader"), {"failover": "{}"}
        if replayed is True and give_leader_key(self._etcd, self._successor, unchanged, done):
            self._mark("handed")

    def _first_primary(self) -> str:
        """The member whose PostgreSQL says that it takes writes; empty if none does in time.

        Any may, also this one: the successor can fail, and Patroni then holds an election.
        """
        expected = self._successor if "handed" in self._marks else ""

        def watch(name: str) -> None:
            seconds = (0.01 if name == expected else 0.25) if expected else 0.03
            for _ in attempts(_LEADER_SECONDS, seconds):
                with suppress(SqlError):
                    if self._sessions[name].rows("SELECT pg_is_in_recovery()") == [["f"]]:
                        self._primaries.put(name)
                        return

        for name in self._addresses if self._successor else [self._member.name]:
            session = SqlSession(self._member, self._addresses[name], crowded=True)
            is_new = self._sessions.setdefault(name, session) is session
            threading.Timer(1.0 if is_new and expected else 0, watch, [name]).start()
        for _ in attempts(_LEADER_SECONDS, 0):
            with suppress(queue.Empty):
                return self._primaries.get(timeout=_NOMINATION_SECONDS)
            if expected:
                with suppress(OSError):
                    self._replace_lost_successor()
        return ""

    def _replace_lost_successor(self) -> None:
        """Nominate a member if the key is free again, as the agents would if they were not held.

        Once the successor's guard has recorded its timeline, Patroni elects nobody who lacks it.
        """
        view = replace(etcd_view(self._etcd.read()), held="")
        if not view.leader:
            reports = read_wal_reports(self._member, addresses_of(view, self._roster))
            if member := nominee(view, self._roster, reports):
                give_leader_key(self._etcd, member, view.revisions("leader", "config"))

    def _commits(self, leader: str) -> bool:
        (answer,) = ask_all(self._sessions[leader].rows, [TRIAL_COMMIT], _COMMIT_SECONDS)
        return not isinstance(answer, Exception)


def _has_stop_hook(configuration: Path, data: str) -> bool:
    """Whether Patroni has read a file that names the hook; an `up` may have been killed before.

    Patroni does not tell, but it writes pg_hba.conf whenever it has read its files.
    """
    is_read = configuration.stat().st_mtime <= Path(data, "pg_hba.conf").stat().st_mtime
    return is_read and b"\n  before_stop: " in configuration.read_bytes()


def carry_out(file: str, request: Mapping[str, Any]) -> dict[str, object]:
    """A `trial` changes nothing: it says which poolers this machine can pause, if it can act.

    With `warm_seconds` or `guard_seconds`, this is the successor's machine.
    """
    settings = json.loads(Path(file).read_bytes())
    member = member_from(settings["member"])
    os.environ.clear()  # libpq would read root's files, or take the operator's settings
    os.environ["HOME"] = member.sockets
    if request.keys() & {"warm_seconds", "guard_seconds"}:
        program = (f"{os.path.dirname(sys.argv[0])}/pre_promote.py", file)
        if "warm_seconds" in request:
            warm_databases(member, request["warm_seconds"])
        elif os.path.exists(program[0]):
            guard_ahead(member, roster_from(settings["roster"]), program, request["guard_seconds"])
        return {}
    balancers = Balancers(member, request["balancers"], settings.get("pooler_password", ""))
    lock = os.open(member.sockets, os.O_RDONLY)
    try:
        handover = Handover(member, roster_from(settings["roster"]), balancers, request)
        if request.get("trial"):
            if not _has_stop_hook(Path(file).with_name("patroni.yml"), member.data):
                why = f"Patroni of {member.name} has not read its new files; see `pgstead plan`"
                return {"refused": why}
            return dict(balancers.reached)
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return handover.run()
    except BlockingIOError:
        return {"refused": "an earlier handover has not ended yet"}
    except (Refused, OSError) as error:
        return {"refused": str(error)}
    finally:
        os.close(lock)


def _main(file: str, request: str) -> int:
    """The work is done in a session of its own, which outlives pgstead and its ssh."""
    if worker := os.fork():
        return int(os.waitpid(worker, 0)[1] != 0)
    os.setsid()
    answer = carry_out(file, json.loads(request))
    with suppress(OSError):
        print(json.dumps(answer), flush=True)
    return 0


if __name__ == "__main__":
    os._exit(_main(*sys.argv[1:]))  # threads may be waiting in libpq
