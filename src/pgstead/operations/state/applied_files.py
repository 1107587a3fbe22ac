"""The stack files that `up` has applied to a shared state, to recognize one from an old branch."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING

from pgstead import debug_log
from pgstead.engine.secrets.materials import StoredMaterials
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.lock import this_process
from pgstead.errors import StateError

if TYPE_CHECKING:
    from pgstead.engine.secrets.keys import KeyPlace
    from pgstead.operations.state.journal import Entry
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


def early_warning(entry: Entry, stack: Stack, keys: KeyPlace | None) -> str:
    """That warning or nothing, without a platform: the hosts of such a file may be gone."""
    with debug_log.suppressed(StateError, "the stack file was not compared to the applied ones"):
        known = entry.read()
        if isinstance(known, list) and len(known) > 1:
            materials = StoredMaterials(Vault(entry.state, keys), allocate=lambda *_: {})
            return "".join(warnings(entry, stack, materials))
    return ""


@cache
def announce(warning: str) -> None:
    """Once in each process, and at once: whatever fails later may fail because of the file."""
    logging.getLogger("pgstead").warning("%s", warning)
