"""Creates the platform that a stack file names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pgstead import programs
from pgstead.agent.common.urls import parse_url
from pgstead.computer import require_linux
from pgstead.errors import MissingSoftware
from pgstead.spec.hosts import HostsPlatform as HostsSettings
from pgstead.spec.loader import placed

if TYPE_CHECKING:
    from pgstead import spec
    from pgstead.engine.resource import Provider, Recorded
    from pgstead.engine.state.store import State
    from pgstead.platforms.base import Platform


def make(
    stack: spec.Stack,
    stack_id: str,
    file: Path,
    *,
    recorded: Callable[[], Mapping[str, Recorded]] = dict,
    secret: Callable[[str], str] = str,
) -> Platform:
    """Create the platform that the stack file names; only that one is imported.

    `recorded` gives the recorded resources, `secret` a stored password.
    """
    require_computer(stack)
    if stack.platform.kind == "memory":
        from pgstead.platforms.memory import MemoryPlatform, World  # noqa: PLC0415 - start-up time

        return MemoryPlatform(World(file.absolute().parent / ".pgstead" / f"{stack.name}.memory"))
    if stack.platform.kind == "local":
        from pgstead.platforms.local import LocalPlatform  # noqa: PLC0415 - start-up time

        return LocalPlatform(stack.platform, stack.name, stack_id)
    if stack.platform.kind == "hosts":
        from pgstead.platforms.hosts import HostsPlatform  # noqa: PLC0415 - start-up time
        from pgstead.platforms.hosts.placement import kind  # noqa: PLC0415

        kinds = {
            str(one.variables.get("name", one.key)): kind(one.source)
            for one in stack.modules.values()
        }
        return HostsPlatform(stack.platform, stack.name, stack_id, kinds=kinds, recorded=recorded)
    of_guests = _libvirt() if stack.platform.kind == "libvirt" else _openstack()
    return of_guests(
        stack.platform,
        stack.name,
        stack_id,
        secret=secret,
        folder=folder_of(stack, file),
        recorded=recorded,
    )


def require_computer(stack: spec.Stack) -> None:
    """Raise `PlatformError` if the stack's machines would run on this computer, and cannot."""
    settings = stack.platform
    if settings.kind == "local":
        hint = "use the platform hosts, libvirt or openstack, or run pgstead in a Linux machine"
        require_linux("the platform local", hint=hint, key="platform.kind")
    if settings.kind == "libvirt":
        uris = {f"platform.hosts.{name}.uri": one.uri for name, one in settings.hosts.items()}
        for key, uri in (uris or {"platform.uri": settings.uri}).items():
            if not parse_url(uri).server:
                hint = "name a Linux host, e.g. uri: qemu+ssh://root@kvm.example.org/system"
                require_linux(f"libvirt on this computer ({uri})", hint=hint, key=key)


def _libvirt() -> Callable[..., Platform]:
    with _installed("libvirt"):
        from pgstead.platforms.libvirt import LibvirtPlatform  # noqa: PLC0415 - may be missing
    return LibvirtPlatform


def _openstack() -> Callable[..., Platform]:
    with _installed("openstack"):
        from pgstead.platforms.openstack import OpenStackPlatform  # noqa: PLC0415 - may be missing
    return OpenStackPlatform


@contextmanager
def _installed(kind: str) -> Iterator[None]:
    """Turn a failed import into `MissingSoftware`."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise MissingSoftware(
            f"the platform {kind} needs the Python package {error.name}, which is not installed",
            hint=programs.install_hint(kind),
        ) from None


def spare(stack: spec.Stack) -> frozenset[str]:
    """Passwords that no machine needs, so that others may take their place.

    They are the one for states in the backups' repository, and SSH keys if machines are not managed
    by ssh.
    """
    from pgstead.platforms.guests.keys import MATERIAL  # noqa: PLC0415 - start-up time

    settings = stack.platform
    closed = (
        settings.kind == "hosts"
        or (settings.kind == "libvirt" and settings.reach != "ssh")
        or (settings.kind == "openstack" and settings.delivery != "reach")
    )
    return frozenset(("password/recovery", *((f"password/{MATERIAL}",) if closed else ())))


def folder_of(stack: spec.Stack, file: Path) -> Path:
    """The folder for a stack's own files, next to its state."""
    return file.absolute().parent.resolve() / ".pgstead" / stack.name


def fake(platform: Platform) -> Mapping[str, Provider] | None:
    """The providers of the memory platform, which also stands in for all servers; else None."""
    if platform.kind != "memory":
        return None
    from pgstead.platforms.memory import MemoryPlatform  # noqa: PLC0415 - seldom

    assert isinstance(platform, MemoryPlatform)  # noqa: S101 - `make` made it
    return dict.fromkeys(
        ("machine", "etcd", "patroni", "postgres", "extensions", "pooler"), platform.provider
    )


def with_members_placed(stack: spec.Stack, state: State) -> spec.Stack:
    """The stack whose members have the names that they got on their hosts."""
    settings = stack.platform
    if not isinstance(settings, HostsSettings):
        return stack
    records = state.recorded().values()
    places = [one.place for one in records if {"machine", "host"} <= one.place.keys()]
    renamed = {one.address: name for name, one in settings.hosts.items()}

    def host(place: Mapping[str, Any]) -> str:
        name = str(place["host"])
        written = str(place.get("name") or place.get("address"))
        return name if name in settings.hosts else renamed.get(written, name)

    hosts = {str(one["machine"]): host(one) for one in places}
    return placed(stack, hosts) if hosts else stack
