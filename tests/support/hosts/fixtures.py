"""Hosts for tests, which are skipped with the reason where there can be none."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from pgstead.errors import PgsteadError
from support.hosts.lab import NO_OPTIONS, THREE, Lab, running, why_not
from support.hosts.systems import Options, fresh_system


@contextmanager
def hosts(systems: Mapping[str, str] = THREE, options: Options = NO_OPTIONS) -> Iterator[Lab]:
    """New servers; `systems` gives each name its release of Debian."""
    if reason := why_not():
        pytest.skip(reason)
    try:
        for suite in set(systems.values()):
            fresh_system(suite)
    except PgsteadError as error:
        pytest.skip(f"Debian cannot be installed: {error.message}")
    with running(systems, options) as lab:
        yield lab
