"""Whether a file on this computer can be a machine's image."""

from __future__ import annotations

import struct
from contextlib import suppress
from pathlib import Path

from pgstead.agent.common.units import format_size
from pgstead.errors import PlatformError, SpecError
from pgstead.platforms.libvirt import volumes
from pgstead.platforms.libvirt.connection import Host

_CONVERT = "qemu-img convert -O qcow2 FILE NEW.qcow2"

_OTHER_FORMATS = {
    b"\xfd7zXZ": ("is compressed", "unxz FILE"),
    b"\x1f\x8b": ("is compressed", "gunzip FILE"),
    b"BZh": ("is compressed", "bunzip2 FILE"),
    b"\x28\xb5\x2f\xfd": ("is compressed", "unzstd FILE"),
    b"PK\x03\x04": ("is compressed", "unzip FILE"),
    b"KDMV": ("is a VMDK disk", _CONVERT),
    b"vhdxfile": ("is a VHDX disk", _CONVERT),
    b"conectix": ("is a VHD disk", _CONVERT),
    b"<<< ": ("is a VDI disk", _CONVERT),
}
"""By the file's first bytes. Each would be uploaded as a raw disk, which does not boot."""

_QCOW2_HEADER = struct.Struct(">4s4xQI4xQ")
"""The magic, the offset and length of the backing file's name, and the disk's size."""

_FIRST_CLUSTER = 65536


def check_file(host: Host, file: Path, size: int | None) -> None:
    """Raise `SpecError` if no system disk of `size` GiB can be made from it.

    A name that is no readable file may be that of a volume.
    """
    try:
        with file.open("rb") as content:
            start, capacity = content.read(_FIRST_CLUSTER), file.stat().st_size
    except OSError:
        return
    magic, offset, length, disk_size = _QCOW2_HEADER.unpack_from(start.ljust(_QCOW2_HEADER.size))
    faults = [fault for first, fault in _OTHER_FORMATS.items() if start.startswith(first)]
    if magic == volumes.QCOW2_MAGIC:
        capacity, backing = disk_size, start[offset : offset + length].decode(errors="replace")
        if offset and not backing.startswith("/"):
            faults.append((f"needs the file {backing} beside it", _CONVERT))
    for fault, command in faults:
        if command != _CONVERT or not _is_in_pool(host, file):
            raise SpecError(
                f"the image {file} {fault}; expected a whole disk as qcow2 or raw",
                hint=f"run `{command}`, and name the result",
            ).about("image")
    if size is not None and size * volumes.GIB < capacity:
        raise SpecError(
            f"the image {file} has {format_size(capacity)}, but the system disk only {size} GiB",
            hint=f"set os_size to at least {-(-capacity // volumes.GIB)}",
        ).about("os_size", "image")


def _is_in_pool(host: Host, file: Path) -> bool:
    """Then it is not uploaded, and libvirt knows its format."""
    with suppress(PlatformError):
        return host.is_local and bool(volumes.existing(host, host.pool, str(file)))
    return False
