"""write_all <JSON: replace files, each in one step; JSON lists [path, text, owner, mode]."""

from __future__ import annotations

import json
import os
import pwd
import sys

from pgstead.agent.common.files import write_durably


def write(path: str, text: str, owner: str, mode: int) -> None:
    os.umask(0o022)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    user = pwd.getpwnam(owner)
    write_durably(path, text, mode, owner=(user.pw_uid, user.pw_gid))


if __name__ == "__main__":
    for file in json.load(sys.stdin):
        try:
            write(*file)
        except OSError as error:
            sys.exit(f"{file[0]}: {error.strerror}")
