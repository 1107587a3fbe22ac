"""Stacks that were made from the same file while it had another `name`: they run on."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from pgstead.agent.common.units import counted
from pgstead.engine.state.store import open_state
from pgstead.engine.state.url import default_url
from pgstead.errors import StateError

if TYPE_CHECKING:
    from pathlib import Path

    from pgstead import spec


def warnings(stack: spec.Stack, file: Path, folder: Path) -> tuple[str, ...]:
    """Warn about stacks that this file described under another name, and that still have machines.

    Their states are in `folder`. A file whose name contains a variable describes several stacks on
    purpose.
    """
    if stack.state.url or "${" in str(stack.written.get("name", "")):
        return ()
    others = (found for found in folder.glob("*.db") if found.stem != stack.name)
    return tuple(text for found in sorted(others) if (text := _told(file, found.stem)))


def _told(file: Path, name: str) -> str:
    try:
        state = open_state(default_url(file, name), name, create=False)
    except StateError:
        return ""
    with closing(state):
        home, recorded = state.home(), state.recorded()
    machines = [one for one in recorded.values() if one.kind == "machine"]
    if not machines or home is None or home.stack_file != str(file.absolute().resolve()):
        return ""
    return (
        f"this file was called {state.stack} before: that stack still has"
        f" {counted(len(machines), 'machine')}, which pgstead does not touch. To keep them, write"
        f" another stack file with `name: {state.stack}`; to remove them:"
        f" pgstead destroy {file} --former {state.stack}"
    )
