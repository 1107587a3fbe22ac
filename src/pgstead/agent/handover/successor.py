"""What the successor does before a handover, so that clients need not wait for it.

Its guard is that of every promotion, with its imports and logins behind it by the time that Patroni
asks. If it has ended by then, Patroni's hook starts one as usual.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from pgstead.agent.common.wait import ask_all, attempts
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.guard import PromotionGuard, PromotionRefused
from pgstead.agent.failover.proof import Roster
from pgstead.agent.failover.wal_reports import read_wal_report, wal_session
from pgstead.agent.handover.hooks import PROMOTE_HOOK, Hook
from pgstead.agent.patroni.pre_promote import before_promotion

_DATABASES = "SELECT oid, datname FROM pg_database WHERE datallowconn AND NOT datistemplate"


def warm_databases(member: LocalMember, seconds: float) -> None:
    """Log in to each that had no session since the server's start, for at most so many `seconds`.

    The first session builds the cache of the catalog's relations, and stores it for all later ones.
    """

    def rows(sql: str, database: str) -> list[list[str]]:
        with closing(SqlSession(member, dbname=database)) as session:
            return session.rows(sql)

    with suppress(SqlError):
        databases = rows(_DATABASES, "postgres")
        for (oid, name), _ in zip(databases, attempts(seconds, 0)):
            if not Path(member.data, "base", oid, "pg_internal.init").exists():
                with suppress(SqlError):
                    rows("SELECT", name)


def guard_ahead(
    member: LocalMember, roster: Roster, program: Sequence[str], seconds: float
) -> None:
    """Return when it is ready, and wait in a process of its own for at most so many `seconds`.

    `program` are the files of `pre_promote.py` and of its settings.
    """
    ready, tell = os.pipe()
    if os.fork():
        os.close(tell)
        os.read(ready, 1)
        return
    try:
        for stream in range(3):
            os.dup2(os.open(os.devnull, os.O_RDWR), stream)
        settings = Path(program[1]).read_bytes()
        guard = _logged_in(member, roster)
        with closing(Hook(member.sockets, PROMOTE_HOOK)) as hook:
            os.close(tell)
            for _ in attempts(seconds, 0):
                if hook.is_entered(0.5):
                    if Path(program[1]).read_bytes() == settings:
                        _answer(hook, member, roster, guard, program)
                    return
                guard.sessions[""].rows("SELECT")  # it ends with the server
    finally:
        os._exit(0)


def _logged_in(member: LocalMember, roster: Roster) -> PromotionGuard:
    guard = PromotionGuard(member, roster)
    guard.etcd.read("leader")
    others = [address for name, address in roster.addresses.items() if name != member.name]
    sessions = {address: wal_session(member, address) for address in others}
    for address, answer in zip(sessions, ask_all(read_wal_report, list(sessions.values()), 1.0)):
        if not isinstance(answer, Exception):
            guard.sessions[address] = sessions[address]
    return guard


def _answer(
    hook: Hook, member: LocalMember, roster: Roster, guard: PromotionGuard, program: Sequence[str]
) -> None:
    hook.take_messages()
    try:
        before_promotion(member, roster, guard, program)
    except (PromotionRefused, OSError) as error:
        with suppress(OSError):
            print(f"promotion guard: {member.name} is not promoted: {error}", file=sys.stderr)
        hook.answer(succeeded=False)
    else:
        hook.answer(succeeded=True)
