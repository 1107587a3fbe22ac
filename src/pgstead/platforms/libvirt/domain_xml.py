"""Domains as libvirt's XML: written from a description, and read back."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Literal
from xml.etree import ElementTree as ET

SEED_DEVICE = "sda"
OS_DEVICE = "vda"
DATA_DEVICE = "vdb"

DiskKind = Literal["file", "block", "volume"]
"""How a domain names a disk. libvirt's AppArmor profile allows only disks that have a path, so
`volume` is only for network storage (`add_file_path` in libvirt's virt-aa-helper.c)."""

_PATH_ATTRIBUTES = {"file": "file", "block": "dev"}


@dataclass(frozen=True, slots=True)
class BackingImage:
    """An image that a disk is based on."""

    path: str
    format: str
    kind: DiskKind = "file"


@dataclass(frozen=True, slots=True)
class DomainDisk:
    """A volume as a disk; the guest finds it as /dev/disk/by-id/virtio-<serial>.

    In a container it is a folder, `path`, that is mounted at `mount`.
    """

    pool: str
    volume: str
    format: str
    device: str
    serial: str
    boot: bool = False
    path: str = ""
    mount: str | None = None
    kind: DiskKind = "file"
    backing: Sequence[BackingImage] = ()
    """The nearest image comes first. The domain lists them because in most folders AppArmor does
    not let the profile's generator read a disk to find them."""

    def source_elements(self) -> list[ET.Element]:
        """The children of `<disk>` that say where its content is."""
        if self.kind == "volume":
            return [ET.Element("source", pool=self.pool, volume=self.volume)]
        disk = parent = ET.Element("disk")
        ET.SubElement(disk, "source", {_PATH_ATTRIBUTES[self.kind]: self.path})
        for image in self.backing:
            parent = ET.SubElement(parent, "backingStore", type=image.kind)
            ET.SubElement(parent, "format", type=image.format)
            ET.SubElement(parent, "source", {_PATH_ATTRIBUTES[image.kind]: image.path})
        return list(disk)

    @property
    def source_xml(self) -> str:
        return "\n".join(ET.tostring(element, "unicode") for element in self.source_elements())


@dataclass(frozen=True, slots=True)
class Wire:
    """An interface: a libvirt network by name, or a macvtap on an interface of the host."""

    mac: str
    network: str | None = None
    macvtap: str | None = None

    @property
    def text(self) -> str:
        """The interface as one word, to compare."""
        there = f"macvtap:{self.macvtap}" if self.macvtap else f"network:{self.network}"
        return f"{self.mac.lower()}@{there}"


@dataclass(frozen=True, slots=True)
class Domain:
    """All that a domain's XML says. `memory` is in MiB, `seed` is (pool, volume)."""

    name: str
    uuid: str
    title: str
    memory: int
    vcpus: int
    virt_type: str
    disks: Sequence[DomainDisk]
    wires: Sequence[Wire]
    seed: DomainDisk | None = None
    cpu: str | None = None
    machine_type: str | None = None
    watchdog: str | None = None
    metadata: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))


def parsed(text: str) -> ET.Element:
    """XML from libvirt, parsed."""
    return ET.fromstring(text)  # noqa: S314 - libvirt's own text, not a user's


def wires(tree: ET.Element) -> tuple[Wire, ...]:
    """The interfaces of a domain, in their order."""
    return tuple(_wire(each) for each in tree.iterfind("devices/interface"))


def _wire(interface: ET.Element) -> Wire:
    mac = _attribute(interface.find("mac"), "address")
    source = interface.find("source")
    if interface.get("type") == "direct":
        return Wire(mac, macvtap=_attribute(source, "dev"))
    name = _attribute(source, "network") or f"{interface.get('type')}:{_any(source)}"
    return Wire(mac, network=name)


def wired(given: Sequence[Wire]) -> str:
    """Interfaces as one text, to compare."""
    return " ".join(each.text for each in given)


def sources(tree: ET.Element) -> dict[str, str]:
    """By device name, what each disk holds: `pool/volume` or a path; "" for an empty drive."""
    found = {}
    for disk in tree.iterfind("devices/disk"):
        source = disk.find("source")
        pool, volume = _attribute(source, "pool"), _attribute(source, "volume")
        found[_attribute(disk.find("target"), "dev")] = f"{pool}/{volume}" if pool else _any(source)
    return found


def upgraded(text: str, disk_of: Callable[[str, str], DomainDisk | None]) -> str | None:
    """The XML of a domain of pgstead 0.4.0 or older, with what it needs to start on any host.

    `disk_of` looks up a pool's volume. A guest that is set up keeps its devices. The result is None
    if nothing has to change.
    """
    tree = parsed(text)
    before = ET.tostring(tree, "unicode")
    for element in tree.findall("devices/disk[@type='volume']"):
        source = element.find("source")
        if source is None or len(source) or source.attrib.keys() != {"pool", "volume"}:
            continue  # An administrator wrote it, and its other settings would be lost.
        disk = disk_of(source.attrib["pool"], source.attrib["volume"])
        if disk is not None and disk.kind != "volume":
            element.set("type", disk.kind)
            kept = [child for child in element if child.tag not in ("source", "backingStore")]
            is_raw = _attribute(element.find("driver"), "type") == "raw"
            element[:] = [*kept, *disk.source_elements()[: 1 if is_raw else None]]
    devices = tree.find("devices")
    if devices is not None and devices.find("video") is None and sources(tree).get(SEED_DEVICE):
        ET.SubElement(ET.SubElement(devices, "video"), "model", type="vga")
    after = ET.tostring(tree, "unicode")
    return None if after == before else after


def tray_is_open(tree: ET.Element) -> bool:
    """Whether the guest has ejected its first boot's disk, which ends that boot."""
    for disk in tree.iterfind("devices/disk"):
        target = disk.find("target")
        if target is not None and target.get("dev") == SEED_DEVICE:
            return target.get("tray") == "open"
    return False


def resized(text: str, *, vcpus: int, memory: int) -> str:
    """The XML of a domain with other processors and memory (MiB); the rest stays."""
    tree = parsed(text)
    for name in ("memory", "currentMemory"):
        element = tree.find(name)
        if element is not None:
            element.text = str(memory)
            element.set("unit", "MiB")
    processors = tree.find("vcpu")
    if processors is not None:
        processors.text = str(vcpus)
        processors.attrib.pop("current", None)
    return ET.tostring(tree, encoding="unicode")


def _attribute(element: ET.Element | None, name: str) -> str:
    return "" if element is None else element.get(name, "")


def _any(element: ET.Element | None) -> str:
    return "" if element is None else next(iter(element.attrib.values()), "")
