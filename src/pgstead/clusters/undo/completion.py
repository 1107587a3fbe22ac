"""The work on tables that have come back which follows the commit, since it reads whole tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from pgstead.clusters.imports import owners, reactions
from pgstead.clusters.imports.sides import Database
from pgstead.clusters.undo.creation import Creator
from pgstead.clusters.undo.foreign_keys import no_longer_valid
from pgstead.clusters.undo.scans import LateKey, validation
from pgstead.errors import Interrupted, PgsteadError
from pgstead.reach.work import LONGEST
from pgstead.waiting import waiting_for

_VIEWS = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated = {}"


@dataclass(frozen=True, slots=True)
class LateWork:
    """`meanwhile` says how things stand without it; the user can run its `statement` instead."""

    goal: str
    meanwhile: str
    statement: str
    run: Callable[[Creator], None]


def validating(late: LateKey) -> LateWork:
    return LateWork(
        f"{late} to be validated",
        f"{late} holds for new rows, but is NOT VALID",
        validation(late.key, late.table),
        lambda creator: creator.validate(late.definition, late.key, late.table),
    )


def refreshing(view: str, owner: str) -> LateWork:
    return LateWork(
        f"materialized view {view} to be refreshed",
        f"materialized view {view} is not populated",
        f"REFRESH MATERIALIZED VIEW {view}",
        lambda creator: creator.refresh(view, owner),
    )


def complete(live: Database, works: Sequence[LateWork]) -> list[str]:
    """Call this after the commit; it holds up no writer. Gives a warning for each that fails."""
    warnings = []
    for at, work in enumerate(works):
        try:
            with waiting_for(work.goal, LONGEST), live.transaction(), reactions.unseen(live):
                owners.look_again(live)
                work.run(Creator(live))
        except PgsteadError as error:
            warnings.append(
                f"{work.meanwhile} ({error.message}); correct that, and run `{work.statement}`"
            )
        except KeyboardInterrupt:
            left = "; ".join(work.statement for work in works[at:])
            raise Interrupted(
                f"everything is back, but {work.meanwhile}", hint=f"run `{left}`"
            ) from None
    return warnings


def left_over(old: Database, live: Database) -> Iterator[str]:
    """Notes on what a killed command may have left to do."""
    for key in no_longer_valid(old, live):
        yield f"a foreign key is still NOT VALID; run `{validation(key, key.table)}`"
    for view in sorted({*old.column(_VIEWS.format(True))} & {*live.column(_VIEWS.format(False))}):
        yield f"a materialized view is not populated; run `REFRESH MATERIALIZED VIEW {view}`"
