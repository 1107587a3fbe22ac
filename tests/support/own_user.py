"""Commands for a machine, on files that belong to whoever runs the test."""

from __future__ import annotations

import getpass
from collections.abc import Sequence

from pgstead.reach.base import as_user


def as_oneself(argv: Sequence[str]) -> list[str]:
    """A command that must be one for the user postgres, for the test's own user instead."""
    start = as_user("postgres", ())
    assert list(argv[: len(start)]) == start, "it would run as root"
    return as_user(getpass.getuser(), argv[len(start) :])
