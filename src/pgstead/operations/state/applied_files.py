"""The stack files that `up` has applied to a shared state, to recognize one from an old branch."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pgstead.engine.state.lock import this_process

if TYPE_CHECKING:
    from pgstead.engine.secrets.materials import StoredMaterials
    from pgstead.operations.journal import Entry
    from pgstead.spec import Stack

ENTRY = "applied-files"
_KEPT = 50


def note(entry: Entry, stack: Stack, materials: StoredMaterials) -> None:
    """Record that this file is the latest one."""
    known, digest = entry.read() or [], materials.digest(repr(stack.written))
    if not known or known[-1]["digest"] != digest:
        who = this_process("up")
        words = f"{who.user}@{who.host} on {who.since:%Y-%m-%d at %H:%M} UTC"
        entry.write([*known, {"digest": digest, "by": words}][-_KEPT:])


def warnings(entry: Entry, stack: Stack, materials: StoredMaterials) -> Iterator[str]:
    """Say so if this file was applied before, and another one since."""
    known = entry.read() or []
    digests, digest = [one["digest"] for one in known], materials.digest(repr(stack.written))
    if digest in digests and digest != digests[-1]:
        yield (
            f"this stack file is an earlier one: another was applied by {known[-1]['by']};"
            " unless you mean to go back, get the latest one first"
        )
