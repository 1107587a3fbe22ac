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
from http import HTTPStatus
from pathlib import Path
from typing import Any

from pgstead.agent.common.pgdata import is_running, read_postmaster, shutdown_checkpoint
from pgstead.agent.common.wait import ask_all, attempts, wait_until
from pgstead.agent.common.wal import parse_lsn
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember, member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.leader_key import give_leader_key
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import roster_from
from pgstead.agent.handover.balancers import Balancers
from pgstead.agent.handover.hooks import STOP_HOOK, Hook
from pgstead.agent.handover.successor import guard_ahead
from pgstead.agent.postgres.transactions import END_LONG_TRANSACTIONS, LONG_TRANSACTIONS

_CHECKPOINT_SECONDS = 900.0
"""For Patroni's own checkpoint, which comes before its hook."""

_SHUTDOWN_SECONDS, _REPLAY_SECONDS = 20.0, 2.0
"""After these, the rest is left to Patroni."""

_PAUSING_SECONDS = 1.0
"""For running transactions to end, while all other pooled clients wait. Any longer one is long."""

_SUBSCRIBER_SECONDS = 0.1
"""A shutdown waits until each subscriber has confirmed all. One that is slow reads on later."""

_LEADER_SECONDS = 60.0
_CLOSELY = 0.004

_SUBSCRIBERS = "SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active"
_COMMIT = "SELECT pg_logical_emit_message(true, 'pgstead', '')"
_REPLAYED = "SELECT pg_last_wal_replay_lsn()"


class Refused(Exception):
    """Nothing was changed."""


class Handover:
    """Without a `successor` in the request, the leader is restarted and goes on leading.

    `standbys` are the members that may take over. `candidate` and `restart` are for the request
    to Patroni. Long transactions get `transaction_seconds`.
    """

    def __init__(
        self, member: LocalMember, balancers: Balancers, request: Mapping[str, Any]
    ) -> None:
        assert member.etcd is not None  # noqa: S101 - only Patroni members have this program
        self._member, self._balancers, self._request = member, balancers, request
        self._successor: str = request["successor"]
        self._etcd = Etcd(member.etcd, member.address, timeout=2.0)
        self._own = SqlSession(member, crowded=True)
        view = etcd_view(self._etcd.read())
        self._addresses, self._node_count = view.addresses, view.cluster.node_count
        self._sessions = {
            name: SqlSession(member, address, crowded=True)
            for name, address in self._addresses.items()
            if name in request.get("standbys", [member.name])
        }
        self._primaries = queue.SimpleQueue[str]()
        self._began = 0.0
        self._marks: dict[str, float] = {}
        if self._successor:
            self._reach_standbys()

    def run(self) -> dict[str, object]:
        """Who leads, and the `seconds` until its first commit; without them if that is unknown."""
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
            if not (leader and self._began and self._commits(leader)):
                return {}
        self._mark("confirmed")
        return {"leader": leader, "seconds": self._marks["confirmed"], "steps": self._marks}

    def _let_patroni_go(self, hook: Hook) -> None:
        """At once if commits will wait for this member; else its work would only be in the way."""
        if "handed" in self._marks and len(self._sessions) > self._node_count:
            threading.Timer(1.0, hook.close).start()
        else:
            hook.close()

    def _mark(self, step: str) -> None:
        self._marks[step] = round(time.monotonic() - self._began, 3)

    def _is_up(self, postmaster: str) -> bool:
        """Whether the server that is to be restarted has not begun to stop."""
        now = read_postmaster(self._member.data)
        return not self._successor and now.pid == postmaster and now.status == "ready"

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
        subscribers = [int(pid) for (pid,) in self._own.rows(_SUBSCRIBERS)]
        self._pause(hook)
        self._balancers.hold()
        self._mark("paused")
        if self._successor and hook.holds() and (last := self._stop(hook, subscribers)):
            self._mark("stopped")
            self._give_key(view, last)

    def _pause(self, hook: Hook) -> None:
        """A transaction that turns out to be long gets its time, while the others go on."""
        deadline = time.monotonic() + self._request["transaction_seconds"]
        while hook.holds():
            began = time.monotonic()
            wait_until(
                lambda: not (hook.holds() and self._own.rows(LONG_TRANSACTIONS)), deadline - began
            )
            is_last = time.monotonic() >= deadline
            self._own.rows(END_LONG_TRANSACTIONS)
            if self._began or time.monotonic() - began > 1:
                ask_all(SqlSession(self._member).rows, ["CHECKPOINT"], 3.0)
                self._balancers.prepare()
            self._began = time.monotonic()
            if self._balancers.pause(_PAUSING_SECONDS * (2 if is_last else 1)) or is_last:
                return
            self._balancers.resume()
            time.sleep(1)  # a pause fails the logins that are under way, and PgBouncer remembers

    def _stop(self, hook: Hook, subscribers: list[int]) -> int:
        """A fast shutdown. Gives the position of its checkpoint, or 0 if it wrote none in time.

        The postmaster then still waits for the archive and for every standby, which takes longer.
        """
        data = self._member.data
        if not is_running(data):
            return 0
        os.kill(int(read_postmaster(data).pid), signal.SIGINT)

        def has_ended() -> bool:
            return bool(shutdown_checkpoint(data)) or not (is_running(data) and hook.holds())

        if subscribers and not wait_until(has_ended, _SUBSCRIBER_SECONDS, _CLOSELY):
            for pid in subscribers:
                with suppress(OSError):
                    if os.path.samefile(data, f"/proc/{pid}/cwd"):
                        os.kill(pid, signal.SIGTERM)
        wait_until(has_ended, _SHUTDOWN_SECONDS, _CLOSELY)
        return shutdown_checkpoint(data)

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
        """The member whose PostgreSQL says that it takes writes; empty if none does in time."""

        def watch(name: str) -> None:
            is_expected = name == self._successor and "handed" in self._marks
            for _ in attempts(_LEADER_SECONDS, _CLOSELY if is_expected else 0.03):
                with suppress(SqlError):
                    if self._sessions[name].rows("SELECT pg_is_in_recovery()") == [["f"]]:
                        self._primaries.put(name)
                        return

        for name in self._sessions:
            threading.Thread(target=watch, args=[name], daemon=True).start()
        with suppress(queue.Empty):
            return self._primaries.get(timeout=_LEADER_SECONDS)
        return ""

    def _commits(self, leader: str) -> bool:
        (answer,) = ask_all(self._sessions[leader].rows, [_COMMIT], _LEADER_SECONDS)
        return not isinstance(answer, Exception)


def _answer(file: str, request: Mapping[str, Any]) -> dict[str, object]:
    """A `trial` changes nothing: it says which poolers this machine can pause, if it can act.

    With `guard_seconds`, this is the successor's machine.
    """
    settings = json.loads(Path(file).read_bytes())
    member = member_from(settings["member"])
    os.environ.clear()  # libpq would read root's files, or take the operator's settings
    os.environ["HOME"] = member.sockets
    if "guard_seconds" in request:
        program = (f"{os.path.dirname(sys.argv[0])}/pre_promote.py", file)
        if os.path.exists(program[0]):
            guard_ahead(member, roster_from(settings["roster"]), program, request["guard_seconds"])
        return {}
    balancers = Balancers(member, request["balancers"], settings.get("pooler_password", ""))
    try:
        handover = Handover(member, balancers, request)
        if request.get("trial"):
            return {"poolers": list(balancers.poolers)}
        fcntl.flock(os.open(member.sockets, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        return handover.run()
    except BlockingIOError:
        return {"refused": "an earlier handover has not ended yet"}
    except (Refused, OSError) as error:
        return {"refused": str(error)}


def _main(file: str, request: str) -> int:
    """The work is done in a session of its own, which outlives pgstead and its ssh."""
    if worker := os.fork():
        return int(os.waitpid(worker, 0)[1] != 0)
    os.setsid()
    answer = _answer(file, json.loads(request))
    with suppress(OSError):
        print(json.dumps(answer), flush=True)
    return 0


if __name__ == "__main__":
    os._exit(_main(*sys.argv[1:]))  # threads may be waiting in libpq
