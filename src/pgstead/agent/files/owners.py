"""owners PATH OWNER MODE...: create folders with their owners and modes, or give files theirs.

MODE is octal for a folder, and `-` for a file. OWNER is `USER` or `USER:GROUP`.
"""

from __future__ import annotations

import grp
import os
import pwd
import stat
import sys

from pgstead.agent.files.paths import pinned


def ids_of(owner: str) -> tuple[int, int]:
    """The numbers of `USER:GROUP`, or of a user and its own group. Raises `OSError`."""
    name, _, group = owner.partition(":")
    try:
        user = pwd.getpwnam(name)
        return user.pw_uid, grp.getgrnam(group).gr_gid if group else user.pw_gid
    except KeyError:
        raise OSError(0, f"there is no user {owner}") from None


def give(path: str, owner: str, mode: str) -> None:
    ids = ids_of(owner)
    with pinned(path, create=mode != "-") as place:
        if mode == "-":
            os.chown(place, *ids)
            return
        status = os.stat(f"{place}/.")
        if (status.st_uid, stat.S_IMODE(status.st_mode)) != (ids[0], int(mode, 8)):
            os.chown(place, *ids)
            os.chmod(place, int(mode, 8))


if __name__ == "__main__":
    for at in range(1, len(sys.argv), 3):
        try:
            give(*sys.argv[at : at + 3])
        except OSError as error:
            sys.exit(f"{sys.argv[at]}: {error.strerror}")
