"""The names of a stack's backup repositories, in settings and in messages."""

from __future__ import annotations

FIRST, SECOND = "first", "second"

REPOSITORY_VARIABLE = "PGSTEAD_REPOSITORY"
"""Tells the script and the backup program which repository to use; by default the first."""

IN_OTHER_REPOSITORY = " of the other repository"
"""Follows the label of a backup that a restore falls back on, if its own ones are damaged."""


def backups_title(target: str, repository: str) -> str:
    """What messages call a target's backups. `repository` is empty where the stack has one."""
    return f"{target} in the {repository} repository" if repository else target
