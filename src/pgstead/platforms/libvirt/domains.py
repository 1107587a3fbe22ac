"""Look up, start and stop domains; only the stack's own."""

from __future__ import annotations

import threading
from typing import Any
from xml.etree.ElementTree import Element

import libvirt

from pgstead.errors import PlatformError
from pgstead.platforms.libvirt import metadata, networks, volumes
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.domain_xml import DomainDisk, parsed, upgraded, wires
from pgstead.platforms.libvirt.errors import explained
from pgstead.waiting import wait

ASK_AGAIN = 10.0
"""Seconds until a guest is asked again to shut down: early in its boot it does not react."""

DESTROY_SECONDS = 30.0

_DEFINING: dict[str, threading.Lock] = {}
"""By the host's URI."""


def find(host: Host, uuid: str) -> Any | None:
    """The domain with that id; None if there is none."""
    with explained("lookup of a domain", host.name):
        try:
            return host.connection.lookupByUUIDString(uuid)
        except libvirt.libvirtError as error:
            if error.get_error_code() == libvirt.VIR_ERR_NO_DOMAIN:
                return None
            raise


def require(host: Host, uuid: str, machine: str) -> Any:
    """The domain with that id. Raises `PlatformError` if there is none."""
    found = find(host, uuid)
    if found is None:
        raise PlatformError(
            f"the machine {machine} is not on {host.name}", hint="`pgstead up` creates it again"
        )
    return found


def check_free(host: Host, name: str, uuid: str, macs: set[str]) -> None:
    """Raise `PlatformError` if another domain has the name or one of the MAC addresses."""
    with explained("list of domains", host.name):
        for domain in host.connection.listAllDomains():
            if domain.UUIDString() == uuid:
                continue
            if domain.name() == name:
                raise PlatformError(
                    f"a domain {name!r} exists on {host.name} and is not this stack's",
                    hint="give the machine another name, or set platform.name_prefix; if it is"
                    " this stack's, and its state was lost: `pgstead adopt`",
                )
            _check_macs(host, domain, macs)


def _check_macs(host: Host, domain: Any, macs: set[str]) -> None:
    used = {each.mac.lower() for each in wires(parsed(domain.XMLDesc()))}
    if both := sorted(used & macs):
        raise PlatformError(
            f"the MAC address {both[0]} is in use by the domain {domain.name()!r} on {host.name}",
            hint="leave `mac` out and pgstead finds one that is free",
        ).about("mac", value=both[0])


def addresses(host: Host, own: set[str]) -> dict[str, str]:
    """The addresses of other pgstead machines on a host, and whose they are; `own` are left out."""
    found: dict[str, str] = {}
    with explained("list of domains", host.name):
        for domain in host.connection.listAllDomains():
            if domain.UUIDString() in own:
                continue
            about = metadata.of_domain(domain)
            for address in about.get("addresses", ()):
                found[str(address)] = f"the domain {domain.name()} on {host.name}"
    return found


def define(host: Host, xml: str) -> Any:
    """Create or change a domain, after libvirt has checked the XML against its schema.

    One at a time: libxml2 2.9 sets up its schema types at their first use, without a lock. So two
    checks at once can fail in a new daemon, and one that a socket activates is usually new.
    """
    with _DEFINING.setdefault(host.uri, threading.Lock()):
        return host.connection.defineXMLFlags(xml, libvirt.VIR_DOMAIN_DEFINE_VALIDATE)


def config(domain: Any) -> Element:
    """The XML that a domain's next start uses."""
    return parsed(domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE))


def is_on(domain: Any) -> bool:
    """Whether the guest runs or is suspended."""
    return bool(domain.isActive())


def start(host: Host, domain: Any) -> None:
    """Start a domain, or resume it if it is paused."""
    with explained(f"start of {domain.name()}", host.name):
        if not is_on(domain):
            prepare_start(host, domain)
            domain.create()
        elif domain.state()[0] == libvirt.VIR_DOMAIN_PAUSED:
            domain.resume()


def prepare_start(host: Host, domain: Any) -> None:
    """Start the networks of a domain that is off, and upgrade an earlier release's definition."""

    def disk_of(pool: str, name: str) -> DomainDisk | None:
        volume = volumes.find(host, pool, name)
        return None if volume is None else volumes.as_disk(host, volume)

    with explained(f"start of {domain.name()}", host.name):
        text = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE)
        networks.start(host, wires(parsed(text)), autostart=bool(domain.autostart()))
        if xml := upgraded(text, disk_of):
            define(host, xml)


def suspend(host: Host, domain: Any) -> None:
    """Suspend a domain; a suspended one is left as it is."""
    with explained(f"suspension of {domain.name()}", host.name):
        if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
            domain.suspend()


def shut_down(host: Host, domain: Any, seconds: float) -> None:
    """Ask the guest to shut down, repeatedly, and wait until it has. Raises `NotReady`."""
    name, looks, refused = domain.name(), 0, ""

    def is_off() -> bool:
        nonlocal looks, refused
        if not is_on(domain):
            return True
        # `wait` pauses for a second at most, so this counts seconds, roughly.
        if refused or looks % int(ASK_AGAIN) == 0:
            refused = _ask_to_shut_down(domain)
        looks += 1
        return False

    with explained(f"shutdown of {name}", host.name):
        wait(
            is_off,
            deadline=seconds,
            what=f"{name} on {host.name} to shut down",
            error=lambda: refused,
            interval=(0.1, 1.0),
            hint=f"see `virsh console {name}`; `virsh destroy {name}` forces it off",
        )


def _ask_to_shut_down(domain: Any) -> str:
    """Gives why it cannot be asked yet, like a container that has just started; else nothing."""
    try:
        domain.shutdown()
    except libvirt.libvirtError as error:
        if error.get_error_code() == libvirt.VIR_ERR_OPERATION_INVALID:
            return str(error)
        if is_on(domain):
            raise
    return ""


def cut_off(host: Host, domain: Any) -> None:
    """Force a domain off, and verify it."""
    with explained(f"end of {domain.name()}", host.name):
        try:
            domain.destroy()
        except libvirt.libvirtError:
            if is_on(domain):
                raise
        wait(
            lambda: not is_on(domain),
            deadline=DESTROY_SECONDS,
            what=f"{domain.name()} on {host.name} to end",
        )


def undefine(host: Host, domain: Any) -> None:
    """Remove a domain's definition, and everything that libvirt keeps for it except its volumes."""
    flags = (
        libvirt.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
        | libvirt.VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
        | libvirt.VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
        | libvirt.VIR_DOMAIN_UNDEFINE_NVRAM
    )
    with explained(f"removal of {domain.name()}", host.name):
        try:
            domain.undefineFlags(flags)
        except libvirt.libvirtError as error:
            if error.get_error_code() not in (
                libvirt.VIR_ERR_INVALID_ARG,
                libvirt.VIR_ERR_NO_SUPPORT,
            ):
                raise
            domain.undefine()  # drivers that know of none of these


def boot(domain: Any) -> str:
    """Identifies the current boot of a running domain: libvirt's number of the start, and our mark.

    libvirt counts from 1 again after its host restarts, so the number alone might repeat.
    Raises `libvirt.libvirtError`.
    """
    return f"{domain.ID()}:{metadata.mark_of_boot(domain)}"
