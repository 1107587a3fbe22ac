"""What becomes of data volumes: kept, put aside, or deleted, and never taken for another's."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.engine.resource import Data
from pgstead.errors import Refused
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.script import LABEL, first_boot_script
from pgstead.platforms.libvirt import data, volumes
from support.formatting import prepare, run_on, tag
from support.libvirt import why_not
from support.libvirt_stack import LibvirtStack, run
from support.machines import machine

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
]


ADDRESS = "machine.thing-1"


def delete(stack: LibvirtStack, fate: Data) -> list[str]:
    """Remove the machine, as an `up` does from whose stack file it went."""
    titles = run(stack.platform().delete(stack.records[ADDRESS], data=fate))
    del stack.records[ADDRESS]
    stack.guests.clear()
    return titles


@pytest.mark.guards_data
def test_data_put_aside_is_never_found_again(stack: LibvirtStack) -> None:
    stack.up(machine())
    (first,) = (name for name in stack.volumes() if "-data-" in name)
    titles = delete(stack, Data.ASIDE)
    assert titles[-1].endswith(f"its data stays in default/{first}, and is not used again")
    assert {first, f"{first}.aside"} <= stack.volumes()
    assert stack.platform().kept() == (Path("default") / first,)
    stack.up(machine())
    assert f"{first}.2" in stack.volumes(), "another volume, as often as it takes"
    assert stack.platform().kept() == (Path("default") / first,), "the new one is in use"
    delete(stack, Data.ASIDE)
    assert len(stack.platform().kept()) == 2
    stack.up(machine())
    stack.destroy(Data.DELETE)
    assert stack.volumes() <= {"base.img"}
    assert stack.platform().kept() == ()


@pytest.mark.guards_data
def test_data_that_is_kept_is_told_and_found_again(stack: LibvirtStack) -> None:
    stack.up(machine())
    (first,) = (name for name in stack.volumes() if "-data-" in name)
    assert stack.platform().kept() == (), "it is in use"
    delete(stack, Data.KEEP)
    assert stack.platform().kept() == (Path("default") / first,)
    (host,) = stack.platform().deployment.hosts
    found = volumes.find(host, "default", first)
    assert found is not None
    stack.up(machine())
    assert [name for name in stack.volumes() if "-data-" in name] == [first]


@pytest.mark.guards_data
def test_a_machine_that_is_gone_is_known_to_have_data(stack: LibvirtStack) -> None:
    """So that a member is made around its data, rather than removed from its cluster."""
    stack.up(machine())
    platform = stack.platform()
    assert not platform.keeps_data("thing-1"), "nothing was written yet"
    (host,) = platform.deployment.hosts
    where = data.own(host, stack.records[ADDRESS].place, "data")
    assert where is not None
    path = volumes.existing(host, *where).path
    run(platform.delete(stack.records[ADDRESS], data=Data.KEEP))
    stack.daemon.inside(["qemu-io", "-f", "qcow2", "-c", "write 0 2M", path])
    stack.connection.storagePoolLookupByName("default").refresh()
    assert platform.keeps_data("thing-1")
    run(platform.delete(stack.records[ADDRESS], data=Data.ASIDE))
    assert not platform.keeps_data("thing-1"), "aside it is nobody's"
    assert not platform.keeps_data("thing-2")


@pytest.mark.guards_data
def test_a_lost_volume_with_the_only_copy_is_not_made_anew(stack: LibvirtStack) -> None:
    """Whoever lost machine and disk is told, instead of being given an empty one."""
    stack.up(machine())
    platform = stack.platform()
    resource = replace(stack.resource_of(machine()), only_copy=True)
    run(platform.delete(stack.records[ADDRESS], data=Data.DELETE))
    stack.records[ADDRESS] = replace(stack.records[ADDRESS], status="creating")
    with pytest.raises(Refused, match=r"the data disk of thing-1 .* is gone"):
        run(platform.create(resource, {}))


def test_reused_space_is_cleared_once_even_after_an_interruption(
    stack: LibvirtStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A raw file with an old file system stands for a new logical volume."""
    create, disks = volumes.make, list[Path]()

    def create_and_end(*arguments: Any) -> None:
        disks.append(Path(create(*arguments).path))
        run_on(disks[0], 'mkfs.ext4 -q -L former "$1"').check_returncode()
        raise InterruptedError

    def make_disks() -> None:
        next(iter(stack.platform().create(stack.resource_of(machine()), {}))).run()

    make_disks()  # the system's disk, while the pool is still a folder
    (name,) = (name for name in stack.volumes() if "-data-" in name)
    volumes.remove(*stack.platform().deployment.hosts, "default", name)
    monkeypatch.setattr(volumes, "kind_of", lambda _: "logical")
    monkeypatch.setattr(volumes, "make", create_and_end)
    with pytest.raises(InterruptedError):
        make_disks()
    make_disks()
    (disk,) = disks
    prepare(disk, first_boot_script(conventional(machine()), ("data",))).check_returncode()
    assert tag(disk, "LABEL") == LABEL
    make_disks()  # no state says that it has data now
    assert tag(disk, "LABEL") == LABEL
    assert f"{name}{data.NEW}" not in stack.volumes()
    monkeypatch.undo()
    stack.up(machine())


def test_an_upload_that_was_cut_off_begins_again(
    stack: LibvirtStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = stack.folder / "image.raw"
    image.write_bytes(b"x" * 4096)
    (host,) = stack.platform().deployment.hosts
    suffix, send = stack.platform().deployment.naming.image_suffix, volumes._send

    def cut_off(host: Any, handle: Any, content: Any, size: int) -> None:
        if size == image.stat().st_size:
            handle.delete = lambda _flags: None  # a killed process cleans nothing up
            raise KeyboardInterrupt
        send(host, handle, content, size)

    with monkeypatch.context() as killed:
        killed.setattr(volumes, "_send", cut_off)
        with pytest.raises(KeyboardInterrupt):
            volumes.upload_image(host, "default", image, suffix)
    assert volumes.image_name(image, suffix) in stack.volumes()
    volume = volumes.upload_image(host, "default", image, suffix)
    assert Path(volume.path).read_bytes() == image.read_bytes()
    assert [name for name in stack.volumes() if name.endswith(suffix)] == [volume.name]


def test_an_image_that_was_uploaded_elsewhere_goes_too(stack: LibvirtStack) -> None:
    """Its machine is forgotten by the time that the last of the stack goes."""
    image = stack.folder / "image.raw"
    image.write_bytes(b"x" * 512)
    (host,) = stack.platform().deployment.hosts
    suffix = stack.platform().deployment.naming.image_suffix
    volumes.upload_image(host, "default", image, suffix)
    stack.settings = {"pool": "other"}
    stack.platform().dispose(data=Data.KEEP)
    stack.settings = {}
    assert not any(name.endswith(suffix) for name in stack.volumes())


@pytest.mark.guards_data
def test_other_stacks_data_is_not_seen(stack: LibvirtStack) -> None:
    stack.up(machine())
    other = replace(stack, stack_id="another", records={})
    assert other.platform().kept() == ()
    other.platform().dispose(data=Data.DELETE)
    assert any("-data-" in name for name in stack.volumes())
