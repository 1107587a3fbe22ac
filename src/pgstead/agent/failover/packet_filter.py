"""The agent's own table of nftables. Nothing else of the packet filter is read or changed."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address

from pgstead.agent.common.process import TIMED_OUT, Completed, run_program
from pgstead.agent.daemon.member import LocalMember, endpoint_of
from pgstead.agent.failover.gate import GATE_HELD, GATE_OPEN, GATE_SHUT

_FILTER_PATH = "/usr/sbin:/sbin:/usr/bin:/bin"

_TABLE_TEXT = """\
table inet {table}
delete table inet {table}
table inet {table} {{
  {sets}
  chain input {{ type filter hook input priority -10; {inbound} }}
  chain output {{ type filter hook output priority -10; {outbound} }}
}}
"""


class PacketFilter:
    """Blocks a revoked leader, and keeps the gate. Methods raise `OSError` if nft fails.

    Both end by themselves `seconds` after they were last written, so that a dead agent leaves no
    member cut off. By then Patroni's lease has ended the old leader. `written` is 0 while the
    table may differ from `revoked`.
    """

    def __init__(self, member: LocalMember, api_port: int) -> None:
        self.table = re.sub(r"[^a-zA-Z0-9]", "_", f"pgstead_{member.cluster}_{member.name}")
        self.seconds, self.written = 60, 0.0
        self.revoked, self.gate = "", GATE_OPEN
        self._member, self._ports = member, (member.port, api_port)
        self._also: Sequence[int] = ()
        self._lock = threading.RLock()

    @property
    def is_active(self) -> bool:
        return bool(self.revoked) or self.gate != GATE_OPEN

    def block(self, address: str, also: Sequence[int] = ()) -> None:
        """Cut this host off from that PostgreSQL, its Patroni, and `also` those ports there."""
        with self._lock:
            self.revoked, self._also = address, also
            self.write()

    def blocks(self, address: str) -> bool:
        with self._lock:
            return self.revoked == address and bool(self.written)

    def lift(self) -> None:
        self.block("")

    def release_waiting(self, etcd: Sequence[str] = ()) -> None:
        """Only for speed: wake what waits here for the blocked host, such as HAProxy's clients.

        Also end Patroni's connections to these members of `etcd`: a request that they passed on to
        a leader of theirs that has died is never answered.
        """
        places = [f"dst {endpoint_of(self.revoked, port)}" for port in (*self._ports, *self._also)]
        with suppress(OSError):
            places += [f"( src {own} and dst {peer} )" for own, peer in _patronis_sockets(etcd)]
        _end_sockets(" or ".join(places))

    def set_gate(self, state: str) -> None:
        with self._lock:
            self._write(state)
        if state == GATE_SHUT:
            own = (endpoint_of(address, self._member.port) for address in self._member.addresses)
            _end_sockets(" or ".join(f"src {address} or dst {address}" for address in own))

    def is_in_place(self) -> bool:
        """Whether the rules are there; a reload of a firewall may flush them."""
        with self._lock:
            listed = _filter_program("nft", "list", "table", "inet", self.table)
            return "@revoked" in listed.stdout and self.revoked in listed.stdout

    def write(self) -> None:
        """The table as it should be, with its time starting again."""
        with self._lock:
            self._write(self.gate)

    def remove(self) -> None:
        _filter_program("nft", "delete", "table", "inet", self.table)

    def _write(self, gate: str) -> None:
        revoked, self.written = self.revoked, 0.0
        sets = []

        def declare(name: str, address: str, *, filled: bool) -> str:
            """Add a set for that address; gives nft's word for its family."""
            # The address comes from etcd, and an IPv6 zone may hold any text.
            parsed = ip_address(address.partition("%")[0])
            element = f"elements = {{ {parsed} timeout {self.seconds}s }};" if filled else ""
            sets.append(f"set {name} {{ type ipv{parsed.version}_addr; flags timeout; {element} }}")
            return "ip6" if ":" in address else "ip"

        def ports(*numbers: int) -> str:
            return f"tcp dport {{ {', '.join(str(int(number)) for number in numbers)} }}"

        (port, api), reset = self._ports, "reject with tcp reset"
        ip = declare("revoked", revoked or self._member.address, filled=bool(revoked))
        # The leader gets no reset: if it saw its standbys go, it would name none in `sync`, and
        # nobody could be elected. Nor may it tell them that it goes on in failsafe mode.
        inbound = [f"{ip} saddr @revoked {ports(port, api)} drop"]
        outbound = [f"{ip} daddr @revoked {ports(port, api, *self._also)} {reset}"]
        for name, own in zip(("closed", "closed_public"), self._member.addresses):
            ip = declare(name, own, filled=gate != GATE_OPEN)
            to, sent = f"{ip} daddr @{name}", f"{ip} saddr @{name} tcp sport {port}"
            if gate == GATE_HELD:
                inbound += [f"{to} {ports(port)} drop"]
                outbound += [f"{sent} drop"]
            elif gate == GATE_SHUT:
                inbound += [f"{to} {ports(port)} {reset}"]
                inbound += [f"{to} {ports(api)} tcp flags syn {reset}"]
                outbound += [f"{sent} tcp flags & rst == 0 drop"]
        text = _TABLE_TEXT.format(
            table=self.table,
            sets="\n  ".join(sets),
            inbound="".join(f"{rule};" for rule in inbound),
            outbound="".join(f"{rule};" for rule in outbound),
        )
        done = _filter_program("nft", "-f", "-", given=text)
        if done.returncode:
            error = done.stderr.strip().partition("\n")[0]
            raise OSError(f"nft: {error.rpartition('Error: ')[2]}")
        self.gate, self.written = gate, time.monotonic()


def _filter_program(*argv: str, given: str = "") -> Completed:
    environment = {"PATH": f"{os.environ.get('PATH', '')}:{_FILTER_PATH}".lstrip(":")}
    done = run_program(argv, environment, 20, given)
    if done.returncode == TIMED_OUT:
        raise OSError(f"{argv[0]} does not answer")
    return done


def _patronis_sockets(peers: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Both ends of the connections to `peers` that this user has in other processes."""
    if not peers:
        return
    own = set()
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            own.add(f"ino:{os.fstat(int(number)).st_ino}")
    selector = " or ".join(f"dst {peer}" for peer in peers)
    for line in _filter_program(
        "ss", "-tnHe", "state", "established", selector
    ).stdout.splitlines():
        columns = line.split()
        if f"uid:{os.getuid()}" in columns and own.isdisjoint(columns):
            yield columns[2], columns[3]


def _end_sockets(selector: str) -> None:
    """Some kernels cannot; then those connections end with their next packet."""
    with suppress(OSError):
        _filter_program("ss", "-tnK", "state", "connected", selector)
