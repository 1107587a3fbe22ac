"""The sentinel as a service on the local platform.

It is one of the stack's machines, so that it is planned, started, stopped and removed like any
other. All it needs to know is in its own configuration file: its user may not be allowed to read
the stack file or the state.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pgstead.clusters.groups import group
from pgstead.errors import StateError
from pgstead.machine import Directory, File, Machine, OnChange, Service, Software, path
from pgstead.membership import Watcher
from pgstead.sentinel.events import Log
from pgstead.sentinel.lock import FileHold
from pgstead.sentinel.target import Target, targets

if TYPE_CHECKING:
    from pgstead.platforms.local import LocalPlatform

NAME = "sentinel"
CONFIG = "/etc/pgstead/sentinel.json"
STATE = "/var/lib/pgstead"
EVENTS = f"{STATE}/events.jsonl"
HOLD = f"{STATE}/hold"
FORMAT = 1


@dataclass(frozen=True, slots=True)
class StackLocation:
    """Where the stack's machines are: the folder of all stacks, and the stack's name and id.

    `program` changes with every installation of pgstead, so that the new one takes over.
    """

    folder: str
    stack: str
    stack_id: str
    program: int = 0

    @classmethod
    def of(cls, platform: LocalPlatform, stack: str, stack_id: str) -> StackLocation:
        """Where that platform has a stack."""
        program = int(Path(__file__).stat().st_mtime)
        return cls(str(platform.places.root.parent), stack, stack_id, program)

    def platform(self) -> LocalPlatform:
        """The stack's platform, for a service that runs as the servers' user."""
        from pgstead.platforms.local import LocalPlatform  # noqa: PLC0415 - for services alone

        return LocalPlatform(_Settings(Path(self.folder)), self.stack, self.stack_id)


def machines(
    platform: LocalPlatform, members: Sequence[Machine], stack: str, stack_id: str
) -> tuple[Machine, ...]:
    """The machines that run a stack's sentinels, one for each cluster of its `members`."""
    clusters = targets(group(members))
    if not clusters:
        return ()
    location = StackLocation.of(platform, stack, stack_id)
    names = [NAME] if len(clusters) == 1 else [f"{NAME}-{target.scope}" for target in clusters]
    python = str(platform.python)
    return tuple(
        machine(target, location, name, python)
        for target, name in zip(clusters, names, strict=True)
    )


def machine(
    target: Target, location: StackLocation, name: str, python: str = sys.executable
) -> Machine:
    """The machine that runs the sentinel of one cluster; it has no address."""
    content = {
        "format": FORMAT,
        "target": target.to_json(),
        "stage": asdict(location),  # keys stay: a newer pgstead may read an older file
        "events": path(EVENTS),
        "hold": path(HOLD),
    }
    return Machine(
        name=name,
        module=name,
        address="",
        software=Software(
            directories=(Directory(STATE),),
            files=(settings_file(CONFIG, content, NAME),),
            services=(
                Service(
                    name=NAME,
                    command=(python, "-m", "pgstead.sentinel", path(CONFIG)),
                    stop_seconds=30,
                ),
            ),
        ),
        membership=Watcher(target.scope),
    )


def settings_file(place: str, content: Mapping[str, Any], service: str) -> File:
    """Everything that a service needs to know, as JSON; it restarts when that changes."""
    text = json.dumps(content, indent=1) + "\n"
    return File(place, text, mode=0o600, secret=True, on_change=OnChange.RESTART, service=service)


@dataclass(frozen=True, slots=True)
class _Settings:
    """The settings that `LocalPlatform` needs here, where it runs as the servers' user."""

    folder: Path
    user: None = None
    network: None = None
    binaries: None = None
    start_at_boot: bool = False


def run(config: Path) -> None:
    """Watch the cluster of that file until told to stop. Raises `StateError` for a wrong file."""
    from pgstead.sentinel.loop import watch  # noqa: PLC0415 - for the service alone

    settings = _read(config)
    platform = StackLocation(**settings["stage"]).platform()
    hold, log = FileHold(Path(settings["hold"])), Log(Path(settings["events"]), echo=True)
    watch(Target.from_json(settings["target"]), platform, hold, log)


def _read(config: Path) -> dict[str, Any]:
    try:
        settings: dict[str, Any] = json.loads(config.read_text(encoding="utf-8"))
        known = settings["format"] == FORMAT
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise StateError(f"cannot read {config}: {error}", hint="run `pgstead up`") from None
    if not known:
        raise StateError(
            f"{config} has format {settings['format']}, not {FORMAT}", hint="run `pgstead up`"
        )
    return settings
