"""From a root file system to a qcow2 that boots under BIOS and UEFI.

The partitions are numbered and placed as in Debian's cloud images: the root file system as
partition 1, GRUB's second stage for BIOS as 14 and the EFI system partition as 15. The root is
last on the disk, so that growpart extends it to the end of a larger one.
"""

from __future__ import annotations

import os
import struct
from dataclasses import dataclass
from pathlib import Path

from pgstead.errors import CommandFailed, PlatformError, SpecError
from pgstead.image.overlay import EFI_LABEL, GRUB_CONFIG, ROOT_LABEL
from pgstead.image.recipe import Recipe
from pgstead.image.root import Work, inside
from pgstead.image.tools import program
from pgstead.programs import GRUB
from pgstead.run import run

SECTOR = 512
MIB = 1024**2 // SECTOR
"""Sectors in a MiB."""

LINUX = "0FC63DAF-8483-4772-8E79-3D69D8477DE4"
BIOS_BOOT = "21686148-6449-6E6F-744E-656564454649"
EFI_SYSTEM = "C12A7328-F81F-11D2-BA4B-00A0C93EC93B"


@dataclass(frozen=True, slots=True)
class Partition:
    """A partition: number, first sector, length in sectors, type."""

    number: int
    start: int
    sectors: int
    kind: str

    @property
    def offset(self) -> int:
        """Bytes from the start of the disk."""
        return self.start * SECTOR

    @property
    def size(self) -> int:
        """Bytes."""
        return self.sectors * SECTOR


@dataclass(frozen=True, slots=True)
class Layout:
    """The disk's partitions. `sectors` is the length of the disk."""

    sectors: int
    root: Partition
    bios: Partition
    efi: Partition

    @property
    def size(self) -> int:
        """Bytes of the whole disk."""
        return self.sectors * SECTOR


def layout(gib: int) -> Layout:
    sectors = gib * 1024 * MIB
    start = 128 * MIB
    return Layout(
        sectors=sectors,
        # The last MiB is left to the second copy of the partition table.
        root=Partition(1, start, sectors - start - MIB, LINUX),
        bios=Partition(14, 1 * MIB, 3 * MIB, BIOS_BOOT),
        efi=Partition(15, 4 * MIB, 124 * MIB, EFI_SYSTEM),
    )


def table(plan: Layout, recipe: Recipe) -> str:
    """The partition table as sfdisk(8) reads it."""
    head = f"label: gpt\nlabel-id: {recipe.identifier('disk')}\nfirst-lba: {MIB}\n"
    return head + "".join(
        f"/dev/image{part.number}: start={part.start}, size={part.sectors}, type={part.kind}, "
        f"uuid={recipe.identifier(f'partition {part.number}')}\n"
        for part in (plan.root, plan.bios, plan.efi)
    )


SECONDS = 900.0
EVERYBODY_WRITES = 0o666


def make_disk(recipe: Recipe, work: Work) -> Path:
    """A raw disk image that boots, with the root file system in it; gives its path."""
    plan = layout(recipe.size)
    disk = work.folder / "disk.raw"
    with disk.open("wb") as file:
        file.truncate(plan.size)
    run([program("sfdisk"), "--quiet", "--wipe=always", disk], stdin=table(plan, recipe))
    _fill(disk, plan, recipe, work)
    install_boot(disk, plan, recipe, work.folder)
    return disk


def compress(disk: Path, target: Path) -> None:
    """Make a compressed qcow2 of a raw disk image."""
    words: list[str | Path] = [
        "convert",
        "-c",
        "-O",
        "qcow2",
        "-o",
        "compression_type=zstd",
        disk,
        target,
    ]
    run([program("qemu-img"), *words], timeout=SECONDS)


def _fill(disk: Path, plan: Layout, recipe: Recipe, work: Work) -> None:
    """Make the root's file system with everything in it."""
    root = plan.root
    extended = (
        f"offset={root.offset},lazy_itable_init=1,lazy_journal_init=1,"
        f"hash_seed={recipe.identifier('hash seed')}"
    )
    # GRUB 2.06 cannot read file systems with the feature that is taken away.
    words: list[str | Path] = ["-q", "-F", "-L", ROOT_LABEL, "-O", "^metadata_csum_seed"]
    words += ["-U", str(recipe.identifier("root")), "-E", extended, "-d", work.root]
    disk.chmod(EVERYBODY_WRITES)  # without root, the one who writes is another user
    try:
        run(
            inside(program("mkfs.ext4"), *words, disk, f"{root.sectors * SECTOR // 1024}k"),
            env={**os.environ, "SOURCE_DATE_EPOCH": str(work.time)},
            timeout=SECONDS,
        )
    except CommandFailed as error:
        if "allocate block" not in error.message:
            raise
        raise SpecError(
            f"what the image holds does not fit into {recipe.size} GiB",
            hint="give a larger --size",
        ) from error


# GRUB is put in place without grub-install, which wants a block device. The two block lists that
# it would write are at fixed places (GRUB's include/grub/i386/pc/boot.h):
#
# - boot.img, the first sector: at 0x5c the sector of the second stage, 8 bytes; at 0x66 a jump
#   that only floppy disks need, replaced by two no-operations; the rest, from 0x1b8, belongs to
#   the partition table.
# - core.img, the second stage: the last 12 bytes of its first sector say where the rest of it
#   begins (8 bytes), how many sectors it has (2) and the segment it is loaded to (2).

KERNEL_SECTOR = 0x5C
DRIVE_CHECK = 0x66
TABLE = 0x1B8
"""Where the disk's signature and the partition table of the first sector begin."""

BLOCK_LIST = SECTOR - 12

MODULES = (
    *("part_gpt", "ext2", "fat", "search", "search_label", "normal", "configfile"),
    *("linux", "serial", "terminal", "echo", "test", "reboot", "halt"),
)

EARLY = f"""\
search --no-floppy --label {ROOT_LABEL} --set=root
set prefix=($root)/boot/grub
configfile /{GRUB_CONFIG}
"""


def install_boot(disk: Path, plan: Layout, recipe: Recipe, folder: Path) -> None:
    """Make the disk image boot under BIOS and UEFI; `folder` takes intermediate files."""
    early = folder / "early.cfg"
    early.write_text(EARLY, encoding="ascii")
    core = _grub("i386-pc", folder / "core.img", early, "biosdisk")
    _install_bios(disk, plan.bios, core)
    efi = _grub("x86_64-efi", folder / "BOOTX64.EFI", early)
    _install_efi(disk, plan.efi, efi, recipe, folder)


def patched_boot(boot: bytes, first: bytes, sector: int) -> bytes:
    """The disk's first sector: GRUB's first stage, with the partition table that is in `first`.

    `sector` is where the second stage begins.
    """
    code = bytearray(boot[:SECTOR])
    struct.pack_into("<Q", code, KERNEL_SECTOR, sector)
    code[DRIVE_CHECK : DRIVE_CHECK + 2] = b"\x90\x90"
    code[TABLE:] = first[TABLE:SECTOR]
    return bytes(code)


def patched_core(core: bytes, sector: int) -> bytes:
    """The second stage, in one piece from `sector` on."""
    code = bytearray(core)
    following = -(-len(core) // SECTOR) - 1
    struct.pack_into("<QH", code, BLOCK_LIST, sector + 1, following)
    return bytes(code)


def _install_bios(disk: Path, place: Partition, core_image: Path) -> None:
    boot = (GRUB / "i386-pc" / "boot.img").read_bytes()
    core = patched_core(core_image.read_bytes(), place.start)
    if len(core) > place.size:
        raise PlatformError(f"GRUB's second stage has {len(core)} bytes, but only {place.size} fit")
    with disk.open("r+b") as file:
        first = file.read(SECTOR)
        file.seek(0)
        file.write(patched_boot(boot, first, place.start))
        file.seek(place.offset)
        file.write(core)


def _install_efi(disk: Path, place: Partition, grub: Path, recipe: Recipe, folder: Path) -> None:
    system = folder / "efi.img"
    with system.open("wb") as file:
        file.truncate(place.size)
    volume = f"{recipe.identifier('efi').int & 0xFFFFFFFF:08x}"
    run([program("mkfs.vfat"), "-F", "32", "-n", EFI_LABEL, "-i", volume, system])
    run([program("mmd"), "-i", system, "::/EFI", "::/EFI/BOOT"])
    run([program("mcopy"), "-i", system, grub, "::/EFI/BOOT/BOOTX64.EFI"])
    with disk.open("r+b") as file:
        file.seek(place.offset)
        file.write(system.read_bytes())


def _grub(target: str, path: Path, early: Path, *more: str) -> Path:
    words: list[str | Path] = [
        "-O",
        target,
        "-p",
        "/boot/grub",
        "-c",
        early,
        "-o",
        path,
        *more,
        *MODULES,
    ]
    run([program("grub-mkimage"), *words])
    return path
