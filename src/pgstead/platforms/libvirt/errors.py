"""libvirt's errors, with hints on what to do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import libvirt

from pgstead import debug_log
from pgstead.errors import PlatformError

APPARMOR = (
    "AppArmor refuses a file of this machine, and `journalctl -g apparmor` on the host names it:"
    " keep each disk, and every image that it is based on, in a storage pool outside system folders"
    " such as /etc, /boot and /usr"
)
PERMISSION = (
    "the emulator's user (libvirt-qemu) needs the permission x for every folder above the volume:"
    " check with `namei -l` on the host. If `journalctl -g apparmor` there names the file, put it"
    " and every image that is based on it into a storage pool"
)
RUNS = "see that libvirtd runs there and that `virsh -c URI uri` answers"
OLD_SIGNATURE = (
    "LVM found a deleted volume's remains, and this libvirt cannot tell it to go on: set"
    " wipe_signatures_when_zeroing_new_lvs = 0 in /etc/lvm/lvm.conf on that host"
)
TOO_LARGE = "the host has too little memory: give the machine less, or use another host"
DENIED = "become a member of the group libvirt on that host, or connect as root"

_HINTS = {
    libvirt.VIR_ERR_AUTH_FAILED: DENIED,
    libvirt.VIR_ERR_AUTH_CANCELLED: DENIED,
    libvirt.VIR_ERR_AUTH_UNAVAILABLE: DENIED,
    libvirt.VIR_ERR_ACCESS_DENIED: DENIED,
    libvirt.VIR_ERR_OPERATION_DENIED: DENIED,
    libvirt.VIR_ERR_NO_SUPPORT: "this libvirt driver cannot do that; use qemu:///system",
}


def quiet() -> None:
    """Stop libvirt from printing errors, which are raised as well."""
    libvirt.registerErrorHandler(lambda _context, _error: None, None)


@contextmanager
def explained(what: str, host: str) -> Iterator[None]:
    """Turn libvirt's errors into a `PlatformError`: `<what> on <host>: <why>`."""
    with debug_log.call(f"libvirt on {host}: {what}"):
        try:
            yield
        except libvirt.libvirtError as error:
            raise translated(error, what, host) from None


def translated(error: libvirt.libvirtError, what: str, host: str) -> PlatformError:
    """The error for a failed call, with a hint where there is one."""
    text = str(error.get_error_message() or error)
    return PlatformError(f"{what} on {host}: {text}", hint=_hint(error.get_error_code(), text))


_WORDS = (
    (("apparmor",), APPARMOR),
    (("permission denied", "socket"), DENIED),
    (("permission denied",), PERMISSION),
    (
        ("pools for backing 'volume' disks",),
        "name a pool of files or of LVM volumes in platform.pool",
    ),
    (("failed to connect to",), RUNS),
    (("cannot recv data",), RUNS),
    (("lvcreate", "signature"), OLD_SIGNATURE),
    (("no space left",), "free space in the storage pool: `virsh pool-info`, `virsh vol-list`"),
    (("cannot set up guest memory",), TOO_LARGE),
    (("cannot allocate memory",), TOO_LARGE),
)
"""Words in error messages, in small letters, and what to do; the first match counts."""


def _hint(code: int, text: str) -> str | None:
    lower = text.lower()
    for words, hint in _WORDS:
        if all(word in lower for word in words):
            return hint
    return _HINTS.get(code)


def there_are(found: Iterator[str] | list[str]) -> str:
    """A hint that lists what exists."""
    listed = ", ".join(sorted(found))
    return f"there are: {listed}" if listed else "there are none"
