"""Check what the libvirt platform needs, here and on its hosts."""

from __future__ import annotations

import pwd
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from pgstead import programs
from pgstead.agent.common.units import format_size
from pgstead.errors import PgsteadError, SpecError
from pgstead.platforms.finding import Finding, program_finding
from pgstead.platforms.libvirt import networks, volumes
from pgstead.platforms.libvirt.connection import Host, Hosts, require_x86, why_no_kvm
from pgstead.platforms.libvirt.domain_xml import parsed
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.images import check_file
from pgstead.platforms.libvirt.platform import hosts_of
from pgstead.spec.libvirt import LibvirtPlatform as Settings

LEAST_FREE = 10 * 1024**3
"""Free bytes in a pool below which `doctor` reports a problem."""

EMULATOR = "libvirt-qemu"
"""The user that Debian's and Ubuntu's libvirt runs emulators as."""

_START = "systemctl enable --now libvirtd; as another user than root, join the group libvirt"
_KVM_HINT = (
    "switch virtualization on in the firmware, or pass it on to this virtual machine; until then"
    " platform.virt_type: qemu emulates, which is many times slower"
)


def doctor(settings: Settings) -> list[Finding]:
    """Everything that machines on those hosts need, including what is fine."""
    found: list[Finding] = []
    if settings.reach == "ssh":
        found += [program_finding(*each) for each in programs.SSH.items()]
    hosts = Hosts(hosts_of(settings))
    if any(host.is_local and driver_of(host).own_kernel for host in hosts):
        found += [program_finding(*each) for each in programs.OF_A_HOST.items()]
    for host in hosts:
        found += _host(host, settings)
    return [*found, *_across_hosts(hosts, settings)]


def _across_hosts(hosts: Hosts, settings: Settings) -> Iterator[Finding]:
    """A finding if machines on different hosts could not reach each other."""
    if len({host.uri for host in hosts}) == 1:
        return
    used = [(host, host.network or "default") for host in hosts if host.macvtap is None]
    try:
        networks.check_across_hosts(used, settings.networks)
    except SpecError as error:
        yield Finding("network between the hosts", False, error.message, hint=error.hint)
    except PgsteadError:
        return  # A network is missing, which the findings of its host say.


def _host(host: Host, settings: Settings) -> Iterator[Finding]:
    """The findings of one host; if it is down, nothing more is checked."""
    try:
        version = _version(host.connection.getLibVersion())
    except PgsteadError as error:
        hint = _START if host.is_local else error.hint
        yield Finding(f"libvirt of {host.name}", False, error.message, hint=hint)
        return
    yield Finding(f"libvirt of {host.name}", True, "answers", version, host.uri)
    if driver_of(host).own_kernel:
        try:
            require_x86(host)
        except PgsteadError as error:
            yield Finding(f"architecture of {host.name}", False, error.message, hint=error.hint)
    # Without a stack file no pool is needed yet: the file that `init` writes creates its own.
    if settings.model_fields_set or volumes.has_pool(host, host.pool):
        yield from _pool(host, settings)
    if host.macvtap is None and (host.network or "default") not in settings.networks:
        yield _network(host, host.network or "default")
    if host.image is not None and not Path(host.image).is_file():
        image = host.image
        yield _tried(f"image of {host.name}", lambda: volumes.existing(host, host.pool, image).path)
    elif host.image is not None and driver_of(host).own_kernel:
        try:
            check_file(host, Path(host.image), None)
        except SpecError as error:
            yield Finding(f"image of {host.name}", False, error.message, hint=error.hint)
    if driver_of(host).own_kernel and settings.virt_type != "qemu":
        yield _kvm(host)


def _version(number: int) -> str:
    return f"{number // 1_000_000}.{number // 1000 % 1000}.{number % 1000}"


def _tried(name: str, look: Callable[[], str]) -> Finding:
    try:
        return Finding(name, True, "found", path=look())
    except PgsteadError as error:
        return Finding(name, False, error.message, hint=error.hint)


def _network(host: Host, name: str) -> Finding:
    title = f"network {name} of {host.name}"
    try:
        network = networks.find(host, name)
        with explained(f"network {name}", host.name):
            bridge = parsed(network.XMLDesc()).find("bridge")
            state = "found" if network.isActive() else "is started by `pgstead up`"
        reason = "" if host.is_local else networks.why_closed(host, name, {})
    except PgsteadError as error:
        return Finding(title, False, error.message, hint=error.hint)
    if reason:
        problem = f"{reason}, so this computer needs a tunnel to reach the machines"
        hint = f"run pgstead on {host.name}, or {networks.SHARED_NETWORK}"
        return Finding(title, True, problem, hint=hint, advice=True)
    return Finding(title, True, state, path="" if bridge is None else bridge.get("name", ""))


def _pool(host: Host, settings: Settings) -> Iterator[Finding]:
    """The storage pool: whether it exists, has room, and is open to the emulator's user."""
    name = f"pool {host.pool} of {host.name}"
    if host.pool in settings.pools:
        folder = settings.pools[host.pool].path
        yield Finding(name, True, "is made by `pgstead up`", path=folder)
    else:
        try:
            there = volumes.pool(host, host.pool)
        except PgsteadError as error:
            yield Finding(name, False, error.message, hint=error.hint)
            return
        folder = parsed(there.XMLDesc()).findtext("target/path") or ""
        yield _room(name, there, folder)
    if host.is_local and folder.startswith("/") and driver_of(host).own_kernel:
        yield _way(f"way to the {name}", Path(folder))


def _room(name: str, there: Any, folder: str) -> Finding:
    free = int(there.info()[3])
    words = f"{format_size(free)} free"
    hint = None if free >= LEAST_FREE else "free some space, or name another pool in platform.pool"
    return Finding(name, free >= LEAST_FREE, words, path=folder, hint=hint)


def _way(name: str, folder: Path) -> Finding:
    """Whether the emulator's user may enter every folder down to the pool."""
    closed = barrier(folder, EMULATOR)
    if closed is None:
        return Finding(name, True, "the emulator's user may enter it", path=str(folder))
    return Finding(
        name,
        False,
        f"user {EMULATOR}, whom emulators run as, may not enter {closed}",
        path=str(folder),
        hint=f"chmod o+x {closed}, or have the pool in another folder",
    )


def barrier(folder: Path, user: str) -> Path | None:
    """The first folder on the way that this user may not enter, including the last one.

    An unknown user counts as any other one. Folders that do not exist yet are no obstacle.
    """
    try:
        account = pwd.getpwnam(user)
        uid, gid = account.pw_uid, account.pw_gid
    except KeyError:
        uid, gid = -1, -1
    for each in (*reversed(folder.parents), folder):
        try:
            status = each.stat()
        except OSError:
            return None
        bit = 0o100 if status.st_uid == uid else 0o010 if status.st_gid == gid else 0o001
        if not status.st_mode & bit:
            return each
    return None


def _kvm(host: Host) -> Finding:
    name = f"KVM of {host.name}"
    try:
        missing = why_no_kvm(host)
    except PgsteadError as error:
        return Finding(name, False, error.message, hint=error.hint)
    if missing is None:
        return Finding(name, True, "libvirt offers it")
    return Finding(name, False, missing, hint=_KVM_HINT)
