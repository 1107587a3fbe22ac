"""The service with which a standalone etcd's members send the alerts about their snapshots."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from pgstead.machine import Machine, OnChange, Package, Service, Software, path
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember
from pgstead.modules.agent.alerts import recipient_of, recipient_settings, watched_by
from pgstead.modules.base import Context
from pgstead.modules.etcd_server import backup
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import FOLDER, folders, python
from pgstead.modules.parts.software import secret_file
from pgstead.spec import Stack
from pgstead.spec.backup import seconds

SERVICE = "snapshot-alerts"
_PROGRAM = f"{FOLDER}/{SERVICE}/main.py"
_SETTINGS = f"{backup.CONFIGURATION}/alerts.json"


def snapshot_alerts_software(stack: Stack, machine: Machine, context: Context) -> Software:
    """On one computer, the machine `alerts` sends them. They are not worth a replaced machine."""
    member = machine.membership
    if context.facts.shares_kernel or context.unreachable or not recipient_of(stack).listens:
        return Software()
    if not (isinstance(member, EtcdMember) and stack.backup and _runs(machine, backup.SERVICE)):
        return Software()
    settings = {
        "stack": stack.name,
        "recipient": recipient_settings(stack) | {"heartbeat": None},
        "machine": machine.name,
        "cluster": member.cluster,
        "folder": path(backup.HOME),
        "repositories": {
            name if stack.backup.second else "": {
                "script": path(backup.named_for(name, backup.SCRIPT)),
                "interval": seconds(repository.incremental),
            }
            for name, repository in stack.backup.of_each_repository().items()
        },
    }
    source = "alerts/snapshot_alerts.py"
    return Software(
        packages=(Package("python3"),),
        directories=folders(),
        files=(
            *installed_program(context, _PROGRAM, source, service=SERVICE, alone=True),
            secret_file(_SETTINGS, json.dumps(settings, indent=1) + "\n", "etcd", SERVICE),
        ),
        services=(
            Service(
                SERVICE,
                (python(context.facts), "-IS", path(_PROGRAM), path(_SETTINGS)),
                user="etcd",
                reload_signal="",
                stop_seconds=20,
                on_change=OnChange.RELOAD,
            ),
        ),
    )


def unwatched_warnings(stack: Stack, machines: Sequence[Machine], file: Path) -> Iterator[str]:
    """A sentence about the machines that no agent looks at, if the stack has alerts."""
    if stack.alerts is None or stack.platform.kind == "local":
        return
    servers = (one for one in machines if isinstance(one.membership, PatroniMember))
    watched = {each.name for one in servers for each in watched_by(one, machines)}
    others = (one for one in machines if isinstance(one.membership, EtcdMember | LoadBalancer))
    if unwatched := [one for one in others if one.name not in watched]:
        but = ", except for snapshots" if any(map(sends_snapshot_alerts, unwatched)) else ""
        yield (
            f"no agent watches {', '.join(one.name for one in unwatched)}: alerts about that are"
            f" sent only while `pgstead sentinel {file}` runs{but}"
        )


def sends_snapshot_alerts(machine: Machine) -> bool:
    return _runs(machine, SERVICE)


def _runs(machine: Machine, service: str) -> bool:
    return any(one.name == service for one in machine.software.services)
