"""Rebuild indexes whose order no longer fits the system's rules for sorting."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from pgstead.clusters.postgres import collations
from pgstead.clusters.postgres.provider import targets
from pgstead.errors import NotReady
from pgstead.operations.session import open_session
from pgstead.operations.sites.refusals import refuse_following
from pgstead.operations.timeline.command_records import record_command


def reindex(
    file: Path,
    *,
    accept: Callable[[int], bool],
    say: Callable[[str], None],
) -> int | None:
    """Rebuild them one after the other, while they can be used; gives their number.

    None if the user declined. Raises `NotReady` for those that failed, once the others are rebuilt.
    The next run starts again with the first index of each collation that was not finished.
    """
    with open_session(file, command="reindex") as session:
        session.must_exist()
        refuse_following(session, "its indexes are those of that site")
        previous = session.materials.server_passwords
        servers = targets(session.groups).values()
        found = [each for one in servers for each in collations.outdated(one, previous)]
        count = sum(len(each.indexes) for each in found)
        if any(each.collations for each in found) and not accept(count):
            return None
        record = record_command(session, "reindex", aside=True)
        with session.unlocked():
            failed = [why for each in found for why in collations.rebuild(each, previous, say)]
        record["outcome"] = "failed" if failed else "done"
    if failed:
        raise NotReady(
            f"{len(failed)} of {count} indexes could not be rebuilt:\n  " + "\n  ".join(failed),
            hint=f"correct that, and run `pgstead reindex {file}` again; to find duplicates, first"
            " `SET enable_indexscan = off; SET enable_bitmapscan = off`",
        )
    return count
