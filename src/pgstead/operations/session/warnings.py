"""The warnings about a stack file, its state and unfinished work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pgstead.clusters.postgres import spared
from pgstead.operations.state import former_names

if TYPE_CHECKING:
    from pgstead.operations.session import Session


def stack_warnings(session: Session) -> Iterator[str]:
    """All warnings but those that an operation adds with `Session.warn`, in the order shown."""
    from pgstead.clusters import balancer  # noqa: PLC0415 - start-up time
    from pgstead.clusters.resources import left_behind  # noqa: PLC0415 - start-up time
    from pgstead.modules.agent.snapshot_alerts import unwatched_warnings  # noqa: PLC0415 - as above

    has_placeholders = session.stand_ins and session.stand_ins.reason
    if earlier_file := session.earlier_file:
        yield earlier_file
    for damage in session.brought_back:
        yield f"repaired what a killed drill had left broken: {damage}"
    if session.held is None:
        yield from (
            f"{error.message}: {error.hint}" for error in session.journal.unfinished.values()
        )
    yield from session.ownership.copy_warnings
    yield from _shared_state_warnings(session)
    yield from _restore_warnings(session)
    yield from former_names.warnings(session.stack, session.file, session.client_folder.parent)
    yield from session.stack.warnings
    yield from session.blueprint.warnings
    yield from unwatched_warnings(session.stack, session.blueprint.machines, session.file)
    yield from left_behind(session.blueprint.machines, session.state.recorded())
    yield from session.materials.warnings()
    if not has_placeholders:
        yield from balancer.warnings(session.live_machines)
    yield from session.ownership.lost_state_warnings


def _shared_state_warnings(session: Session) -> Iterator[str]:
    if session.sharing is None or not session.state.recorded():
        return
    if session.stack.state.shared is False:
        yield "`up` removes the state from the machines: only this folder will have it"
    elif not session.sharing.stores:
        yield "`up` stores the state on the machines, encrypted, and locks it there"


def _restore_warnings(session: Session) -> Iterator[str]:
    if by_server := session.journal.spared:
        for name, access in spared.accesses(session.blueprint.machines).items():
            yield from by_server.get(name, spared.Spared()).still_removed(access).warnings()
        yield from session.journal.lost_slots
