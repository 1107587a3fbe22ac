"""Programs and files of the system that pgstead needs, and Debian's packages that hold them.

Only what Python itself brings is imported here: `scripts/packages.py` reads it before anything
is installed.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

SYSTEM_PATH = os.pathsep.join(
    (os.environ.get("PATH", os.defpath), "/usr/local/sbin", "/usr/sbin", "/sbin")
)
"""Where programs are looked for; users other than root lack the last ones."""

SSH = {"ssh": "openssh-client"}

OF_A_HOST = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "libvirtd": "libvirt-daemon-system",
    "dnsmasq": "dnsmasq-base",
}
"""What makes a machine a host of libvirt."""

GRUB = Path("/usr/lib/grub")

OF_AN_IMAGE = {
    "apt-get": "apt",
    "dpkg": "dpkg",
    "grub-mkimage": "grub-common",
    "mcopy": "mtools",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.vfat": "dosfstools",
    "mmd": "mtools",
    "mmdebstrap": "mmdebstrap",
    "qemu-img": "qemu-utils",
    "sfdisk": "fdisk",
    "unshare": "util-linux",
    f"{GRUB}/i386-pc/boot.img": "grub-pc-bin",
    f"{GRUB}/x86_64-efi/kernel.img": "grub-efi-amd64-bin",
}
"""What building a machine image takes."""


def find(name: str) -> str | None:
    """The path of a program by its name, or of a file by its path; None if it is not there."""
    if "/" in name:
        return name if Path(name).exists() else None
    return shutil.which(name, path=SYSTEM_PATH)


def install_command(extra: str) -> str:
    """The command that adds an extra of pgstead (pyproject.toml) to the environment it runs in."""
    from importlib.metadata import requires  # noqa: PLC0415 - only where one is missing

    mark = f"extra == '{extra}'"
    needed = [one for one in requires("pgstead") or () if mark in one.replace('"', "'")]
    packages = [one.partition(";")[0].strip() for one in needed]
    if (Path(sys.prefix) / "pipx_metadata.json").exists():
        return shlex.join(["pipx", "inject", "pgstead", *packages])
    if (Path(sys.prefix) / "uv-receipt.toml").exists():  # `uv tool install` brings no pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *packages])
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])


def install_hint(extra: str) -> str:
    """`install_command`, and what must be there before it."""
    if extra != "libvirt":
        return install_command(extra)
    is_linux = sys.platform == "linux"
    needs = "libvirt-dev, pkg-config" if is_linux else "`brew install libvirt pkgconf`"
    return f"{install_command(extra)}; building libvirt-python needs {needs} and a compiler"


def missing(wanted: Mapping[str, str]) -> dict[str, str]:
    """Those of the programs and files, each with its package, that are not there."""
    return {name: package for name, package in wanted.items() if find(name) is None}
