"""Which repositories a stack has."""

from __future__ import annotations

from pgstead.agent.backups.repository_names import SECOND
from pgstead.clusters.servers import StackView
from pgstead.errors import SpecError
from pgstead.spec.backup import Backup


def repositories_of(session: StackView, only: str | None = None) -> tuple[str, ...]:
    """The names of the stack's repositories, or `only` that one; a single one has an empty name.

    Raises `SpecError` if the stack has none of that name.
    """
    names = tuple((session.stack.backup or Backup()).of_each_repository())
    if only is not None and only not in names:
        hint = (
            f"add `backup.second` to {session.file}" if only == SECOND else "give first or second"
        )
        raise SpecError(f"the stack {session.stack.name} has no repository {only!r}", hint=hint)
    return ("",) if len(names) == 1 else (only,) if only else names
