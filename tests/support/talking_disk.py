"""A disk for virtual machines of tests: it writes a text to the serial console, and no more."""

from __future__ import annotations

import subprocess
from pathlib import Path

SAYS = "the disk is read"

# 16-bit code, loaded at 0x7c00; the text follows it and ends with a zero.
_PROGRAM = bytes.fromhex(
    "31c0 8ed8 fc"  # xor ax, ax; mov ds, ax; cld
    "be227c"  # mov si, 0x7c22: the text
    "ac 84c0 7411"  # next: lodsb; test al, al; jz end
    "88c4 bafd03"  # mov ah, al; mov dx, 0x3fd: the line's status
    "ec a820 74fb"  # ready: in al, dx; test al, 0x20; jz ready
    "b2f8 88e0 ee ebea"  # mov dl, 0xf8: its data; mov al, ah; out dx, al; jmp next
    "fa f4 ebfd"  # end: cli; hlt; jmp end + 1
)


def talking_disk(says: str = SAYS) -> bytes:
    """1 MiB, as a BIOS passes over a disk of a single sector."""
    sector = (_PROGRAM + f"{says}\r\n".encode()).ljust(510, b"\0") + b"\x55\xaa"
    return sector.ljust(1024 * 1024, b"\0")


def talking_qcow2(file: Path, says: str = SAYS) -> Path:
    """Write the disk as a qcow2 image."""
    raw = file.with_suffix(".raw")
    raw.write_bytes(talking_disk(says))
    subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, file], check=True)
    return file
