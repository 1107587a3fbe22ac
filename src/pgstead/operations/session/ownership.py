"""Checks that a state and a stack's machines belong together.

A copied state describes the machines of its original, and an empty state may have lost its
machines. In both cases a command would change machines that it does not own.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from pgstead.engine.state.home import Home, home_of, is_copy
from pgstead.errors import PgsteadError, StateError
from pgstead.platforms.base import IsRemote

if TYPE_CHECKING:
    from pgstead.operations.session import Session

COPY_HINT = (
    "if you moved the stack's folder here, run `pgstead state moved`; for a new stack, run"
    " `pgstead state new`, or change `name` in the file"
)


@dataclass
class Ownership:
    """An `offline` one does not ask the platform for machines that the state lacks."""

    _session: Session
    offline: bool = False

    @cached_property
    def original(self) -> Home | None:
        """Where the state was copied from; None if it is no copy, or the machines have it too."""
        state, sharing = self._session.state, self._session.sharing
        known = state.home() if state.path else None
        if known is None or state.path is None or (sharing and sharing.is_stored):
            return None
        return known if is_copy(known, home_of(state.path, self._session.file)) else None

    @property
    def copy_warnings(self) -> tuple[str, ...]:
        """A warning if the state is a copy: it describes another stack's machines."""
        if self.original is None:
            return ()
        warning = f"this state is a copy of {self.original}, and shows the machines of that stack"
        return (f"{warning}; before you can change anything: {COPY_HINT}",)

    def must_be_original(self) -> None:
        """Raise `StateError` if the state is a copy: its machines belong to the original."""
        if self.original is not None:
            raise StateError(
                f"the state of {self._session.stack.name} is a copy of {self.original}: "
                "this command would change the machines of that stack",
                hint=COPY_HINT,
            )

    def remember_home(self) -> None:
        """Record where the state is now, to notice if it is copied."""
        state, file = self._session.state, self._session.file
        if state.path is not None and (here := home_of(state.path, file)) != state.home():
            state.remember_home(here)

    @property
    def lost_state_warnings(self) -> tuple[str, ...]:
        """A warning if the state is empty although there are machines: it may have been lost."""
        if not self._unrecorded:
            return ()
        warning = (
            f"there are machines of a stack called {self._session.stack.name} that are not in this"
            f" state: {self._unrecorded}; if the state was lost, `pgstead adopt` rebuilds it"
        )
        return (warning,)

    def must_have_state(self) -> None:
        """Raise `StateError` if the stack exists without this state: it must not be made again.

        On this computer, stacks of one name do not get in each other's way.
        """
        if isinstance(self._session.platform, IsRemote) and self._unrecorded:
            raise StateError(
                f"the stack {self._session.stack.name} exists ({self._unrecorded}), but its state"
                " is not here",
                hint="whoever has the state can share it: `state: {shared: true}` in the stack"
                " file, then `pgstead up`. If the state was lost, `pgstead adopt` rebuilds it. For"
                " another stack, choose another `name`",
            )

    @cached_property
    def _unrecorded(self) -> str:
        """The names of the machines that exist although the state has none."""
        if self.offline or self._session.state.recorded():
            return ""
        with suppress(PgsteadError):
            platform = self._session.platform
            machines = (
                platform.found_reachable() if isinstance(platform, IsRemote) else platform.found()
            )
            return ", ".join(sorted({found.machine for found in machines}))
        return ""
