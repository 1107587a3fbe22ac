"""The reports of a stack's drills, kept beside its state."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from pgstead.drills.report import as_dict, as_html
from pgstead.drills.result import Drilled
from pgstead.errors import PlatformError
from pgstead.platforms.local.files import write_file

FOLDER = "drills"
KEPT = 20
"""Older reports are deleted."""


@dataclass(frozen=True, slots=True)
class Kept:
    """A drill's report. `outage` is the longest time without writes, in seconds."""

    name: str
    started: datetime
    faults: tuple[str, ...]
    rounds: int
    passed: bool
    outage: float | None


def keep(folder: Path, drilled: Drilled) -> None:
    """Write the report to the stack's `folder`. A full disk is no reason to fail a drill."""
    name = f"{drilled.started:%Y%m%dT%H%M%SZ}"
    place = folder / FOLDER
    with suppress(OSError, PlatformError):
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_file(place / f"{name}.html", as_html(drilled))
        write_file(place / f"{name}.json", json.dumps(as_dict(drilled)) + "\n")
        for old in sorted(place.glob("*.json"))[:-KEPT]:
            old.with_suffix(".html").unlink(missing_ok=True)
            old.unlink()


def kept(folder: Path) -> tuple[Kept, ...]:
    """The reports of the stack with that folder, the newest first."""
    return tuple(_read(sorted((folder / FOLDER).glob("*.json"), reverse=True)))


def _read(files: Iterable[Path]) -> Iterable[Kept]:
    for file in files:
        with suppress(OSError, ValueError, KeyError, TypeError):
            said = json.loads(file.read_text(encoding="utf-8"))
            rounds = said["rounds"]
            yield Kept(
                file.stem,
                datetime.fromisoformat(said["started"]),
                tuple(one["fault"] for one in said["faults"]),
                len(rounds),
                bool(said["passed"]),
                max((one["write_outage"] for one in rounds), default=None),
            )


def page(folder: Path, name: str) -> str | None:
    """The HTML page of the report of that name; None if there is none."""
    if name not in {one.stem for one in (folder / FOLDER).glob("*.html")}:
        return None
    return (folder / FOLDER / f"{name}.html").read_text(encoding="utf-8")
