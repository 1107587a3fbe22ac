"""Which standbys may copy all data after a major upgrade, instead of linking their own files.

A standby that copies deletes its data first. So enough others must have been linked: then a second
whole copy exists at every moment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Layout:
    """The locations of a member's tablespaces, and whether its WAL has a disk of its own."""

    tablespaces: tuple[str, ...] = ()
    wal_disk: bool = False


def refusals(
    unlinked: Mapping[str, str],
    standbys: Collection[str],
    *,
    confirming: int,
    leader: Layout,
    layouts: Mapping[str, Layout],
) -> Iterator[str]:
    """Why the upgrade cannot go on. `unlinked` tells why a machine cannot link its files.

    `standbys` are all that should be linked, and `confirming` of them must confirm a write.
    """
    too_few = len(standbys) - len(unlinked) < min(len(standbys), max(1, confirming))
    for machine, why in unlinked.items():
        # Patroni's copy has the leader's tablespaces, and its WAL in the data folder.
        moved = layouts[machine] != Layout(leader.tablespaces)
        if too_few or moved:
            because = (
                "too few standbys would have all data while it copies"
                if too_few
                else "a new copy would not keep the layout of its disks"
            )
            yield (
                f"{machine} cannot link its files ({why}), and {because}:"
                f" let it catch up, or run `pgstead rebuild {machine}` first"
            )
