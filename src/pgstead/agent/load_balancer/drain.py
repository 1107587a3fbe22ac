"""drain VERB JSON: turn new clients away from this host's load balancer, and keep the present ones.

    count       print its `sessions`, whether it is `listening`, and whether the host `has_nft`
    begin       make those changes that JSON asks for; all are undone after its `seconds`
    admit_root  let root connect from this host again, so that it can try a restarted service
    end         undo the changes now

Connections to a virtual address would end when that moves. So its holder `keeps` it without
announcing it, and every other load balancer `passes_to` the holder each packet of a connection
whose beginning it has not seen. Answers go directly to the client.
"""

from __future__ import annotations

import json
import os
import pwd
import shlex
import shutil
import sys
from dataclasses import dataclass

from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.process import output_or_exit, run_program

_SETTINGS = "/proc/sys/net/ipv4/conf"
_OPENING = "tcp flags & (syn | ack) == syn"


@dataclass(frozen=True)
class Balancer:
    """A load balancer on this host. `name` is that of its drain's tables, timer and file."""

    name: str
    address: str
    ports: list[int]
    user: str
    virtual: str | None

    def count(self) -> dict[str, object]:
        """Connections of its own user are left out: the pooler may be a client of HAProxy."""
        ends = " or ".join(f"sport = :{port} or dport = :{port}" for port in self.ports)
        listed = output_or_exit("ss", "-Htne", "state", "established", ends)
        rows = [line.split() for line in listed.splitlines()]
        own = {(row[3], row[2]) for row in rows if f"uid:{self._uid}" in row}
        clients = [row for row in rows if self._is_port(row[2]) and (row[2], row[3]) not in own]
        listeners = (line.split()[3] for line in output_or_exit("ss", "-Hltn").splitlines())
        return {
            "sessions": len(clients),
            "listening": any(map(self._is_port, listeners)),
            "has_nft": shutil.which("nft") is not None,
        }

    def begin(self, seconds: int, *, refuses: bool, keeps: bool, passes_to: str | None) -> None:
        """What an earlier call has changed stays, and its time starts again."""
        if not (refuses or keeps or passes_to or os.path.exists(self._undoing)):
            return
        self._stop_timer()
        timer = f"--unit={self.name}", f"--on-active={seconds}", "--timer-property=AccuracySec=1"
        output_or_exit("systemd-run", "--quiet", "--collect", *timer, "sh", self._undoing)
        if refuses:
            self._refuse()
        if keeps:
            self._keep()
        if passes_to:
            self._pass_to(passes_to)

    def admit_root(self) -> None:
        if os.path.exists(self._undoing):  # else no timer would end the refusal
            self._refuse(0)

    def end(self) -> None:
        if os.path.exists(self._undoing):
            run_program(["sh", self._undoing])
            self._stop_timer()

    def _refuse(self, *admitted: int) -> None:
        """Clients then try the next host in their list. PgBouncer 1.18 cannot stop listening."""
        users = ", ".join(map(str, (*admitted, self._uid)))
        new, refuse = f"{self._to(self.address)} {_OPENING}", "reject with tcp reset"
        self._table(
            "inet",
            f"chain input {{ type filter hook input priority -10; iif != lo {new} {refuse}; }}",
            "chain output { type filter hook output priority -10;"
            f" meta skuid != {{ {users} }} {new} {refuse}; }}",
        )

    def _keep(self) -> None:
        """Sockets need a local route, and ARP would announce one (the kernel's ip-sysctl.rst).

        With these settings it announces only an address that an interface has, as IPv6 does.
        """
        if self._ip == "ip":
            self._set("arp_ignore", 3, enough=1)
            self._set("arp_announce", 2, enough=2)
        route = "local", str(self.virtual), "dev", "lo", "metric", "4096"
        self._undo_by("ip", "route", "delete", *route)
        output_or_exit("ip", "route", "replace", *route)

    def _pass_to(self, holder: str) -> None:
        """Also for clients on this host, to which the holder answers from an address of ours."""
        ip, device, to = self._ip, self._device(), self._to(str(self.virtual))
        if ip == "ip":
            self._set("accept_local", 1, enough=1)
        kind = f"{'ipv4_addr' if ip == 'ip' else 'ipv6_addr'} . inet_service . inet_service"
        connection = f"{ip} saddr . tcp sport . tcp dport"
        self._table(
            "netdev",
            f"set own {{ type {kind}; flags dynamic; size 1000000; }}",
            f'chain ingress {{ type filter hook ingress devices = {{ "{device}", lo }} priority 0',
            f"{to} {_OPENING} add @own {{ {connection} }} accept",
            f"{to} {connection} @own accept",
            f'{to} fwd {ip} to {holder} device "{device}"',
            "}",
        )

    def _table(self, family: str, *lines: str) -> None:
        table = f"table {family} {self.name.replace('-', '_')}"
        self._undo_by("nft", f"delete {table}")
        output_or_exit("nft", "\n".join((table, f"delete {table}", f"{table} {{", *lines, "}")))

    def _set(self, setting: str, value: int, *, enough: int) -> None:
        """Change a setting of its interface; the kernel takes the higher of that and `all`."""
        place, common = (f"{_SETTINGS}/{name}/{setting}" for name in (self._device(), "all"))
        before = int(read_text(place) or 0)
        if max(before, int(read_text(common) or 0)) < enough:
            self._undo_by("sh", "-c", f"echo {before} > {shlex.quote(place)}")
            with open(place, "w", encoding="ascii") as file:
                file.write(str(value))

    def _undo_by(self, *argv: str) -> None:
        """Note the command before the change is made. The last change is undone first."""
        later = read_text(self._undoing) or shlex.join(["rm", self._undoing])
        write_durably(self._undoing, f"{shlex.join(argv)}\n{later}", sync=False)

    def _stop_timer(self) -> None:
        run_program(["systemctl", "stop", f"{self.name}.timer"])

    def _to(self, address: str) -> str:
        return f"{self._ip} daddr {address} tcp dport {{ {', '.join(map(str, self.ports))} }}"

    def _is_port(self, endpoint: str) -> bool:
        address, _, port = endpoint.rpartition(":")
        anywhere = "0.0.0.0", "::"  # noqa: S104 - only read
        ours = address.strip("[]") in (self.address, self.virtual, *anywhere)
        return ours and int(port) in self.ports

    def _device(self) -> str:
        listed = json.loads(output_or_exit("ip", "-json", "address", "show", "to", self.address))
        return str(next(interface["ifname"] for interface in listed if interface))

    @property
    def _undoing(self) -> str:
        return f"/run/{self.name}"

    @property
    def _ip(self) -> str:
        return "ip6" if ":" in self.address else "ip"

    @property
    def _uid(self) -> int:
        return pwd.getpwnam(self.user).pw_uid


def main() -> None:
    verb, settings = sys.argv[1], json.loads(sys.argv[2])
    balancer = Balancer(**settings.pop("balancer"))
    try:
        print(json.dumps(getattr(balancer, verb)(**settings) or {}))
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")


if __name__ == "__main__":
    main()
