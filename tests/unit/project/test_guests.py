"""What every module's and every example's machines are told is valid by others' schemas."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import replace
from email import message_from_string
from pathlib import Path

import pytest

pytest.importorskip("libvirt")

from pgstead.machine import Machine
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.modules.registry import KINDS
from pgstead.platforms.cloud_init.first_boot import Access, whole_user_data
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.script import first_boot_script
from pgstead.platforms.libvirt.domain_xml import BackingImage, Domain, DomainDisk, Wire
from pgstead.platforms.libvirt.drivers.qemu import Qemu
from pgstead.spec import load
from support import apparmor
from support.materials import FakeMaterials

pytestmark = pytest.mark.slow

ACCESS = Access(("ssh-ed25519 BBBB pgstead",), ("PRIVATE\nKEY\n", "ssh-ed25519 CCCC"), ("agent",))
PYTHON = "/usr/bin/python3"
"""The interpreter of Debian's cloud-init."""

CHECK = """
import json, sys
import yaml
from cloudinit.config.schema import SchemaValidationError, validate_cloudconfig_schema
for name, text in json.load(sys.stdin).items():
    try:
        validate_cloudconfig_schema(yaml.safe_load(text), strict=True)
    except SchemaValidationError as error:
        print(name, error)
"""

needs_cloud_init = pytest.mark.skipif(
    shutil.which("cloud-init") is None, reason="cloud-init is not installed"
)
needs_libvirt = pytest.mark.skipif(
    shutil.which("virt-xml-validate") is None, reason="libvirt-clients is missing"
)


@pytest.fixture(scope="session")
def guests(project: Path, examples: Path) -> dict[str, Machine]:
    """Every machine of the golden files' stacks and of the examples, as a guest."""
    golden = sorted((project / "tests" / "golden").glob("*/stack.yaml"))
    shown = [project / "examples" / "libvirt.yaml", *sorted(examples.glob("*.yaml"))]
    found = {}
    for file in [*golden, *shown]:
        stack = load(file, environ={})
        if stack.platform.kind == "local":
            continue
        context = Context(Facts(stack.platform.kind), FakeMaterials())
        for machine in build(stack, context).machines:
            found[f"{file.parent.name}/{file.stem}: {machine.name}"] = _complete(machine)
    return found


def _complete(machine: Machine) -> Machine:
    """As a platform of guests has it: places, and a first user."""
    admin = machine.guest.admin
    named = replace(admin, user=admin.user or "pgstead")
    return conventional(replace(machine, guest=replace(machine.guest, admin=named)))


def _wrong(parts: dict[str, str]) -> str:
    """What cloud-init has against any of those parts."""
    words = [PYTHON, "-c", CHECK]
    done = subprocess.run(
        words, input=json.dumps(parts), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def _parts(name: str, machine: Machine) -> Iterable[tuple[str, str]]:
    data = ("virtio-pgstead-data",) if machine.guest.data_disk else ()
    message = message_from_string(whole_user_data(machine, ACCESS, data_ids=data))
    for part in message.walk():
        if not part.is_multipart():
            text = part.get_payload(decode=True)
            assert isinstance(text, bytes)
            yield f"{name} {part.get_filename()}", text.decode()


def test_every_module_is_among_them(project: Path) -> None:
    folders = {path.parent.name for path in (project / "tests" / "golden").glob("*/stack.yaml")}
    assert set(KINDS) <= folders


@needs_cloud_init
def test_user_data_are_valid_by_cloud_inits_own_schema(guests: dict[str, Machine]) -> None:
    parts = dict(part for name, machine in guests.items() for part in _parts(name, machine))
    assert len(parts) > 2 * len(guests)
    names = {text: name for name, text in parts.items()}  # most machines share the long parts
    assert _wrong({name: text for text, name in names.items()}) == ""


@needs_cloud_init
def test_no_first_boot_opens_the_watchdog(guests: dict[str, Machine]) -> None:
    """That would start it, and it would reset the machine."""
    scripts = [first_boot_script(machine, ("data",)) for machine in guests.values()]
    lines = {line for script in scripts for line in script.splitlines() if "/dev/watchdog" in line}
    assert lines == {"if ! [ -e /dev/watchdog ]; then"}


def test_cloud_inits_schema_refuses_what_is_wrong() -> None:
    assert "packages" in _wrong({"it": "#cloud-config\npackages: 7\n"})


def _domain(machine: Machine) -> Domain:
    guest = machine.guest
    bases = [BackingImage("/pool/image", "qcow2"), BackingImage("/dev/vg/base", "raw", "block")]
    disks = [DomainDisk("default", "os", "qcow2", "vda", "os", True, "/pool/os", backing=bases)]
    if guest.data_disk is not None:
        disks.append(
            DomainDisk("vg", "data", "raw", "vdb", "data", path="/dev/vg/data", kind="block")
        )
    wires = [
        Wire(nic.mac or "52:54:00:00:00:01", nic.network_name or nic.network_id, nic.macvtap)
        for nic in guest.nics
    ]
    return Domain(
        name=machine.name,
        uuid="6b2f4c2e-6c1b-5c52-9d3a-4c9f2c1f7a55",
        title=machine.name,
        memory=guest.size.memory,
        vcpus=guest.size.vcpus,
        virt_type="kvm",
        disks=disks,
        wires=wires,
        seed=DomainDisk("default", "seed.iso", "raw", "sda", "", path="/pool/seed.iso"),
        cpu="host-passthrough",
        watchdog=guest.watchdog if guest.watchdog != "softdog" else None,
        metadata={"machine": machine.name},
    )


@needs_libvirt
def test_domains_are_valid_by_libvirts_schema(guests: dict[str, Machine], tmp_path: Path) -> None:
    for number, (name, machine) in enumerate(guests.items()):
        file = tmp_path / f"{number}.xml"
        file.write_text(Qemu().xml(_domain(machine)), encoding="utf-8")
        words = ["virt-xml-validate", str(file), "domain"]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{name}: {done.stdout}{done.stderr}"


@pytest.mark.skipif(not apparmor.HELPER.exists(), reason="libvirt-daemon is missing")
def test_apparmor_allows_the_disks_of_each_kind_of_domain(guests: dict[str, Machine]) -> None:
    """The files do not exist, so the profile's generator can only go by the domain."""
    kinds = {
        (len(domain.disks), domain.watchdog, *(bool(wire.macvtap) for wire in domain.wires)): domain
        for domain in map(_domain, guests.values())
    }
    assert len(kinds) >= 4
    for domain in kinds.values():
        wanted = dict.fromkeys(("/pool/image", "/dev/vg/base", "/pool/seed.iso"), "rk")
        wanted |= {disk.path: "rwk" for disk in domain.disks}
        assert wanted.items() <= apparmor.allowed(Qemu().xml(domain)).items()
