"""Rebuild indexes whose order no longer fits the system's rules for sorting."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from pgstead.clusters.groups import group
from pgstead.clusters.postgres import collations
from pgstead.clusters.postgres.provider import targets
from pgstead.operations.session import open_session
from pgstead.operations.site_refusals import refuse_following


def reindex(
    file: Path,
    *,
    accept: Callable[[int], bool],
    say: Callable[[str], None],
) -> int | None:
    """Rebuild them one after the other, while they can be used; gives their number.

    None if the user declined. After an interruption, the next run starts with the first one again.
    """
    with open_session(file, command="reindex") as session:
        session.must_exist()
        refuse_following(session, "its indexes are those of that site")
        previous = session.materials.server_passwords
        servers = targets(group(session.machines, previous)).values()
        found = [(one, each) for one in servers for each in collations.outdated(one, previous)]
        count = sum(len(each.indexes) for _, each in found)
        if not found:
            return 0
        if not accept(count):
            return None
        for target, each in found:
            for index in each.indexes:
                say(f"{each.database}: index {'.'.join(index)}")
                collations.rebuild(target, previous, each.database, index)
            collations.accept(target, previous, each.database)
    return count
