"""Break machines of the local platform: signals to their processes, lost packets."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path

from pgstead.errors import PgsteadError, PlatformError, Refused
from pgstead.platforms.faults import Breakage, Cut, Process
from pgstead.platforms.local import power, processes
from pgstead.platforms.local.control_groups import ControlGroups, mounted
from pgstead.platforms.local.script import SEARCH_PATH
from pgstead.platforms.local.services import Services
from pgstead.platforms.local.supervisor import Supervisor
from pgstead.run import run

SHARED_CLOCK = "machines of the local platform share this machine's clock"


@dataclass(frozen=True)
class LocalBreaking:
    """Implements `platforms.faults.Breaking`; `services` gives a machine's services."""

    services: Callable[[str], Services]
    cutting: Cutting

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Signals always work; losing packets takes root, nftables and control groups."""
        del machine
        if what is Breakage.CLOCK:
            return SHARED_CLOCK
        if what is Breakage.SEVERAL_CUTS:
            return "the local platform has one cut in a stack at a time"
        return self.cutting.obstacle if what is Breakage.CUT else None

    def processes(self, machine: str) -> tuple[Process, ...]:
        mine = self.services(machine).processes()
        return tuple(Process(one.pid, one.parent, one.name, one.identity) for one in mine)

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        """Send a signal to those processes directly: searching for them would take time."""
        del machine
        for identity in identities:
            pid, _, started = identity.partition(":")
            processes.send(processes.Process(int(pid), 0, int(started), ""), number)

    def freeze(self, machine: str, boot: str) -> None:
        """Suspend all of its processes. To the supervisor they still run."""
        services = self.services(machine)
        power.check_boot(services, boot)
        if not services.processes():
            raise Refused(f"{machine} is off and cannot be frozen")
        power.freeze(services)

    def thaw(self, machine: str) -> None:
        """Resume all of its processes."""
        power.thaw(self.services(machine))

    def cut(self, cut: Cut) -> None:
        """Lose packets between machines, which all have the same source address here."""
        self.cutting.cut(cut, lambda machine: self.services(machine).processes())

    def mend(self, machine: str) -> None:
        """Stop losing packets; there is one cut in a stack at a time."""
        del machine
        self.cutting.mend()

    def step_clock(self, machine: str, seconds: float) -> None:
        """Refused: it would be the clock of every program."""
        del seconds
        raise Refused(f"the clock of {machine} cannot be set: {SHARED_CLOCK}")

    def set_clock(self, machine: str) -> None:
        """Nothing to do: it is this machine's clock."""


ProcessesOf = Callable[[str], list[processes.Process]]

_OPENED = "ip daddr . tcp dport . tcp sport"
_ANSWERED = "ip saddr . tcp sport . tcp dport"
_SYN = "tcp flags & (syn | ack) == syn"
_TRIED = Cut("probe", "127.0.0.2", {"probe": "127.0.0.3"})


@dataclass
class Cutting:
    """Loses packets between a stack's machines, one cut at a time.

    All machines connect from 127.0.0.1, so the address of a connection shows its server but not
    which machine the client belongs to. The client is known by the process that opened the
    socket: for new connections by its control group, for existing ones by one look at all
    processes. The kernel keeps the set of connections and drops their packets on arrival, in a
    table that belongs to the stack.

    A service that its supervisor restarts meanwhile is not in its machine's group, so its
    connections are not cut. What Patroni starts is.
    """

    stack_id: str
    supervisor: Callable[[], Supervisor]

    @property
    def table(self) -> str:
        return f"pgstead_{self.stack_id}"

    @cached_property
    def _nft(self) -> str | None:
        return shutil.which("nft", path=SEARCH_PATH)

    @cached_property
    def _groups(self) -> ControlGroups | None:
        root = mounted()
        return ControlGroups(root, f"pgstead-{self.stack_id}") if root else None

    @cached_property
    def obstacle(self) -> str | None:
        """Why packets cannot be lost here; None if they can."""
        if os.geteuid() != 0:
            return "on the local platform only root may have the kernel drop packets"
        if self._nft is None:
            return "nft is not installed (the package nftables)"
        if self._groups is None or not os.access(self._groups.root, os.W_OK):
            return "control groups (version 2) cannot be made on this machine"
        return self._refusal(self._groups)

    def _refusal(self, groups: ControlGroups) -> str | None:
        """Why the kernel refuses such rules; they are only checked, not applied."""
        try:
            groups.make(_TRIED.machine)
            self._tell("--check", "-f", "-", rules=rules(self.table, _TRIED, groups, [], []))
        except PgsteadError as error:
            return f"the kernel cannot drop packets by control group: {error.message}"
        finally:
            groups.dissolve(lambda: None)
        return None

    def cut(self, cut: Cut, processes_of: ProcessesOf) -> None:
        """Lose those packets; this replaces an earlier cut. Raises `Refused`."""
        reason, groups = self.obstacle, self._groups
        if reason or groups is None:
            raise Refused(f"{cut.machine} cannot be cut off: {reason}")
        self.mend()
        for machine in (cut.machine, *cut.peers):
            groups.gather(machine, partial(processes_of, machine))
        # Only now: connections opened before their process was moved are in no machine's group.
        own = _open(processes_of(cut.machine), cut.peers.values())
        peers = [one for name in cut.peers for one in processes_of(name)]
        text = rules(self.table, cut, groups, own, _open(peers, [cut.address]))
        self._tell("-f", "-", rules=text)

    def mend(self) -> None:
        """Stop losing packets; without a cut, nothing changes."""
        if self._groups is None or not self._groups.folder.is_dir():
            return
        if self._nft is not None and self.table in self._tell("list", "tables"):
            self._tell("delete", "table", "inet", self.table)
        self._groups.dissolve(self._home)

    def _home(self) -> Path | None:
        """The control group that the services were started in."""
        pid = self.supervisor().pid()
        return self._groups.of(pid) if pid and self._groups else None

    def _tell(self, *words: str, rules: str | None = None) -> str:
        try:
            return run([self._nft or "nft", *words], stdin=rules).stdout
        except PgsteadError as error:
            raise PlatformError(error.message, hint=error.hint) from error


@dataclass(frozen=True, slots=True)
class Connection:
    """A client's end of a connection: where its server is, and its own port."""

    server: str
    port: int
    client_port: int


def rules(
    table: str,
    cut: Cut,
    groups: ControlGroups,
    own: Iterable[Connection],
    others: Iterable[Connection],
) -> str:
    """The table, whole: `own` are connections that the machine has to its peers, `others` theirs.

    A number of a client's port may be used again by another process, for the same server: a
    new connection is removed from the set before the set is checked.
    """
    peers = f"{{ {', '.join(cut.peers.values())} }}"
    watched = [
        f"ip daddr {peers} {_SYN} delete @own {{ {_OPENED} }}",
        f"ip daddr {peers} {groups.match(cut.machine)} add @own {{ {_OPENED} }}",
        f"ip daddr {cut.address} {_SYN} delete @others {{ {_OPENED} }}",
        *(
            f"ip daddr {cut.address} {groups.match(peer)} add @others {{ {_OPENED} }}"
            for peer in cut.peers
        ),
    ]
    sent = [f"{_OPENED} @own", f"{_ANSWERED} @others"]
    received = [f"{_OPENED} @others", f"{_ANSWERED} @own"]
    ways = [*(sent if cut.sent else ()), *(received if cut.received else ())]
    lost = [f"{way} {condition}counter drop" for way in ways for condition in cut.conditions()]
    return "\n".join(
        [
            f"table inet {table}",
            f"delete table inet {table}",
            f"table inet {table} {{",
            _set("own", own),
            _set("others", others),
            _chain("watched", "output", watched),
            _chain("lost", "input", lost),
            "}\n",
        ]
    )


def _set(name: str, connections: Iterable[Connection]) -> str:
    known = sorted({f"{one.server} . {one.port} . {one.client_port}" for one in connections})
    elements = f"  elements = {{ {', '.join(known)} }}\n" if known else ""
    kind = "  type ipv4_addr . inet_service . inet_service\n  flags dynamic\n  size 65535\n"
    return f" set {name} {{\n{kind}{elements} }}"


def _chain(name: str, hook: str, lines: Iterable[str]) -> str:
    text = "".join(f"  {line}\n" for line in lines)
    return f" chain {name} {{\n  type filter hook {hook} priority -10\n{text} }}"


def _open(found: Iterable[processes.Process], servers: Iterable[str]) -> list[Connection]:
    """The open connections of those processes to those servers' addresses."""
    import psutil  # noqa: PLC0415 - start-up time: for drills alone

    pids, addresses = {one.pid for one in found}, set(servers)
    return [
        Connection(one.raddr.ip, one.raddr.port, one.laddr.port)
        for one in psutil.net_connections("tcp4")
        if one.pid in pids and one.laddr and one.raddr and one.raddr.ip in addresses
    ]
