"""Makes sure that no machine gets an IP address that somebody else uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from pgstead.errors import Refused

if TYPE_CHECKING:
    from pgstead.operations.session import Session


def settle(session: Session) -> None:
    """Ask the platform which of the machines' addresses are taken.

    A machine that does not exist yet gets another address. Raises `Refused` for an existing one,
    whose address is in its files, in certificates and in its cluster.
    """
    given = session.materials.addresses()
    occupied = session.platform.occupied(given)
    if not occupied:
        return
    # Once machines were built with their addresses it is too late to give others.
    if not session.is_built:
        recorded = session.state.recorded()
        for name in occupied:
            if f"machine.{name}" not in recorded:
                session.materials.release_address(name)
    taken = {
        machine.name: occupied[machine.name]
        for machine in session.machines
        if machine.name in occupied and machine.address == given[machine.name]
    }
    if taken:
        raise _taken(taken)


def _taken(taken: Mapping[str, str]) -> Refused:
    lines = [f"{name}: {words}" for name, words in taken.items()]
    return Refused(
        "the addresses of these machines are used by others:\n  " + "\n  ".join(lines),
        hint="stop what uses them, or change its address; then run the command again",
    )
