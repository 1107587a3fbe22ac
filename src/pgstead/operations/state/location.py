"""Opens a stack's state where it is: beside the stack file, in PostgreSQL, or with the cluster."""

from __future__ import annotations

from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.engine.state.store import State, open_state
from pgstead.engine.state.url import url_of
from pgstead.errors import PgsteadError
from pgstead.operations.common.platforms import require_computer

if TYPE_CHECKING:
    from pgstead import spec
    from pgstead.engine.state.sharing import Keepers, Sharing

EMERGENCIES = frozenset(
    {"start", "stop", "switchover", "rebuild", "maintenance", "etcd defrag", "state export"}
)
"""Commands that go on if most machines are down: they create no key, password or machine."""


class Machines(Enum):
    """Whether a command needs the state from the machines."""

    NEEDED = "needed"
    IF_KNOWN = "if known"
    """They are asked if there is a working copy or a passphrase, and need not answer."""
    UNASKED = "unasked"
    """A command that writes into an empty state then keeps it beside the stack file."""


def sharing_of(
    stack: spec.Stack,
    file: Path,
    state: State,
    *,
    command: str | None = None,
    passphrases: tuple[str, ...] = (),
    replaces: bool = False,
) -> Sharing | None:
    """What keeps the state with the cluster; None for one that is only where `state` is.

    A state that was beside the stack file so far stays there, unless the file says otherwise.
    """
    if not stack.can_share_state:
        return None
    is_shared = state.shared() is not None
    is_new = not is_shared and not state.recorded() and not state.materials()
    if not is_shared and not (is_new if stack.state.shared is None else stack.state.shared):
        return None
    from pgstead.engine.secrets.materials import RECOVERY  # noqa: PLC0415 - start-up time
    from pgstead.engine.state.export import given_passphrases  # noqa: PLC0415
    from pgstead.engine.state.sharing import Sharing  # noqa: PLC0415
    from pgstead.operations.state.keepers import GuestKeepers, HostKeepers  # noqa: PLC0415

    keepers: Keepers = HostKeepers(stack, file)
    if stack.platform.kind != "hosts":
        keepers = GuestKeepers(stack, file, wake=command == "start", ignores_labels=replaces)
    return Sharing(
        state,
        keepers,
        given=(*given_passphrases(), *passphrases),
        chosen=stack.password(RECOVERY),
        emergency=command in EMERGENCIES,
        stores=is_shared or is_new,
        replaces=replaces,
    )


def open_stack_state(
    stack: spec.Stack,
    file: Path,
    *,
    command: str | None = None,
    machines: Machines = Machines.NEEDED,
    passphrases: tuple[str, ...] = (),
) -> tuple[State, Sharing | None]:
    """The state, and what shares it. With a `command`, it is up to date once it is locked.

    Raises `StateError`, and `PlatformError` if it is not known whether the stack exists.
    """
    require_computer(stack)
    url = url_of(stack.state.url, file, stack.name)
    state = open_state(url, stack.name, create=command is not None)
    try:
        sharing = sharing_of(stack, file, state, command=command, passphrases=passphrases)
        if machines is Machines.UNASKED and state.shared() is None and not stack.state.shared:
            sharing = None
        if sharing is not None and command is None and _asks(sharing, machines):
            with suppress(*([PgsteadError] if machines is Machines.IF_KNOWN else [])):
                if sharing.look() and not state.writable:
                    sharing.stored()  # without the passphrase, no file is made
                    state.close()
                    state = sharing.state = open_state(url, stack.name, create=True)
                sharing.refresh()
    except BaseException:
        state.close()
        raise
    if sharing is not None and state.path is not None:
        state.locking = sharing
    return state, sharing


def _asks(sharing: Sharing, machines: Machines) -> bool:
    if machines is Machines.IF_KNOWN:
        return bool(sharing.state.shared() or sharing.given or sharing.chosen)
    return machines is Machines.NEEDED
