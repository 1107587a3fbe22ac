"""Break all of a stack's machines on this host at the same moment, for a drill; or repair that.

    break_host dead|unplugged|frozen|postgres-frozen|restore SETTINGS

SETTINGS is JSON: `prefixes` of the machines' units, their `units`, the `rules` for nft, and the
`virtual_ip` if there is one. A fault prints the host's time at which it took effect.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import time

from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import output_or_exit, send_signal
from pgstead.agent.common.wait import attempts
from pgstead.agent.guests.processes import in_unit

KILL_SECONDS = 10.0

# keepalived announces its address by a raw socket, which no rule of the family inet sees.
ONLY = {"unplugged": "keepalived", "postgres-frozen": "postgres"}
"""The faults that stop one program, and not all."""


def members(prefixes: list[str], program: str = "") -> list[int]:
    """The processes of those units, or only those of one `program`."""
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    ours = [pid for pid in pids if any(in_unit(pid, prefix) for prefix in prefixes)]
    return [pid for pid in ours if not program or read_text(f"/proc/{pid}/comm") == f"{program}\n"]


def send(pids: list[int], number: int) -> None:
    for pid in pids:
        send_signal(pid, number)


def stop(prefixes: list[str], program: str = "") -> None:
    """Stop the processes, and those that they started meanwhile."""
    stopped: list[int] = []
    while new := [one for one in members(prefixes, program) if one not in stopped]:
        send(new, signal.SIGSTOP)
        stopped += new


def give_up(address: str) -> None:
    """The kernel would go on answering ARP for it, which a lost host does not."""
    for line in output_or_exit("ip", "-oneline", "address", "show", "to", address).splitlines():
        _, interface, _, network, *_ = line.split()
        output_or_exit("ip", "address", "delete", network, "dev", interface)


def kill(prefixes: list[str], units: list[str]) -> None:
    send(members(prefixes), signal.SIGKILL)
    output_or_exit("systemctl", "stop", "--no-block", *units)  # or systemd starts them again
    for _ in attempts(KILL_SECONDS, 0.05):
        if not (left := members(prefixes)):
            return
        send(left, signal.SIGKILL)
    sys.exit(f"timed out waiting for the end of the processes {left}")


def main(how: str, given: str) -> None:
    settings = json.loads(given)
    prefixes, units = settings["prefixes"], settings["units"]
    if how == "restore":
        output_or_exit("nft", settings["rules"])
        send(members(prefixes), signal.SIGCONT)
        output_or_exit("systemctl", "start", *units)
        return
    silent = how in ("dead", "unplugged")
    if silent:
        output_or_exit("nft", settings["rules"])
    print(time.time())
    stop(prefixes, ONLY.get(how, ""))
    if silent and settings["virtual_ip"]:
        give_up(settings["virtual_ip"])
    if how == "dead":
        kill(prefixes, units)


if __name__ == "__main__":
    main(*sys.argv[1:])
