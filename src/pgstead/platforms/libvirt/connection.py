"""Connections to the hosts: opened when first needed, with a deadline, one for all threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import libvirt

from pgstead import debug_log
from pgstead.agent.common.urls import parse_url
from pgstead.agent.common.wait import ask_all
from pgstead.errors import PlatformError, Unreachable
from pgstead.platforms.libvirt.domain_xml import parsed
from pgstead.platforms.libvirt.errors import RUNS, explained, quiet, translated
from pgstead.spec.libvirt import driver

OPEN_SECONDS = 40.0
"""A daemon that was just started first examines every emulator, which takes 8 s and more."""


class HostDown(Unreachable):
    """A host that cannot be connected to; work on the others goes on."""


@dataclass
class Host:
    """A libvirt host, and what is used on it."""

    name: str
    uri: str
    pool: str
    network: str | None
    macvtap: str | None
    image: str | None
    _opened: Any = field(default=None, repr=False)
    _failed: HostDown | None = field(default=None, repr=False)
    _guard: threading.Lock = field(default_factory=threading.Lock, repr=False)
    making: threading.RLock = field(default_factory=threading.RLock, repr=False)
    """Held while something that machines share is looked up and created."""

    @property
    def connection(self) -> Any:
        """The open connection, a `libvirt.virConnect`.

        Raises `HostDown`; a host that was down is not asked again by the same command.
        """
        with self._guard:
            if self._failed is not None:
                raise self._failed
            if self._opened is None or not _alive(self._opened):
                try:
                    with debug_log.call(f"libvirt on {self.name}: connect"):
                        self._opened = opened(self)
                except HostDown as error:
                    self._failed = error
                    raise
            return self._opened

    @property
    def driver(self) -> str:
        """Which of libvirt's drivers makes its machines: `qemu`, `lxc`."""
        return driver(self.uri)

    @property
    def is_local(self) -> bool:
        """Whether the host is this machine."""
        return is_local(self.uri)

    def close(self) -> None:
        """Close the connection if there is one."""
        with self._guard:
            if self._opened is not None:
                self._opened.close()
            self._opened = None


_NO_KVM = (
    libvirt.VIR_ERR_INVALID_ARG,
    libvirt.VIR_ERR_CONFIG_UNSUPPORTED,
    libvirt.VIR_ERR_NO_SUPPORT,
)


def why_no_kvm(host: Host) -> str | None:
    """Why machines cannot run with KVM there, in libvirt's words; None if they can."""
    with explained("look for KVM", host.name):
        try:
            host.connection.getDomainCapabilities(None, None, None, "kvm", 0)
        except libvirt.libvirtError as error:
            if error.get_error_code() in _NO_KVM:
                return str(error.get_error_message())
            raise
    return None


def require_x86(host: Host) -> None:
    """Raise `PlatformError` if the host would make ARM machines, which need UEFI and lack an APIC.

    A domain gets the host's own architecture if there is an emulator for it.
    """
    with explained("look for its architecture", host.name):
        capabilities = parsed(host.connection.getCapabilities())
    own = capabilities.findtext("host/cpu/arch") or ""
    offered = {one.get("name") for one in capabilities.iterfind("guest/arch")}
    if own.startswith(("aarch64", "arm")) and own in offered:
        raise PlatformError(
            f"{host.name} is an ARM hypervisor ({own}), and pgstead defines only x86-64 machines",
            hint="create the virtual machines yourself, and use them with platform.kind: hosts",
        )


def is_local(uri: str) -> bool:
    """Whether a URI names no other machine."""
    return not parse_url(uri).server


class Hosts:
    """The hosts by name, in the stack file's order."""

    def __init__(self, hosts: Mapping[str, Host]) -> None:
        quiet()
        self._hosts = dict(hosts)

    def __iter__(self) -> Iterator[Host]:
        return iter(self._hosts.values())

    def __contains__(self, name: object) -> bool:
        return name in self._hosts

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(self._hosts)

    def get(self, name: str) -> Host:
        """The host of that name. Raises `PlatformError` for one that is not in the stack file."""
        if name not in self._hosts:
            raise PlatformError(
                f"the host {name!r} still has machines, but is no longer in the stack file",
                hint="put it back and remove its machines first, or delete them by hand",
            ).about("platform.hosts")
        return self._hosts[name]


def _alive(connection: Any) -> bool:
    try:
        return bool(connection.isAlive())
    except libvirt.libvirtError:
        return False


def opened(host: Host) -> Any:
    """A new connection to a host. Raises `HostDown`.

    In a thread of its own: an ssh to a dead host would take minutes to give up.
    """
    (answer,) = ask_all(libvirt.open, [host.uri], OPEN_SECONDS)
    if not isinstance(answer, Exception):
        return answer
    if isinstance(answer, libvirt.libvirtError):
        told = translated(answer, f"cannot connect to {host.uri}", host.name)
        raise HostDown(told.message, hint=told.hint or RUNS)
    if not isinstance(answer, TimeoutError):
        raise answer
    raise HostDown(
        f"cannot connect to {host.uri} on {host.name}: no answer within {OPEN_SECONDS:g} s",
        hint="see that the host is up and that `virsh -c URI uri` answers",
    )
