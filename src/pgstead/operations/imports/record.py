"""What the state keeps of an import, so that each step can be continued or undone."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports.fence import READ_ONLY
from pgstead.clusters.imports.sides import NAME

if TYPE_CHECKING:
    from pgstead.operations.session import Session


class Stage(StrEnum):
    """Which side serves. From `OPENING` on, the target has all data, and may have more."""

    COPYING = "copying"
    CLOSING = "closing"
    OPENING = "opening"
    MOVED = "moved"
    RETURNING = "returning"
    RETURNED = "returned"

    @property
    def is_after_cut_over(self) -> bool:
        """Whether the target has taken over."""
        return self not in (Stage.COPYING, Stage.CLOSING)


@dataclass(slots=True)
class Moving:
    """A database by its names on both sides, and the `own` one of its copy, slot and subscription.

    `copied` is the digest of the source's schema once the copy is whole, and `timeline` the
    target's when it was last known to be equal. `identities` are the replica identities that tables
    had before; `read_only` and `connection_limit` are the source's. `validations` end a return.
    """

    source: str
    target: str
    own: str
    copied: str = ""
    timeline: str = ""
    follows: bool = False
    identities: dict[str, str] = field(default_factory=dict)
    read_only: bool = False
    connection_limit: int = -1
    validations: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Record:
    """`system` identifies the source, and `home` is a database there that is not imported.

    `roles` are those that the import has created in the target; `no_way_back` is from its check.
    `shut_out` are the source's logins that had no password here when roles were last copied.
    """

    system: str
    home: str
    offline: bool
    databases: list[Moving]
    stage: Stage = Stage.COPYING
    roles: list[str] = field(default_factory=list)
    no_way_back: list[str] = field(default_factory=list)
    shut_out: list[str] = field(default_factory=list)

    @classmethod
    def read(cls, session: Session) -> Record | None:
        """That of the stack's import; None if there is none."""
        return session.journal.importing.load()

    def write(self, session: Session, stage: Stage | None = None) -> None:
        """Store it, before the step that it describes."""
        self.stage = stage or self.stage
        session.journal.importing.write(self)

    def left_in_source(self) -> list[str]:
        """How to undo by hand what following needs, while that is still there."""
        return [
            f"run this in database {one.source} of the source, or its disk fills:"
            f" SELECT pg_drop_replication_slot('{one.own}'); DROP PUBLICATION {NAME}"
            for one in self.databases
            if one.follows and self.stage in (Stage.COPYING, Stage.CLOSING, Stage.OPENING)
        ]

    def closed_in_source(self) -> list[str]:
        """How to open the databases by hand that may be closed."""
        return [
            f"{one.source} stays closed in the source. To open it: ALTER DATABASE"
            f" {quote_ident(one.source)} ALLOW_CONNECTIONS true;"
            f" ALTER DATABASE {quote_ident(one.source)} RESET {READ_ONLY}"
            for one in self.databases
            if self.stage is not Stage.COPYING
        ]
