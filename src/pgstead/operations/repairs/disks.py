"""Machines whose data disk is not mounted: nothing starts or is restored on its mount point."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from pgstead.agent.health.finding import DOWN, Finding
from pgstead.errors import PgsteadError, Refused
from pgstead.machine import Machine
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.platforms.base import KnowsDisks, Platform


def missing_disk(platform: Platform, machine: Machine) -> str:
    """Which disk of a machine is not mounted, and what to do; empty also if it cannot be asked."""
    with suppress(PgsteadError):
        if isinstance(platform, KnowsDisks):
            return platform.missing_disk(machine)
    return ""


def missing_disks(session: Session, names: Collection[str] | None = None) -> dict[str, str]:
    """Those of the named machines, or of all, that lack a disk, each with what to do."""
    asked = {one.name: one for one in session.machines if names is None or one.name in names}
    found = together(partial(missing_disk, session.platform), asked)
    return {name: words for name, words in found.items() if words}


def disk_problems(missing: Mapping[str, str]) -> dict[str, Finding]:
    """A problem for each missing disk, by the first of the machines on it."""
    machines: dict[str, list[str]] = {}
    for name, words in missing.items():
        machines.setdefault(words, []).append(name)
    return {names[0]: Finding(words, DOWN, key="").on(*names) for words, names in machines.items()}


def refuse_missing(missing: Mapping[str, str]) -> None:
    """Raise `Refused` if there are any such machines."""
    if missing:
        raise Refused("\n".join(disk_problems(missing).values()))
