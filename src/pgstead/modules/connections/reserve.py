"""The connections that a tuned server reserves for pgstead's own sessions.

A change takes a restart. So the reserve is decided once, for a new server, and then kept.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping

from pgstead.modules.base import Context, Materials
from pgstead.modules.connections.budget import (
    FIRST_WITH_RESERVED,
    POOLERS,
    SUPERUSERS,
    USUAL_MEMBERS,
    own_sessions,
    reserves,
)
from pgstead.modules.tuning.sizing import Sized
from pgstead.spec.expansion import connections_of
from pgstead.spec.parameters import values

_REASONS = {
    SUPERUSERS: "Patroni, the agents, rewinds, backups and commands get in when all else is taken",
    POOLERS: "for the same sessions, and for the connection pooler's password check",
}


def decide_reserve(
    context: Context, owner: str, members: int, major: int | None, ran: Callable[[], str | None]
) -> None:
    """Give one to a server that is tuned for the first time.

    The state may have been lost: `ran` gives the postgresql.conf of a cluster that is there.
    """
    for_poolers = (major or 0) >= FIRST_WITH_RESERVED
    if members and context.recorded(owner) in (None, "creating") and (text := ran()) is not None:
        there = set(re.findall(r"^(\w+) = ", text, re.MULTILINE))
        if SUPERUSERS not in there:
            return
        for_poolers = POOLERS in there
    sessions = own_sessions(members and max(members, USUAL_MEMBERS))
    kept = {"sessions": sessions, "for_poolers": for_poolers}
    context.materials.remember(_name(owner), json.dumps(kept))


def reserve_settings(
    materials: Materials, owner: str, major: int | None, given: Mapping[str, object]
) -> Iterator[Sized]:
    """Its parameters, if it has one; `given` are the stack file's."""
    if (text := materials.recall(_name(owner))) is None:
        return
    materials.remember(_name(owner), text)
    kept = json.loads(text)
    connections = connections_of(given.items())
    for_poolers = kept["for_poolers"] and (major is None or major >= FIRST_WITH_RESERVED)
    found = reserves(kept["sessions"], connections, for_poolers=for_poolers)
    for name, number in found.items():
        own = values.text(given[name]) if name in given else None
        yield Sized(name, str(number), _REASONS[name], own)


def _name(owner: str) -> str:
    return f"connections/{owner}/reserve"
