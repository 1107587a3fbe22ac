"""Known traits of Ubuntu, which the tests cannot get, for a Debian image."""

from __future__ import annotations

ADMIN = "admin"
"""A group of its cloud images, and the user that `pgstead init` writes."""

BLACKLIST = "blacklist i6300esb\nblacklist softdog\n"
"""Its kernel packages have such a line for the driver of each watchdog."""


def os_release(version: str) -> str:
    return (
        f'PRETTY_NAME="Ubuntu {version} LTS"\nNAME="Ubuntu"\nVERSION_ID="{version}"\n'
        "ID=ubuntu\nID_LIKE=debian\n"
    )


LIKE_UBUNTU = {
    "/usr/lib/os-release": os_release("24.04"),
    "/usr/lib/modprobe.d/blacklist_linux.conf": BLACKLIST,
    "/etc/group": lambda groups: f"{groups}{ADMIN}:x:800:\n",
}
"""For a `changed_image`: the name of Ubuntu 24.04, its blacklist and its group."""
