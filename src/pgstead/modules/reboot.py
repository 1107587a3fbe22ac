"""What makes a plain reboot planned work: servers hand over their leadership as their units stop.

These are drop-ins, which systemd applies to running services, so that nothing has to restart.
"""

from __future__ import annotations

from collections.abc import Sequence

from pgstead.agent.handover.reboot import CHECKPOINT, HAND_OVER
from pgstead.machine import File, Machine, OnChange, Software, path, unit_of, unit_prefix
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer
from pgstead.modules.agent.software import SETTINGS
from pgstead.modules.base import Context
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import FOLDER, folders, python
from pgstead.modules.patroni_server.machine import HOOK_SETTINGS

_REBOOT, _ETCD_STOP = f"{FOLDER}/reboot.py", f"{FOLDER}/etcd_stop.py"

_SHUTS_DOWN = '[ "$$(systemctl is-system-running)" = stopping ]'
_IS_ENABLED = "systemctl --quiet is-enabled %n"
"""pgstead disables a unit before it stops it for good."""


def reboot_software(
    stack: str, machine: Machine, machines: Sequence[Machine], context: Context
) -> Software:
    """A machine that pgstead cannot reach has no handover, and would be replaced for these."""
    if context.facts.shares_kernel or context.unreachable:
        return Software()
    member, run = machine.membership, (python(context.facts), "-IBS")
    if isinstance(member, EtcdMember):
        program = installed_program(context, _ETCD_STOP, "etcd/stop.py", alone=True)
        stop = _stop(_IS_ENABLED, *run, path(_ETCD_STOP), stack, machine.name, "${MAINPID}")
        return _software(program, "etcd", f"[Service]\n{stop}")
    program = installed_program(context, _REBOOT, "handover/reboot.py")
    if isinstance(member, PatroniMember):
        words = (*run, path(_REBOOT), path(HOOK_SETTINGS))
        stops = "".join(_stop(_SHUTS_DOWN, *words, verb) for verb in (CHECKPOINT, HAND_OVER))
        needed = " ".join(_units_beside(stack, machine, machines))
        order = f"[Unit]\nAfter={needed}\n" if needed else ""
        return _software(program, "patroni", f"{order}[Service]\n{stops}")
    has_agent = any(file.path == SETTINGS for file in machine.software.files)
    if isinstance(member, StandaloneServer) and has_agent:
        stop = _stop(_SHUTS_DOWN, *run, path(_REBOOT), path(SETTINGS), CHECKPOINT)
        return _software(program, "postgres", f"[Service]\n{stop}")
    return Software()


def _stop(condition: str, *words: str) -> str:
    """A line of a unit. systemd also runs it for a service that has died, without `MAINPID`.

    It starts as root (`+`), since D-Bus may be gone in a shutdown, and only root needs none.
    """
    script = f'if [ "$$MAINPID" ] && {condition}; then exec "$$@"; fi'
    quoted = " ".join(f'"{word}"' for word in words)
    return f"ExecStop=-+/bin/sh -c '{script}' sh {quoted}\n"


def _units_beside(stack: str, machine: Machine, machines: Sequence[Machine]) -> list[str]:
    """Those on its host that a handover needs. systemd stops them in the reverse order."""
    return [
        unit_of(unit_prefix(stack, other.name) + service.name)
        for other in machines
        if other.address == machine.address
        and isinstance(other.membership, EtcdMember | LoadBalancer)
        for service in other.software.services
        if service.name in ("etcd", "haproxy", "pgbouncer", "keepalived")
    ]


def _software(program: Sequence[File], service: str, text: str) -> Software:
    place = f"/etc/systemd/system/{unit_of(service)}.d/pgstead-stop.conf"
    drop_in = File(place, text, mode=0o644, on_change=OnChange.RELOAD)
    return Software(directories=folders(), files=(*program, drop_in))
