"""reboot.py SETTINGS checkpoint|hand-over: what a server does before its system shuts down.

systemd runs one verb after the other, and gives each a minute. Whatever fails here, it then stops
the server as usual.

Each member first says in etcd that it shuts down. The leader names its successor there only if no
other member has said so meanwhile, and a member that says so later waits for the handover. So no
member stops in the middle of its promotion.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.process import become_user, log_line
from pgstead.agent.common.wait import ask_all, wait_until
from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import SHUTDOWN_KEYS
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember, member_from
from pgstead.agent.failover.cluster import FOLLOWS, Mode
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.handover.main import carry_out
from pgstead.agent.postgres.standby_settings import MEMBER_NAME

CHECKPOINT, HAND_OVER = "checkpoint", "hand-over"

_VERB_SECONDS = 55
_TRANSACTION_SECONDS = 10.0

_OTHERS_SECONDS = 2.0
"""For the members that were told to shut down at the same time to say so."""

_CATCH_UP_SECONDS = 10.0
_REPLAYED = f"""SELECT {MEMBER_NAME}, (replay_lsn - '0/0')::int8 FROM pg_stat_replication
WHERE replay_lsn IS NOT NULL"""  # noqa: S608 - made of constants


def shutdowns(view: EtcdView) -> dict[str, str]:
    """The members that shut down, each with its successor or an empty text.

    A key may outlive a quick reboot, but Patroni then has another lease.
    """
    return {
        name: key.value
        for name in view.members
        if (key := view.keys.get(SHUTDOWN_KEYS + name))
        and key.lease == view.keys[f"members/{name}"].lease
    }


def candidates(view: EtcdView) -> list[str]:
    """The standbys that stay, and that Patroni accepts in a switchover."""
    names = view.members if view.cluster.mode is Mode.ASYNCHRONOUS else view.voters
    leaving = {view.leader, *shutdowns(view)}
    return [name for name in names if name not in leaving and view.may_lead(name)]


def most_replayed(view: EtcdView, replayed: Mapping[str, WalEnd]) -> str:
    """All standbys receive the leader's last WAL in a handover, so only their replay counts."""
    return view.best_of(replayed, dict.fromkeys(replayed, 0))


def obstacle(view: EtcdView) -> str:
    """Why the leader stops without a handover; empty if it hands over."""
    leader = view.members.get(view.leader)
    reasons = (
        (view.cluster.paused, "Patroni is paused"),
        (view.cluster.follows, FOLLOWS),
        (not (leader and leader.running and leader.primary), "it is starting or stopping"),
        (view.held, f"{view.held} is changing the cluster"),
        (not candidates(view), "no standby that stays can lead"),
    )
    return next((reason for holds, reason in reasons if holds), "")


class _Shutdown:
    """That of a Patroni member. Its methods raise `OSError`."""

    def __init__(self, file: str, settings: Mapping[str, Any], member: LocalMember) -> None:
        assert member.etcd is not None  # noqa: S101 - it is a Patroni member
        self._file, self._settings, self._member = file, settings, member
        self._etcd = Etcd(member.etcd, member.address, timeout=3.0)
        self._endpoints = len(member.etcd.endpoints)

    def announce(self, view: EtcdView | None = None, successor: str = "") -> bool:
        """With a `view`, only if no member has said anything since."""
        name, now = self._member.name, view or self._view()
        if name not in now.members:
            return False
        key, lease = SHUTDOWN_KEYS + name, now.keys[f"members/{name}"].lease
        keys = (SHUTDOWN_KEYS + other for other in now.members)
        unchanged = view.revisions("leader", *keys) if view else None
        return self._etcd.write({key: successor}, leases={key: lease}, unchanged=unchanged)

    def hand_over(self) -> None:
        name = self._member.name
        wait_until(lambda: not any(shutdowns(self._view()).values()), _VERB_SECONDS, 0.25)
        if self._view().leader != name:
            return
        wait_until(lambda: obstacle(self._view()), _OTHERS_SECONDS, 0.25)
        refused: set[str] = set()
        while (view := self._view()).leader == name:
            successor = "" if obstacle(view) else self._successor(view, refused)
            if not successor:
                why = obstacle(view) or "no standby takes over"
                log_line(f"{name} stops without a handover: {why}")
                return
            if self.announce(view, successor):
                self._hand_to(successor, view)
                refused.add(successor)

    def _view(self) -> EtcdView:
        for _ in range(self._endpoints - 1):  # each failure leads to the next member
            with suppress(OSError):
                return etcd_view(self._etcd.read())
        return etcd_view(self._etcd.read())

    def _successor(self, view: EtcdView, refused: set[str]) -> str:
        """The best one, once it has replayed what this server has written so far; or empty."""
        session, names = SqlSession(self._member, crowded=True), set(candidates(view)) - refused
        written = int(session.rows("SELECT (pg_current_wal_flush_lsn() - '0/0')::int8")[0][0])
        ends: dict[str, WalEnd] = {}

        def has_caught_up() -> bool:
            rows = session.rows(_REPLAYED)
            ends.update({name: WalEnd(0, int(end)) for name, end in rows if name in names})
            return not ends or ends[most_replayed(view, ends)].position >= written

        wait_until(has_caught_up, _CATCH_UP_SECONDS)
        return most_replayed(view, ends)

    def _hand_to(self, successor: str, view: EtcdView) -> None:
        request = {
            "successor": successor,
            "candidate": {"candidate": successor},
            "standbys": [standby.name for standby in view.standbys],
            "balancers": self._settings["balancers"],
            "transaction_seconds": _TRANSACTION_SECONDS,
        }
        try:
            answer = carry_out(self._file, request)
            log_line(f"handover from {self._member.name} to {successor}: {json.dumps(answer)}")
        finally:
            self.announce()


def _before_stop(file: str, verb: str) -> None:
    settings = json.loads(Path(file).read_bytes())
    member = member_from(settings["member"])
    if verb == HAND_OVER:
        _Shutdown(file, settings, member).hand_over()
        return
    if member.etcd is not None:
        with suppress(OSError):
            _Shutdown(file, settings, member).announce()
    # In a thread, since no signal interrupts libpq.
    (answer,) = ask_all(SqlSession(member, crowded=True).rows, ["CHECKPOINT"], _VERB_SECONDS)
    log_line(f"no checkpoint: {answer}" if isinstance(answer, Exception) else "checkpoint written")


def _main(file: str, verb: str) -> None:
    become_user("postgres")
    os.environ.clear()
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"timed out after {_VERB_SECONDS} s"))
    signal.alarm(_VERB_SECONDS)
    try:
        _before_stop(file, verb)
    except (OSError, SystemExit) as error:
        log_line(f"{verb} before the shutdown: {error}")


if __name__ == "__main__":
    _main(*sys.argv[1:])
    os._exit(0)  # threads may be waiting in libpq
