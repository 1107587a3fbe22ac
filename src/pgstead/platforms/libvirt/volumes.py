"""Storage pools and volumes."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any
from xml.sax.saxutils import escape

import libvirt

from pgstead import programs
from pgstead.agent.common.units import format_size
from pgstead.errors import MissingSoftware, PlatformError, Refused
from pgstead.platforms.libvirt import folders
from pgstead.platforms.libvirt.connection import Host, opened
from pgstead.platforms.libvirt.domain_xml import BackingImage, DiskKind, DomainDisk, parsed
from pgstead.platforms.libvirt.errors import explained, there_are
from pgstead.run import run
from pgstead.waiting import wait

GIB = 1024**3
REFRESH_SECONDS = 300.0
"""For volumes of others, which may be copies of images."""
CONVERT_SECONDS = 3600.0

QCOW2_MAGIC = b"QFI\xfb"
_DISK_KINDS: dict[str | None, DiskKind] = {"file": "file", "block": "block"}

_FOLDERS = ("dir", "fs", "netfs", "vstorage")
"""Kinds of pools whose volumes are files, which may be qcow2."""


_FIXED = ("logical", "disk", "iscsi", "iscsi-direct", "scsi", "mpath", "zfs")
"""Kinds of pools whose volumes libvirt cannot resize (storage backends without resizeVol)."""


@dataclass(frozen=True, slots=True)
class Volume:
    """An existing volume. `capacity` is in bytes."""

    pool: str
    name: str
    path: str
    format: str
    capacity: int
    handle: Any
    kind: DiskKind = "file"


def pool(host: Host, name: str) -> Any:
    """The storage pool of that name, active. Raises `PlatformError` with the existing ones."""
    with explained(f"storage pool {name}", host.name):
        found = {each.name(): each for each in host.connection.listAllStoragePools()}
        if name not in found:
            raise PlatformError(
                f"there is no storage pool {name!r} on {host.name}",
                hint=f"{there_are(list(found))}; to have pgstead create it, add"
                f" `pools: {{{name}: {{path: /var/lib/libvirt/images/{name}}}}}` under platform",
            ).about("pool", "cloud_init_volume_pool", value=name)
        if not found[name].isActive():
            found[name].create()
        return found[name]


def refresh(there: Any) -> None:
    """Have libvirt read a pool again; it refuses while a volume is being created there, so wait."""
    wait(
        lambda: _refreshed(there),
        deadline=REFRESH_SECONDS,
        what=f"the volumes that are made in the storage pool {there.name()}",
    )


def _refreshed(there: Any) -> bool:
    try:
        there.refresh()
    except libvirt.libvirtError as error:
        if "asynchronous jobs" in str(error.get_error_message()):
            return False
        raise
    return True


def has_pool(host: Host, name: str) -> bool:
    with explained(f"storage pool {name}", host.name):
        return any(each.name() == name for each in host.connection.listAllStoragePools())


def find(host: Host, pool_name: str, name: str) -> Volume | None:
    there = pool(host, pool_name)
    try:
        return _volume(pool_name, there.storageVolLookupByName(name))
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_VOL:
            raise
    # It may have been created since libvirt read the pool.
    with explained(f"storage pool {pool_name}", host.name):
        refresh(there)
        found = {each.name(): each for each in there.listAllVolumes()}
    return _volume(pool_name, found[name]) if name in found else None


def listed(host: Host) -> list[tuple[str, str]]:
    """Pool and name of every volume in the active pools, sorted."""
    with explained("list of volumes", host.name):
        pools = host.connection.listAllStoragePools(libvirt.VIR_CONNECT_LIST_STORAGE_POOLS_ACTIVE)
        return sorted((each.name(), name) for each in pools for name in each.listVolumes())


def existing(host: Host, pool_name: str, given: str) -> Volume:
    """An existing volume, by its path, its key, its pool and name, or its name.

    A name alone is looked for in that pool first, then in all others. Raises `PlatformError`
    that lists the existing ones.
    """
    connection = host.connection
    for look in (connection.storageVolLookupByPath, connection.storageVolLookupByKey):
        try:
            handle = look(given)
            return _volume(handle.storagePoolLookupByVolume().name(), handle)
        except libvirt.libvirtError:
            continue
    where, slash, name = given.rpartition("/")
    found = None
    if not slash:
        nearest = find(host, pool_name, given) if has_pool(host, pool_name) else None
        found = nearest or _elsewhere(host, given)
    elif "/" not in where and where:
        found = find(host, where, name)
    if found is None:
        raise _no_volume(host, pool_name, given)
    return found


def _elsewhere(host: Host, name: str) -> Volume | None:
    """The volume of that name in any pool. Raises `PlatformError` if there are several."""
    found = [pool_name for pool_name, volume in listed(host) if volume == name]
    if len(found) > 1:
        raise PlatformError(
            f"several storage pools on {host.name} have a volume {name!r}",
            hint=f"name one of them: {', '.join(f'{pool_name}/{name}' for pool_name in found)}",
        ).about(value=name)
    return find(host, found[0], name) if found else None


def _no_volume(host: Host, pool_name: str, given: str) -> PlatformError:
    hint = "name a volume of a pool, or a file on this computer; `pgstead image build` writes one"
    if has_pool(host, pool_name):
        there = pool(host, pool_name)
        folder = parsed(there.XMLDesc()).findtext("target/path")
        where = f"pool {pool_name} ({folder})" if folder else f"pool {pool_name}"
        hint = f"in {where} {there_are(there.listVolumes())}; {hint}"
    return PlatformError(f"there is no volume {given!r} on {host.name}", hint=hint).about(
        value=given
    )


def as_disk(host: Host, volume: Volume, device: str = "", serial: str = "") -> DomainDisk:
    """A volume as a domain's disk, with the images that it is based on."""
    with explained(f"volume {volume.name}", host.name):
        backing = () if volume.kind == "volume" else _backing(host, volume)
    return DomainDisk(
        volume.pool,
        volume.name,
        volume.format,
        device,
        serial,
        path=volume.path,
        kind=volume.kind,
        backing=backing,
    )


def _backing(host: Host, volume: Volume) -> tuple[BackingImage, ...]:
    """The chain of images below a volume, up to the first one that is in no pool."""
    chain: dict[str, BackingImage] = {}
    handle, image_format = volume.handle, volume.format
    # libvirt also reports the origin of an LVM snapshot as a backing store, which QEMU never opens.
    while image_format != "raw":
        tree = parsed(handle.XMLDesc())
        path, element = tree.findtext("backingStore/path", ""), tree.find("backingStore/format")
        if element is None or not path.startswith("/") or path in chain:
            break
        image_format = element.get("type", "raw")
        try:
            handle = host.connection.storageVolLookupByPath(path)
        except libvirt.libvirtError:
            kind: DiskKind = "block" if path.startswith("/dev/") else "file"
            return (*chain.values(), BackingImage(path, image_format, kind))
        chain[path] = BackingImage(path, image_format, _volume("", handle).kind)
    return tuple(chain.values())


def clone(host: Host, pool_name: str, name: str, base: Volume, size: int | None) -> Volume:
    """A volume on top of a base image, which is not changed; of `size` GiB.

    Where the pool cannot hold such volumes, it is a copy. Raises `Refused` for a size below the
    base image's.
    """
    capacity = base.capacity if size is None else size * GIB
    if capacity < base.capacity:
        raise Refused(
            f"{name}: {size} GiB is smaller than the image {base.name}"
            f" ({format_size(base.capacity)})",
            hint=f"make it at least {-(-base.capacity // GIB)} GiB",
        )
    there = pool(host, pool_name)
    with explained(f"volume {name}", host.name):
        if kind_of(there) in _FOLDERS:
            backing = (
                f"<backingStore><path>{escape(base.path)}</path>"
                f"<format type='{base.format}'/></backingStore>"
            )
            handle = there.createXML(_xml(name, capacity, "qcow2", backing), 0)
        else:
            handle = there.createXMLFrom(_xml(name, capacity, None), base.handle, 0)
    return _volume(pool_name, handle)


def check_image(host: Host, base: Volume) -> None:
    """Raise `PlatformError` for qcow2 on a block device, which libvirt would take for raw."""
    if (base.kind, base.format) != ("block", "raw"):
        return
    # A thread that waits for a stream can block the other threads of its connection.
    with explained(f"volume {base.name}", host.name), closing(opened(host)) as connection:
        start, stream = io.BytesIO(), connection.newStream(0)
        connection.storageVolLookupByPath(base.path).download(stream, 0, len(QCOW2_MAGIC), 0)
        stream.recvAll(lambda _stream, content, target: target.write(content), start)
        stream.finish()
    if start.getvalue() == QCOW2_MAGIC:
        raise PlatformError(
            f"the image {base.pool}/{base.name} on {host.name} is a qcow2 file on a block device,"
            " which libvirt cannot convert",
            hint="give the path of the qcow2 file on this computer, and pgstead converts it",
        ).about("image")


def make(host: Host, pool_name: str, name: str, size: int) -> Volume:
    """An empty volume of `size` GiB, which takes up room only as it fills."""
    there = pool(host, pool_name)
    kind = "qcow2" if kind_of(there) in _FOLDERS else None
    with explained(f"volume {name}", host.name):
        return _volume(pool_name, there.createXML(_xml(name, size * GIB, kind), 0))


def write(host: Host, volume: Volume, start: int, content: bytes) -> None:
    """Overwrite a part of a raw volume."""
    with explained(f"volume {volume.name}", host.name):
        _send(host, volume.handle, io.BytesIO(content), len(content), start)


def make_folder(host: Host, pool_name: str, name: str) -> Volume:
    """An empty folder."""
    there = pool(host, pool_name)
    with explained(f"volume {name}", host.name):
        return _volume(pool_name, there.createXML(_xml(name, 0, folders.FORMAT, mode="0755"), 0))


def upload(host: Host, pool_name: str, name: str, content: bytes) -> Volume:
    """Upload a raw volume with that content; it replaces one of that name."""
    remove(host, pool_name, name)
    there = pool(host, pool_name)
    kind = "raw" if kind_of(there) in _FOLDERS else None
    with explained(f"volume {name}", host.name):
        handle = there.createXML(_xml(name, len(content), kind, mode="0600"), 0)
        _send(host, handle, io.BytesIO(content), len(content))
        return _volume(pool_name, handle)


def upload_image(host: Host, pool_name: str, file: Path, suffix: str) -> Volume:
    """Upload a base image from this machine, once; its name has its digest and that suffix.

    A pool of block devices gets it in the raw format, since libvirt copies those byte by byte.
    """
    there = pool(host, pool_name)
    has_files = kind_of(there) in _FOLDERS
    # Releases up to 0.4.0 uploaded it unconverted, under the name without "-raw".
    name = image_name(file, suffix if has_files else f"-raw{suffix}")
    # libvirt cannot rename a volume, so another one marks an upload that has not ended.
    unfinished = f"unfinished-{name}"
    if find(host, pool_name, unfinished) is not None:
        remove(host, pool_name, name)
    elif (found := find(host, pool_name, name)) is not None:
        return found
    upload(host, pool_name, unfinished, bytes(512))
    kind = "qcow2" if _is_qcow2(file) else "raw"
    with (
        nullcontext(file) if has_files or kind == "raw" else _as_raw(file) as upload_file,
        explained(f"upload of {file}", host.name),
    ):
        size = upload_file.stat().st_size
        handle = there.createXML(_xml(name, size, kind if has_files else None), 0)
        try:
            with upload_file.open("rb") as content:
                _send(host, handle, content, size)
        except BaseException:
            with suppress(libvirt.libvirtError):
                handle.delete(0)
            raise
        remove(host, pool_name, unfinished)
        refresh(there)
        return _volume(pool_name, there.storageVolLookupByName(name))


@contextmanager
def _as_raw(image: Path) -> Iterator[Path]:
    """A temporary raw copy of a qcow2 image. Raises `MissingSoftware` without qemu-img."""
    qemu_img = programs.find("qemu-img")
    if qemu_img is None:
        raise MissingSoftware(
            f"{image} must be converted for a pool of block devices, but qemu-img is not installed",
            hint="install it on this computer (Debian's package qemu-utils), or give a raw image",
        ).about("image")
    with TemporaryDirectory(prefix="pgstead-") as folder:
        raw = Path(folder) / "image.raw"
        run(
            [qemu_img, "convert", "-f", "qcow2", "-O", "raw", image.absolute(), raw],
            timeout=CONVERT_SECONDS,
        )
        yield raw


def image_name(file: Path, suffix: str) -> str:
    """The name for the volume of an image from this machine."""
    return f"{file.stem}-{_digest(file)}{suffix}"


def remove(host: Host, pool_name: str, name: str) -> None:
    """Delete a volume, if it exists; a folder is emptied first, as libvirt requires."""
    found = find(host, pool_name, name)
    if found is None:
        return
    if found.format == folders.FORMAT:
        folders.clear(found.path)
    with explained(f"volume {name}", host.name):
        found.handle.delete(0)


def remove_ending(host: Host, suffix: str) -> None:
    """Delete the volumes whose names have that end, in any active pool."""
    with explained(f"removal of volumes *{suffix}", host.name):
        for pool_name, name in listed(host):
            if name.endswith(suffix):
                remove(host, pool_name, name)


def why_not_growable(host: Host, volume: Volume, size: int) -> str:
    """Why libvirt cannot grow a volume to `size` GiB; empty if it can."""
    kind = kind_of(pool(host, volume.pool))
    if kind not in _FIXED:
        return ""
    extend = f"`lvextend -L {size}G {volume.path}`" if kind == "logical" else "its own tools"
    return (
        f"libvirt cannot grow volumes of the {kind} pool {volume.pool}; make it {size} GiB on"
        f" {host.name} by {extend}, then `pgstead up` has the machine use it"
    )


def kind_of(there: Any) -> str:
    """A pool's kind: `dir`, `logical`, ..."""
    return parsed(there.XMLDesc()).get("type", "")


def _volume(pool_name: str, handle: Any) -> Volume:
    tree = parsed(handle.XMLDesc())
    kind, target = _DISK_KINDS.get(tree.get("type"), "volume"), tree.find("target/format")
    image_format = "raw" if target is None else target.get("type", "raw")
    if kind == "block" and image_format != "qcow2":
        image_format = "raw"  # Pools of disks and LUNs report a kind of partition here.
    capacity = int(handle.info()[1])
    return Volume(pool_name, handle.name(), handle.path(), image_format, capacity, handle, kind)


def _xml(name: str, size: int, kind: str | None, backing: str = "", mode: str = "") -> str:
    kind_xml = f"<format type='{kind}'/>" if kind else ""
    permissions = f"<permissions><mode>{mode}</mode></permissions>" if mode else ""
    return (
        f"<volume><name>{escape(name)}</name><capacity unit='bytes'>{size}</capacity>"
        f"<target>{kind_xml}{permissions}</target>{backing}</volume>"
    )


def _send(host: Host, handle: Any, content: IO[bytes], size: int, start: int = 0) -> None:
    stream = host.connection.newStream(0)
    try:
        handle.upload(stream, start, size, 0)
        stream.sendAll(lambda _stream, count, source: source.read(count), content)
        stream.finish()
    except BaseException:
        with suppress(libvirt.libvirtError):
            stream.abort()
        raise


def _digest(file: Path) -> str:
    try:
        with file.open("rb") as content:
            return hashlib.file_digest(content, "sha256").hexdigest()[:16]
    except OSError as error:
        raise PlatformError(f"the image {file} cannot be read: {error.strerror}").about(
            "image", value=str(file)
        ) from error


def _is_qcow2(file: Path) -> bool:
    with file.open("rb") as content:
        return content.read(len(QCOW2_MAGIC)) == QCOW2_MAGIC
