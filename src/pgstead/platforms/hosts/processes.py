"""A machine's services and processes on its host: start, stop, freeze and kill them."""

from __future__ import annotations

import json
import signal
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from pgstead import agent
from pgstead.errors import Refused
from pgstead.platforms.base import Power
from pgstead.platforms.cloud_init.units import UNITS
from pgstead.platforms.faults import Process
from pgstead.platforms.hosts.places import Places
from pgstead.reach.base import Finished
from pgstead.reach.guest import GuestReach
from pgstead.waiting import wait

SECONDS = 30.0
STOP_SECONDS = 300.0
KILL_SECONDS = 10.0


@dataclass(frozen=True)
class Processes:
    """The processes of one machine; `units` are its services' names on the host."""

    machine: str
    host: GuestReach
    places: Places
    units: Sequence[str]

    def start(self) -> None:
        """Start the services, and let go on what stands still."""
        self.signal([one.identity for one in self.running()], signal.SIGCONT)
        units = self._installed()
        self._systemctl("enable", "-q", *units)
        self._systemctl("start", *units)

    def stop(self) -> None:
        """Stop the services cleanly, the last one first; they stay off when the host reboots."""
        units = self._installed()
        self._systemctl("disable", "-q", *units)
        for unit in reversed(units):
            self._systemctl("stop", unit)

    def _installed(self) -> Sequence[str]:
        """The units that the host has: until the next `up`, they may not be the wanted ones."""
        words = ["find", UNITS, "-maxdepth", "1", "-name", f"{self.places.units}*.service"]
        found = [PurePosixPath(one).stem for one in self._done(words).stdout.split()]
        wanted = [one for one in self.units if one in found]
        return [*wanted, *sorted(set(found) - set(wanted))] or self.units

    def restart(self, service: str) -> None:
        self._systemctl("restart", self.places.service(service))

    def running(self) -> tuple[Process, ...]:
        """The machine's processes, the oldest first."""
        return self._look()[1]

    def power(self) -> Power:
        """On while any process lives; a boot is named after the oldest one."""
        boot, found = self._look()
        return Power(on=True, boot=f"{boot}/{found[0].identity}") if found else Power(on=False)

    def must_be(self, boot: str) -> tuple[Process, ...]:
        """The processes of that boot. Raises `Refused` if the machine is off or at another one."""
        here, found = self._look()
        if not found:
            raise Refused(f"{self.machine} is off")
        if f"{here}/{found[0].identity}" != boot:
            raise Refused(f"{self.machine} was restarted in the meantime")
        return found

    def kill(self, boot: str) -> None:
        """Kill every process of that boot, and see that none is left and none comes back."""
        if not self.running():
            return
        found = self.must_be(boot)
        # systemd must not start again what dies: a stop that is under way keeps it from that.
        self._systemctl("stop", "--no-block", f"{self.places.units}*")
        self.signal([one.identity for one in found], signal.SIGKILL)

        def gone() -> bool:
            left = self.running()
            self.signal([one.identity for one in left], signal.SIGKILL)
            return not left

        wait(gone, deadline=KILL_SECONDS, what=f"the end of all processes of {self.machine}")

    def signal(self, identities: Collection[str], number: int) -> None:
        """Send a signal to exactly those processes."""
        if identities:
            self._ask("signal", str(int(number)), *identities)

    def _look(self) -> tuple[str, tuple[Process, ...]]:
        said = self._ask("list", self.places.units)
        found = json.loads(said.stdout)
        return str(found["boot"]), tuple(Process(*one) for one in found["processes"])

    def _ask(self, *words: str) -> Finished:
        return self._done(agent.command("guests/processes.py", *words))

    def _systemctl(self, *words: str) -> None:
        units = (word if word.startswith("-") else f"{word}.service" for word in words[1:])
        self._done(["systemctl", words[0], *units], STOP_SECONDS)

    def _done(self, argv: list[str], seconds: float = SECONDS) -> Finished:
        what = " ".join(argv[:2]) if argv[0] == "systemctl" else argv[0]
        return self.host.run(argv, timeout=seconds).check(f"{self.machine}: {what} failed")
