"""How an agent shows the others, without etcd, that it cannot reach the receiver of the alerts.

It leaves a file beside its server's socket, which they can see through that server.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial

from pgstead.agent.common.files import remove_file, write_durably
from pgstead.agent.common.sql import SOCKET_FOLDER
from pgstead.agent.common.wait import in_time
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember

_MARK = ".pgstead-unsent"
_QUERY = f"SELECT (pg_stat_file({SOCKET_FOLDER} || '/{_MARK}', true)).size IS NOT NULL"
_ANSWER_SECONDS = 3.0


def mark_unsent(member: LocalMember, *, fails: bool) -> None:
    with suppress(OSError):
        if fails:
            write_durably(f"{member.sockets}/{_MARK}", "", only_writer=True, sync=False)
        else:
            remove_file(f"{member.sockets}/{_MARK}")


def failing_senders(member: LocalMember, addresses: Mapping[str, str]) -> set[str]:
    """Those of these machines that have the mark. One whose server does not tell may send."""

    def has_mark(address: str) -> bool:
        with suppress(OSError), closing(SqlSession(member, address, crowded=True)) as session:
            return session.rows(_QUERY)[0][0] == "t"
        return False

    asked = {machine: partial(has_mark, address) for machine, address in addresses.items()}
    return {machine for machine, fails in in_time(asked, _ANSWER_SECONDS).items() if fails}
