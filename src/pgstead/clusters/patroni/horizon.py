"""Keeps the logical slots of an upgrade's fallback valid while the leader changes.

A leader keeps the catalog rows that a standby's slot needs only once that standby has connected and
sent its feedback. If it removes one before, PostgreSQL invalidates the slot. So each possible
leader gets that feedback in advance, for a temporary slot. A subscriber's slot does not need
that, since every standby has a copy of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress

from pgstead.agent.postgres.standby_settings import MEMBER_NAME
from pgstead.clusters import work
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.errors import ClientError, NotReady
from pgstead.membership import PatroniMember
from pgstead.parallel import together
from pgstead.waiting import wait

_FEEDBACK_SECONDS = 60.0
"""Without progress, for a member to follow the new leader."""

_HORIZONS = """SELECT catalog_xmin::text::int8 FROM pg_replication_slots
WHERE starts_with(slot_name, 'pgstead_way_back') AND wal_status <> 'lost'"""
_REPORTING = f"""SELECT {MEMBER_NAME} FROM pg_stat_replication
JOIN pg_replication_slots ON active_pid = pid WHERE catalog_xmin IS NOT NULL AND NOT temporary"""  # noqa: S608


@contextmanager
def catalog_kept(scope: PatroniScope, standbys: Mapping[str, PatroniMember]) -> Iterator[None]:
    """For a block in which one of the `standbys` takes over. A failure here does not stop it."""

    def horizons(member: PatroniMember) -> list[int]:
        with suppress(ClientError), slots.as_superuser(scope, member) as server:
            return [horizon for (horizon,) in server.rows(_HORIZONS)]
        return []

    found = together(horizons, scope.members) if slots.possible(scope.first.settings) else {}
    owners = {scope.members[machine].name for machine in found if found[machine]}
    with ExitStack() as sessions:
        for member in standbys.values() if owners else ():
            with suppress(ClientError):
                server = sessions.enter_context(
                    slots.as_superuser(scope, member, as_wal_sender=True)
                )
                server.keep_catalog([horizon for some in found.values() for horizon in some])
        yield
        if owners:
            with suppress(NotReady):
                wait(
                    lambda: owners <= _known_to_leader(scope),
                    deadline=_FEEDBACK_SECONDS,
                    what=f"{', '.join(sorted(owners))} to follow the new leader",
                    interval=(0.5, 1.0),
                    progress=work.of_scope(scope),
                    despite=ClientError,
                )


def _known_to_leader(scope: PatroniScope) -> set[str]:
    """The members for whose slots the leader keeps catalog rows."""
    leader = patroni_view.leader(scope) or ""
    if not (machine := scope.machine_of(leader)):
        return set()
    with slots.as_superuser(scope, scope.members[machine]) as server:
        return {leader, *(name for (name,) in server.rows(_REPORTING))}
