"""Virtual machines: volumes are disks, and the first boot's texts are on a disk in a drive."""

from __future__ import annotations

import io
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from xml.etree.ElementTree import Element

import libvirt

from pgstead import programs
from pgstead.errors import MissingSoftware, PlatformError
from pgstead.machine import Guest
from pgstead.platforms.libvirt import domains, volumes
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.console import Console
from pgstead.platforms.libvirt.domain_xml import SEED_DEVICE, Domain, parsed, sources
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.metadata import URI, escaped
from pgstead.platforms.libvirt.names import DATA_SERIAL
from pgstead.platforms.libvirt.volumes import Volume
from pgstead.render import render


class Qemu:
    """Implements `drivers.base.Driver`."""

    virt_type: str | None = None
    own_kernel = True
    data_serial: str | None = DATA_SERIAL

    def fit(self, guest: Guest) -> Guest:
        """Unchanged: a virtual machine can have everything."""
        return guest

    def upload_image(self, host: Host, pool: str, file: Path, suffix: str) -> Volume:
        return volumes.upload_image(host, pool, file, suffix)

    def clone(self, host: Host, pool: str, name: str, base: Volume, size: int | None) -> Volume:
        return volumes.clone(host, pool, name, base, size)

    def make(self, host: Host, pool: str, name: str, size: int | None) -> Volume:
        """See `volumes.make`. Raises `PlatformError` without a size."""
        if size is None:
            raise PlatformError(f"the size of the volume {name} is not known")
        return volumes.make(host, pool, name, size)

    def upload_seed(self, host: Host, pool: str, name: str, files: Mapping[str, str]) -> Volume:
        """An ISO image, which cloud-init finds by its label."""
        return volumes.upload(host, pool, name, seed_image(files))

    def xml(self, domain: Domain) -> str:
        about = {"metadata_uri": URI, "metadata": escaped(domain.metadata)}
        return render("pgstead.platforms.libvirt", "domain.xml.j2", domain=domain, **about)

    def start(self, host: Host, domain: Any) -> Console:
        """Start it paused, to open the console before the first instruction."""
        with explained(f"start of {domain.name()}", host.name):
            domain.createWithFlags(libvirt.VIR_DOMAIN_START_PAUSED)
            console = Console(host.connection, domain)
            domain.resume()
            return console

    def has_seed(self, tree: Element) -> bool:
        """Whether there is a disk in its drive."""
        return bool(sources(tree).get(SEED_DEVICE))

    def eject(self, host: Host, domain: Any) -> None:
        """Empty the drive."""
        xml = (
            "<disk type='file' device='cdrom'><driver name='qemu' type='raw'/>"
            f"<target dev='{SEED_DEVICE}' bus='scsi'/><readonly/></disk>"
        )
        with explained(f"ejection of the first boot's disk of {domain.name()}", host.name):
            if domains.is_on(domain) and self.has_seed(parsed(domain.XMLDesc())):
                # Forced, since the guest may have it mounted, and no longer needs it.
                flags = libvirt.VIR_DOMAIN_AFFECT_LIVE | libvirt.VIR_DOMAIN_DEVICE_MODIFY_FORCE
                domain.updateDeviceFlags(xml, flags)
            if self.has_seed(domains.config(domain)):
                domain.updateDeviceFlags(xml, libvirt.VIR_DOMAIN_AFFECT_CONFIG)


def seed_image(files: Mapping[str, str]) -> bytes:
    """An ISO 9660 image named `cidata` that holds those texts.

    Raises `MissingSoftware` without pycdlib.
    """
    try:
        import pycdlib  # noqa: PLC0415 - only where a machine is made
    except ImportError:
        raise MissingSoftware(
            "the Python package pycdlib is not installed", hint=programs.install_command("libvirt")
        ) from None
    image = pycdlib.PyCdlib()
    image.new(interchange_level=3, joliet=3, rock_ridge="1.09", vol_ident="cidata")
    for number, (name, text) in enumerate(sorted(files.items())):
        content = text.encode()
        image.add_fp(
            io.BytesIO(content),
            len(content),
            f"/FILE{number}.;1",
            rr_name=name,
            joliet_path=f"/{name}",
        )
    out = io.BytesIO()
    image.write_fp(out)
    image.close()
    return out.getvalue()
