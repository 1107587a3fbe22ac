"""The stack file of docs/production.md on three hosts, with everything on and default timings.

Each test is a step in its life, and ends with `Production.assert_nothing_is_lost`.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from support.hosts.fixtures import hosts
from support.hosts.lab import THREE
from support.production import Hosts, Production, in_production, page_stack_file
from support.shared_cluster import shared_cluster


@shared_cluster()
def production(folder: Path) -> Iterator[Production]:
    with (
        hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as lab,
        lab.inside(),
        in_production(folder, Hosts(lab), page_stack_file()) as running,
    ):
        yield running
