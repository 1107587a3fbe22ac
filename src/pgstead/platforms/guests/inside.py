"""A machine's files, folders and services, read with one request."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from pgstead import agent
from pgstead.engine.plan import CANNOT_RUN
from pgstead.engine.resource import Present, Recorded, Resource, Unknown, Value
from pgstead.errors import PgsteadError, PlatformError
from pgstead.machine import File, Machine
from pgstead.platforms.cloud_init.units import unit_name, unit_path
from pgstead.platforms.guests.trials import Trials, of_machine
from pgstead.platforms.software import (
    PRESENT,
    RUNNING,
    STOPPED,
    content_digest,
    is_version,
    octal,
    plain_digest,
    wanted_files,
)
from pgstead.reach.base import Reach

SECONDS = 60.0
DISK_SECONDS = 15.0

TRIAL_SHARE = 1 / 6
"""Of the time for an answer, so that a trial that hangs hides nothing else."""


@dataclass(frozen=True, slots=True)
class Seen:
    """A machine's answer."""

    paths: Mapping[str, Mapping[str, Any] | None]
    units: Mapping[str, str]
    packages: Mapping[str, str | None]
    rooms: Mapping[str, tuple[int, int] | None]
    unmounted: Sequence[str] = ()
    """Mount points above the paths whose disks are missing."""
    failures: Mapping[str, str | None] = field(default_factory=dict)
    """Why trials failed, by their attributes' keys; empty if one passed, None if it timed out."""

    def notes(self, target: Resource | Recorded) -> tuple[str, ...]:
        """Which software is there, but may not run.

        Its value is not `Unknown`: that would hide its version, and fail `up` on a busy machine.
        """
        wanted = target.attributes if isinstance(target, Resource) else {}
        late = (key for key, why in self.failures.items() if why is None and key in wanted)
        return tuple(
            f"{wanted[key].label}: whether it runs is unknown, since its check timed out"
            for key in late
        )

    def text(self, path: str) -> str | None:
        """A file's text; None where there is none."""
        found = self.paths.get(path)
        if found is None or found["text"] is None:
            return None
        return base64.b64decode(found["text"]).decode(errors="replace")

    def active(self, service: str) -> bool:
        """Whether a service runs, or is about to."""
        return self.units.get(unit_name(service)) in ("active", "activating", "reloading")


@dataclass(frozen=True, slots=True)
class Given:
    """A disk as it was attached: its mount point, and its size in bytes."""

    mount: str
    size: int


GIB = 1024**3
SPARE = GIB // 2
"""Disks grow by whole GiB; other partitions and the file system itself use less than this."""


def look(
    reach: Reach,
    keys: Iterable[str],
    mounts: Iterable[str] = (),
    seconds: float = SECONDS,
    trials: Trials = MappingProxyType({}),
) -> Seen:
    """Ask a machine about those keys, and run their trials.

    Raises `PlatformError` if it does not answer.
    """
    keys = set(keys)
    split = [key.partition(":") for key in keys]
    files = {name for kind, _, name in split if kind == "file"}
    files |= {unit_path(name) for kind, _, name in split if kind == "service"}
    paths = files | {name for kind, _, name in split if kind in ("mode", "directory", "setup")}
    units = {unit_name(name) for kind, _, name in split if kind in ("running", "service")}
    packages = {name for kind, _, name in split if kind == "package"}
    asked = {
        "files": sorted(files),
        "paths": sorted(paths),
        "units": sorted(units),
        "packages": sorted(packages),
        "mounts": sorted(mounts),
        "trials": {key: trial for key, trial in trials.items() if key in keys},
        "seconds": seconds * TRIAL_SHARE,
    }
    packed = base64.b64encode(json.dumps(asked).encode()).decode()
    done = reach.run(agent.command("guests/observe.py", packed), timeout=seconds)
    try:
        found = json.loads(done.stdout)
    except ValueError:
        raise PlatformError(
            f"the machine gave no valid answer: {done.stderr or done.stdout}"
        ) from None
    return Seen(**found)


def missing_disk(reach: Reach, machine: Machine, seconds: float = DISK_SECONDS) -> str:
    """Which disk of a virtual machine is not mounted, and what to do; empty if none."""
    data = [f"directory:{one.path}" for one in machine.software.directories if one.data]
    return _not_mounted(look(reach, data, seconds=seconds)) if data else ""


def _not_mounted(seen: Seen) -> str:
    return "; ".join(
        f"the data disk is not mounted: run `mount {one}` in the machine, then `pgstead up`"
        for one in seen.unmounted
    )


_REMOVED = ("file", "service")


def unwanted(target: Resource | Recorded, known: Recorded | None) -> list[str]:
    """Keys of what was recorded as created in a machine and is no longer wanted."""
    made = [key for key in (known.values if known else ()) if key.partition(":")[0] in _REMOVED]
    return [key for key in made if key not in target.values]


def observed(
    reach: Reach,
    target: Resource | Recorded,
    keys: Iterable[str],
    digest: Any,
    disks: Mapping[str, Given] = MappingProxyType({}),
    *,
    seconds: float = SECONDS,
) -> Present:
    """The values of those keys, as `platforms.software` names them; Unknown where unreachable.

    Also those of `disks`, by their keys, where the machine uses less than the disk has.
    """
    wanted, mounts = list(keys), {disk.mount for disk in disks.values()}
    try:
        seen = look(reach, wanted, mounts, seconds, of_machine(target))
    except PgsteadError as error:
        return Present(dict.fromkeys(wanted, Unknown(error.message)))
    if seen.unmounted:  # folders that seem to be gone must not be created on the mount point
        return Present(dict.fromkeys(wanted, Unknown(_not_mounted(seen))))
    found = seen_values(seen, target, wanted, digest)
    used = {key: _used(seen.rooms.get(one.mount), one.size) for key, one in disks.items()}
    found |= {key: value for key, value in used.items() if value is not None}
    return Present(found, seen.notes(target))


def seen_values(
    seen: Seen, target: Resource | Recorded, keys: Iterable[str], digest: Any
) -> dict[str, Value | Unknown]:
    """The values of those keys in a machine's answer, without those that have none."""
    files = wanted_files(target)
    found = {key: _value(seen, key, files, digest, target.values.get(key)) for key in keys}
    return {
        key: f"{CANNOT_RUN}{why}" if (why := seen.failures.get(key)) else value
        for key, value in found.items()
        if value is not None
    }


def _used(room: tuple[int, int] | None, given: int) -> int | None:
    """The GiB that a machine uses of a disk; None if that is all, or not known.

    It may not have noticed yet that the disk grew, or its file system did not follow.
    """
    if room is None or min(room) + SPARE >= given:
        return None
    return min(room) // GIB


def _value(seen: Seen, key: str, files: Mapping[str, File], digest: Any, should: Value) -> Value:
    kind, _, name = key.partition(":")
    if kind == "package":
        return _package(seen.packages.get(name), should)
    if kind == "file":
        text, file = seen.text(name), files.get(name)
        secret = digest if file and file.secret else None
        return None if text is None else content_digest(text, secret, file)
    if kind == "service":
        text = seen.text(unit_path(name))
        return None if text is None else plain_digest(text)
    if kind == "running":
        return RUNNING if seen.active(name) else STOPPED
    return _place(seen.paths.get(name), kind)


def _place(there: Mapping[str, Any] | None, kind: str) -> Value:
    if there is None:
        return None
    if kind == "mode":
        return octal(there["mode"])
    return PRESENT if there["folder"] or kind == "setup" else None


def _package(there: str | None, wanted: Value) -> Value:
    """The wanted version if the installed one matches it, otherwise the installed one."""
    if there is None or wanted == PRESENT:
        return None if there is None else PRESENT
    return wanted if is_version(there, str(wanted)) else there or PRESENT
