"""read PATH...: print mode, owner and base64 text of each file on a line; `-` for a missing one."""

from __future__ import annotations

import binascii
import os
import pwd
import stat
import sys
from contextlib import suppress

from pgstead.agent.files.paths import pinned


def encoded(place: str) -> str:
    with open(place, "rb") as file:
        return binascii.b2a_base64(file.read(), newline=False).decode()


def line_of(path: str) -> str:
    with suppress(FileNotFoundError, NotADirectoryError), pinned(path) as place:
        status = os.stat(place)
        if stat.S_ISREG(status.st_mode):
            owner = str(status.st_uid)
            with suppress(KeyError):
                owner = pwd.getpwuid(status.st_uid).pw_name
            return f"{stat.S_IMODE(status.st_mode):o} {owner} {encoded(place)}"
    return "-"


if __name__ == "__main__":
    try:
        print(*map(line_of, sys.argv[1:]), sep="\n")
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
