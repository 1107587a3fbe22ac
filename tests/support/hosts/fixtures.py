"""Hosts for tests, which are skipped with the reason where there can be none."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

import pytest

from pgstead.errors import PgsteadError
from support.hosts.installed import system_with_packages
from support.hosts.lab import NO_OPTIONS, THREE, Lab, running, why_not
from support.hosts.systems import Options, fresh_system


@contextmanager
def hosts(
    systems: Mapping[str, str] = THREE,
    options: Options = NO_OPTIONS,
    *,
    with_packages: Collection[str] = (),
) -> Iterator[Lab]:
    """New servers; `systems` gives each name its release of Debian.

    Those named in `with_packages` have a cluster's packages already (`support.hosts.installed`).
    """
    if reason := why_not():
        pytest.skip(reason)
    try:
        roots = {
            name: system_with_packages(suite) if name in with_packages else fresh_system(suite)
            for name, suite in systems.items()
        }
    except PgsteadError as error:
        pytest.skip(f"Debian cannot be installed: {error.message}")
    with running(roots, options) as lab:
        yield lab
