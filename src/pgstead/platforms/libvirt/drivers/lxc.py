"""Containers: volumes are folders, and all machines share their host's kernel.

A machine's system is the image's folder with a folder of its own on top (overlayfs). The
container's first process mounts it itself. So nothing is mounted on the host, and a machine can
start with its host without help.
"""

from __future__ import annotations

import tarfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from pgstead.agent.common.files import write_durably
from pgstead.errors import PlatformError
from pgstead.machine import Guest
from pgstead.platforms.libvirt import domains, folders, volumes
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.console import Console
from pgstead.platforms.libvirt.domain_xml import Domain
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.metadata import URI, escaped
from pgstead.platforms.libvirt.volumes import Volume
from pgstead.render import render
from pgstead.run import run

PACKAGE = "pgstead.platforms.libvirt.drivers"
BASE, UPPER, WORK = "base", "upper", "work"
"""In the folder of a machine's system: a link to the image, the changes, overlayfs's own folder."""

MOUNTS = "/.pgstead"
"""In an image: where a container's folders are mounted before its system is assembled."""

_MOUNT_POINTS = ("system", "data", "seed", "root")
_UNPACK_SECONDS = 900.0

SEED = f"{MOUNTS}/seed"


class Lxc:
    """Implements `drivers.base.Driver`."""

    virt_type: str | None = "lxc"
    own_kernel = False
    data_serial: str | None = None

    def fit(self, guest: Guest) -> Guest:
        """Folders have no sizes, and a container finds its interfaces by name."""
        return replace(
            guest,
            os_disk=replace(guest.os_disk, size=None),
            data_disk=guest.data_disk and replace(guest.data_disk, size=None),
            nics=tuple(replace(nic, match=f"eth{n}") for n, nic in enumerate(guest.nics)),
        )

    def upload_image(self, host: Host, pool: str, file: Path, suffix: str) -> Volume:
        """Unpack a tar of a root file system, once. Raises `PlatformError` for another file."""
        if not _is_tar(file):
            raise PlatformError(
                f"{file} is not a tar of a root file system, which containers are made from",
                hint="`pgstead image build --rootfs FILE` writes one",
            ).about("image", value=str(file))
        made = make_folder(host, pool, volumes.image_name(file, suffix))
        fill(Path(made.path), file)
        return made

    def clone(self, host: Host, pool: str, name: str, base: Volume, size: int | None) -> Volume:
        """The folder of a machine's system. Raises `PlatformError` for a disk's image."""
        del size
        if base.format != folders.FORMAT:
            raise PlatformError(
                f"{base.name} is not the image of a container",
                hint="give the path of the tar that `pgstead image build --rootfs FILE` writes,"
                " which lies in no storage pool",
            )
        made = make_folder(host, pool, name)
        with folders.writing(made.path):
            for each in (UPPER, WORK):
                (Path(made.path) / each).mkdir(mode=0o755, exist_ok=True)
            link = Path(made.path) / BASE
            link.unlink(missing_ok=True)
            link.symlink_to(base.path)
        return made

    def make(self, host: Host, pool: str, name: str, size: int | None) -> Volume:
        """A folder, as large as its file system allows."""
        del size
        return make_folder(host, pool, name)

    def upload_seed(self, host: Host, pool: str, name: str, files: Mapping[str, str]) -> Volume:
        """A folder that is mounted where cloud-init looks first."""
        volumes.remove(host, pool, name)
        made = make_folder(host, pool, name)
        with folders.writing(made.path):
            for file, text in files.items():
                write_durably(Path(made.path) / file, text)
        return made

    def xml(self, domain: Domain) -> str:
        system, *others = domain.disks
        data = next((disk for disk in others if disk.mount), None)
        return render(
            PACKAGE,
            "container.xml.j2",
            domain=domain,
            metadata_uri=URI,
            metadata=escaped(domain.metadata),
            script=render("pgstead.agent", "guests/lxc-init.sh.j2", at=MOUNTS),
            at=MOUNTS,
            base=f"{system.path}/{BASE}",
            system=system.path,
            data=data,
            seed_path=domain.seed.path if domain.seed else None,
            seed=SEED,
        )

    def start(self, host: Host, domain: Any) -> Console:
        """Start it; a container's console keeps its output until it is read."""
        with explained(f"start of {domain.name()}", host.name):
            domain.create()
            return Console(host.connection, domain)

    def has_seed(self, tree: ET.Element) -> bool:
        """Whether the first boot's folder is still configured."""
        return _seed(tree) is not None

    def eject(self, host: Host, domain: Any) -> None:
        """Empty the folder, which takes effect in the container at once, and stop mounting it."""
        tree = domains.config(domain)
        found = _seed(tree)
        if found is None:
            return
        source = found.find("source")
        if source is not None:
            folders.clear(source.get("dir", ""))
        devices = tree.find("devices")
        assert devices is not None  # noqa: S101 - `found` is in it
        devices.remove(found)
        text = ET.tostring(tree, encoding="unicode")
        with explained(f"removal of the first boot's folder of {domain.name()}", host.name):
            domains.define(host, text)


def _seed(tree: ET.Element) -> ET.Element | None:
    for each in tree.iterfind("devices/filesystem"):
        target = each.find("target")
        if target is not None and target.get("dir") == SEED:
            return each
    return None


def make_folder(host: Host, pool: str, name: str) -> Volume:
    """The folder of that name, new or existing. Raises `PlatformError` for remote hosts."""
    if not host.is_local:
        raise PlatformError(
            f"containers cannot be made on {host.name} from here",
            hint="run pgstead on that machine, with the URI lxc:///system",
        )
    return volumes.find(host, pool, name) or volumes.make_folder(host, pool, name)


def fill(root: Path, file: Path) -> None:
    """Unpack a tar into the folder that containers are based on; an unfinished one starts over."""
    ready = root / MOUNTS.strip("/")
    if ready.exists():
        return
    folders.clear(str(root))
    words = ("--preserve-permissions", "--same-owner", "--numeric-owner", "--xattrs")
    run(["tar", "-xf", file, "-C", root, *words], timeout=_UNPACK_SECONDS)
    with folders.writing(str(root)):
        # Its disks only exist in virtual machines.
        (root / "etc/fstab").write_text("", encoding="utf-8")
        part = root / f"{ready.name}.part"
        for each in _MOUNT_POINTS:
            (part / each).mkdir(parents=True)
        part.rename(ready)


def _is_tar(file: Path) -> bool:
    try:
        return tarfile.is_tarfile(file)
    except OSError:
        return False
