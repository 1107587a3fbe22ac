"""Break machines that share a host: their processes by signals, their packets by nftables."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from pgstead import agent
from pgstead.platforms.faults import Breakage, Cut, HostFault, Process
from pgstead.platforms.guests.faults import GuestBreaking, no_rules
from pgstead.platforms.hosts.processes import Processes


@dataclass(frozen=True)
class HostBreaking(GuestBreaking):
    """Implements `platforms.faults.Breaking` and `BreaksHosts`; `of` gives a machine's processes.

    Machines of one host have one address: a cut takes the whole host from the others.
    """

    of: Callable[[str], Processes]

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Processes can be stopped wherever they can be signalled; their clock is the host's."""
        return super().cannot(Breakage.SIGNAL if what is Breakage.FREEZE else what, machine)

    def processes(self, machine: str) -> tuple[Process, ...]:
        return self.of(machine).running()

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        self.of(machine).signal(identities, number)

    def own_clock(self, machine: str) -> bool:
        """Never: setting it would set the host's."""
        del machine
        return False

    def freeze(self, machine: str, boot: str) -> None:
        """Stop every process. Raises `Refused` if the machine was restarted since that boot."""
        here = self.of(machine)
        here.signal([one.identity for one in here.must_be(boot)], signal.SIGSTOP)

    def thaw(self, machine: str) -> None:
        """Have every process go on."""
        here = self.of(machine)
        here.signal([one.identity for one in here.running()], signal.SIGCONT)

    def cut(self, cut: Cut) -> None:
        """Lose packets between the hosts; the machine's neighbours on its own stay reachable."""
        others = {name: one for name, one in cut.peers.items() if one != cut.address}
        super().cut(replace(cut, peers=others))

    def break_host(
        self,
        how: HostFault,
        machines: Sequence[str],
        ports: Collection[int],
        virtual_ip: str | None,
    ) -> float:
        """Break all machines of one host with one command, so that none sees another go first."""
        return float(self._whole(how.value, machines, _silence(self.table, ports), virtual_ip))

    def restore_host(self, machines: Sequence[str]) -> None:
        """Let their packets pass, and their processes go on or start."""
        self._whole("restore", machines, no_rules(self.table), None)

    def _whole(self, how: str, machines: Sequence[str], rules: str, virtual_ip: str | None) -> str:
        here = [self.of(name) for name in machines]
        settings = {
            "prefixes": [one.places.units for one in here],
            "units": [f"{unit}.service" for one in here for unit in one.units],
            "rules": rules,
            "virtual_ip": virtual_ip,
        }
        words = agent.command("drills/break_host.py", how, json.dumps(settings))
        return self._done(machines[0], words).stdout


def _silence(table: str, ports: Collection[int]) -> str:
    """Rules that drop what enters or leaves the host; no other table can let it pass."""
    listed = ", ".join(map(str, sorted(ports)))
    lines = [no_rules(table), f"add table inet {table}"]
    for hook, way in (("prerouting", "iifname"), ("postrouting", "oifname")):
        chain = f"inet {table} {hook}"
        lines.append(f"add chain {chain} {{ type filter hook {hook} priority -300; }}")
        rule = f'add rule {chain} {way} != "lo" tcp'
        lines += (f"{rule} {end} {{ {listed} }} drop" for end in ("sport", "dport"))
    return "; ".join(lines)
