"""The machine that sends a stack's alerts on the local platform.

It looks at the others as `pgstead status` does, but as the servers' user, who may not be allowed to
read the stack file or the state. So all that it needs is in its own configuration file.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, get_args

from pydantic import TypeAdapter

from pgstead.agent.alerts.delivery import Recipient
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.errors import SpecError, StateError
from pgstead.machine import Directory, Machine, Service, Software, path
from pgstead.membership import (
    AlertSender,
    EtcdMember,
    Membership,
    PatroniMember,
    PostgresAccess,
    StandaloneServer,
    Watcher,
)
from pgstead.modules.agent.alerts import recipient_settings
from pgstead.modules.backups.pgbackrest import SERVICE as BACKUPS
from pgstead.redaction import remember
from pgstead.sentinel.service import StackLocation, settings_file
from pgstead.spec import Stack
from pgstead.spec.backup import Backup, Repository

NAME = "alerts"
PROGRAM = "pgstead.operations.alerting"
CONFIG = "/etc/pgstead/alerts.json"
STATE = "/var/lib/pgstead"
NOTES = f"{STATE}/notes.json"


@dataclass(frozen=True, slots=True)
class Watched:
    """What is known of a stack to look at it: implements `clusters.servers.StackSummary`, too."""

    name: str
    file: Path
    backup: Backup | None
    machines: tuple[Machine, ...]


def watched(stack: Stack, file: Path, machines: Sequence[Machine]) -> Watched:
    """What looking at a stack takes, without the passwords and settings that it does not.

    So most changes of a stack leave the watcher alone.
    """
    backup = stack.backup
    if backup is not None:
        nowhere = {"repository": Repository(folder=Path("/"))}
        second = backup.second and backup.second.model_copy(update=nowhere)
        backup = backup.model_copy(update={"repository": None, "second": second})
    return Watched(stack.name, file.absolute(), backup, tuple(_reduced(machines)))


def _reduced(machines: Sequence[Machine]) -> Iterator[Machine]:
    for one in machines:
        if isinstance(one.membership, Watcher | AlertSender):
            continue
        names = [each.name for each in one.software.services]
        names += [BACKUPS] if has_backups(one) else []
        software = Software(
            directories=tuple(each for each in one.software.directories if each.data),
            services=tuple(Service(name, ()) for name in dict.fromkeys(names)),
        )
        yield Machine(one.name, one.module, one.address, software, _member(one.membership))


def _member(member: Membership) -> Membership:
    if isinstance(member, EtcdMember):
        return replace(member, access=None)
    if isinstance(member, PatroniMember):
        synchronous = {"synchronous_mode": member.settings.get("synchronous_mode")}
        access = PostgresAccess(member.access.roles[:1])
        other = member.other_site and replace(member.other_site, values={})  # without passwords
        return replace(member, settings=synchronous, access=access, client=(), other_site=other)
    if isinstance(member, StandaloneServer):
        access = PostgresAccess((member.access.superuser,))
        return replace(member, access=access, parameters={})
    return member


def machine(stack: Stack, about: Watched, location: StackLocation, python: str) -> Machine:
    """The machine that sends alerts; it has no address."""
    assert stack.alerts is not None  # noqa: S101 - the caller looked
    if any(one.name == NAME for one in about.machines):
        words = f"a machine cannot be called {NAME} in a stack with `alerts`"
        raise SpecError(words, hint="the service that sends alerts has this name").about(
            "name", value=NAME
        )
    content = {
        "location": asdict(location),
        "recipient": recipient_settings(stack),
        "notes": path(NOTES),
        **_to_json(about),
    }
    command = (python, "-m", PROGRAM, path(CONFIG))
    return Machine(
        name=NAME,
        module=NAME,
        address="",
        software=Software(
            directories=(Directory(STATE),),
            files=(settings_file(CONFIG, content, NAME),),
            services=(Service(NAME, command, stop_seconds=45),),
        ),
        membership=AlertSender(),
    )


@dataclass(frozen=True, slots=True)
class Config:
    """What the service reads."""

    location: StackLocation
    recipient: Recipient
    notes: Path
    watched: Watched


def read(config: Path) -> Config:
    """The configuration that `machine` wrote. Raises `StateError` for anything else."""
    try:
        said = json.loads(config.read_text(encoding="utf-8"))
        known = _from_json(said)
        location, recipient = StackLocation(**said["location"]), Recipient(**said["recipient"])
        notes = Path(said["notes"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise StateError(f"cannot read {config}: {error}", hint="run `pgstead up`") from None
    members = [one.membership for one in known.machines]
    servers = [one for one in members if isinstance(one, PatroniMember | StandaloneServer)]
    passwords = [role.password for one in servers for role in one.access.roles]
    urls = (recipient.webhook or "", recipient.heartbeat or "", *recipient.alertmanagers)
    remember((*passwords, *urls))
    return Config(location, recipient, notes, known)


def _fields(member: Membership) -> dict[str, object]:
    """Without those for private networks, which one computer does not have."""
    return {key: one for key, one in asdict(member).items() if not key.startswith("private_")}


_KINDS = {one.__name__: one for one in get_args(Membership)}


def _to_json(about: Watched) -> dict[str, Any]:
    return {
        "name": about.name,
        "file": str(about.file),
        "backup": about.backup and about.backup.model_dump(mode="json"),
        "machines": [
            {
                "name": one.name,
                "kind": type(one.membership).__name__,
                "member": _fields(one.membership),
                "data": [each.path for each in one.software.directories],
                "services": [each.name for each in one.software.services],
            }
            for one in about.machines
        ],
    }


def _from_json(said: Mapping[str, Any]) -> Watched:
    backup = Backup.model_validate(said["backup"]) if said["backup"] else None
    machines = tuple(_machine(one) for one in said["machines"])
    return Watched(said["name"], Path(said["file"]), backup, machines)


def _machine(said: Mapping[str, Any]) -> Machine:
    software = Software(
        directories=tuple(Directory(one, data=True) for one in said["data"]),
        services=tuple(Service(one, ()) for one in said["services"]),
    )
    member = TypeAdapter(_KINDS[said["kind"]]).validate_python(said["member"])
    return Machine(said["name"], said["name"], member.address, software, member)
