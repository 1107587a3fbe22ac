"""What the cut-over notes of the source, so that `status` can judge a return without opening it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pydantic_core import to_jsonable_python

from pgstead.agent.common.units import some
from pgstead.clusters.imports import obstacles, owners, subscriptions
from pgstead.clusters.imports.sides import Database
from pgstead.engine.state.records import decode

if TYPE_CHECKING:
    from pgstead.operations.session import Session

ENTRY = "import-baseline"
"""Of the journal. An import whose cut-over was made by pgstead 0.3.0 has none."""


@dataclass(slots=True)
class Baseline:
    """A database at the cut-over, with the `checksums` of what the source's login may only read.

    `roles` are as `owners.roles` gives them. `paused` are the subscriptions that pgstead disables,
    each with whether it is to be enabled when the source serves again.
    """

    shape: Mapping[str, Mapping[str, str]]
    checksums: dict[str, str]
    roles: dict[str, bool]
    paused: dict[str, bool]

    @classmethod
    def take(cls, source: Database, copy: Database) -> Baseline:
        """The shape is the copy's, whose version spells definitions as it will later."""
        paused = dict.fromkeys(subscriptions.enabled(source, owned=True), True)
        return cls(obstacles.shape(copy), obstacles.checksums(source), owners.roles(source), paused)

    def obstacles(self, here: Database, source: obstacles.Shape | None = None) -> Iterator[str]:
        """What has come into the way of a return since, unless the `source` was changed alike.

        Its shape only takes obstacles away, since another version may spell definitions otherwise.
        """
        shape, checksums = obstacles.shape(here), obstacles.checksums(here, self.checksums)

        def remaining(
            compare: Callable[[obstacles.Shape, obstacles.Shape], list[str]],
        ) -> list[str]:
            still = compare(source or self.shape, shape)
            return [name for name in compare(self.shape, shape) if name in still]

        findings = {
            "needs these in the source too": remaining(obstacles.misfits),
            "fails for rows that rely on changes which the source lacks": remaining(
                obstacles.risks
            ),
            "needs the right to write to these in the source, since they have changed": [
                name for name, checksum in checksums.items() if checksum != self.checksums[name]
            ],
            "needs these roles of large objects in the source, granted to its login": (
                obstacles.lacking_roles(here, self.roles)
            ),
        }
        return (f"`--back` {words}: {some(names)}" for words, names in findings.items() if names)


def read(session: Session) -> dict[str, Baseline]:
    """By the name of the source's database."""
    try:
        found: dict[str, Baseline] = decode(
            dict[str, Baseline], session.journal.entry(ENTRY).read()
        )
    except ValueError:
        return {}
    return found


def write(session: Session, baselines: Mapping[str, Baseline]) -> None:
    session.journal.entry(ENTRY).write(to_jsonable_python(baselines) or None)
