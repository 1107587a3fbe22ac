"""Break machines that share a host: their processes by signals, their packets by nftables."""

from __future__ import annotations

import signal
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from pgstead.platforms.faults import Breakage, Cut, Process
from pgstead.platforms.guests.faults import GuestBreaking
from pgstead.platforms.hosts.processes import Processes


@dataclass(frozen=True)
class HostBreaking(GuestBreaking):
    """Implements `platforms.faults.Breaking`; `of` gives a machine's processes.

    Machines of one host have one address: a cut takes the whole host from the others.
    """

    of: Callable[[str], Processes]

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Processes can be stopped wherever they can be signalled; their clock is the host's."""
        return super().cannot(Breakage.SIGNAL if what is Breakage.FREEZE else what, machine)

    def processes(self, machine: str) -> tuple[Process, ...]:
        """The machine's processes, the oldest first."""
        return self.of(machine).running()

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        """Send a signal to those very processes."""
        self.of(machine).signal(identities, number)

    def cut(self, cut: Cut) -> None:
        """Lose packets between the hosts; the machine's neighbours on its own stay reachable."""
        others = {name: one for name, one in cut.peers.items() if one != cut.address}
        super().cut(replace(cut, peers=others))


@dataclass(frozen=True)
class ProcessSuspender:
    """Implements `guests.breaking.Suspender` by stopping all of a machine's processes."""

    of: Callable[[str], Processes]

    def own_clock(self, machine: str) -> bool:
        """Never: setting it would set the host's."""
        del machine
        return False

    def suspend(self, machine: str, boot: str) -> None:
        """Stop every process. Raises `Refused` if the machine was restarted since that boot."""
        here = self.of(machine)
        here.signal([one.identity for one in here.must_be(boot)], signal.SIGSTOP)

    def resume(self, machine: str) -> None:
        """Have every process go on."""
        here = self.of(machine)
        here.signal([one.identity for one in here.running()], signal.SIGCONT)
