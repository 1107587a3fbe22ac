"""Break machines that have a system of their own, from the inside.

Suspending a machine takes a hypervisor, so each platform adds that itself.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from ipaddress import IPv4Address, ip_address

from pgstead import agent
from pgstead.errors import PgsteadError, Refused
from pgstead.platforms.faults import Breakage, Cut, Process
from pgstead.reach.base import Finished, Reach

SECONDS = 30.0

TABLE = "pgstead_drill"
"""The table of nftables for lost packets; nothing else is in it."""

_SET_CLOCK = "import sys, time; time.clock_settime(time.CLOCK_REALTIME, float(sys.argv[1]))"
_STEP_CLOCK = (
    "import sys, time; time.clock_settime(time.CLOCK_REALTIME, time.time() + float(sys.argv[1]))"
)


@dataclass(frozen=True)
class GuestBreaking:
    """`platforms.faults.Breaking` but for `freeze` and `thaw`; `reach` leads into a machine."""

    reach: Callable[[str], Reach]
    table: str = field(default=TABLE, kw_only=True)

    def own_clock(self, machine: str) -> bool:
        """Whether it has a clock of its own."""
        del machine
        return True

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Without access, a machine can only be suspended."""
        if what in (Breakage.FREEZE, Breakage.SEVERAL_CUTS):
            return None
        try:
            if what is Breakage.CLOCK and not self.own_clock(machine):
                return f"{machine} shares its host's clock"
            asked = ["nft", "list", "tables"] if what is Breakage.CUT else ["python3", "--version"]
            done = self.reach(machine).run(asked, timeout=SECONDS)
        except PgsteadError as error:
            return error.message
        said = (done.stderr or done.stdout).strip()
        return f"{asked[0]} cannot be used on {machine}: {said}" if done.code else None

    def processes(self, machine: str) -> tuple[Process, ...]:
        said = self._done(machine, agent.command("guests/processes.py", "list"))
        found = json.loads(said.stdout)["processes"]
        return tuple(Process(*one) for one in found)

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        words = agent.command("guests/processes.py", "signal", str(number), *identities)
        self._done(machine, words)

    def cut(self, cut: Cut) -> None:
        """Lose packets inside the machine, so that its peers need no change."""
        self._done(cut.machine, ["nft", rules(cut, self.table)])

    def mend(self, machine: str) -> None:
        """Stop losing the machine's packets."""
        self._done(machine, ["nft", no_rules(self.table)])

    def step_clock(self, machine: str, seconds: float) -> None:
        if reason := self.cannot(Breakage.CLOCK, machine):
            raise Refused(f"the clock of {machine} cannot be set: {reason}")
        self._done(machine, ["python3", "-c", _STEP_CLOCK, str(seconds)])

    def set_clock(self, machine: str) -> None:
        """Set its clock to this machine's time, accurate to the time that the command needs."""
        self._done(machine, ["python3", "-c", _SET_CLOCK, repr(time.time())])

    def _done(self, machine: str, argv: list[str]) -> Finished:
        return self.reach(machine).run(argv, timeout=SECONDS).check(f"{machine}: {argv[0]} failed")


def no_rules(table: str) -> str:
    return f"add table inet {table}; delete table inet {table}"  # no error without one


def rules(cut: Cut, table: str = TABLE) -> str:
    """The rules that lose the packets, as one command of nft; they replace earlier ones."""
    lines = [no_rules(table), f"add table inet {table}"]
    lines += _chain(table, "output", "daddr", cut) if cut.sent else ()
    lines += _chain(table, "input", "saddr", cut) if cut.received else ()
    return "; ".join(lines)


def _chain(table: str, hook: str, end: str, cut: Cut) -> list[str]:
    chain = f"inet {table} {hook}"
    made = f"add chain {chain} {{ type filter hook {hook} priority -10; }}"
    lost = (
        f"add rule {chain} {_family(peer)} {end} {peer} {condition}drop"
        for peer in dict.fromkeys(cut.peers.values())
        for condition in cut.conditions()
    )
    return [made, *lost]


def _family(address: str) -> str:
    return "ip" if isinstance(ip_address(address), IPv4Address) else "ip6"
