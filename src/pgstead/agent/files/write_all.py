"""write_all <JSON: replace files, each in one step; JSON lists [path, text, owner, mode]."""

import json
import os
import pwd
import sys
import tempfile


def write(path: str, text: str, owner: str, mode: int) -> None:
    folder = os.path.dirname(path)
    os.umask(0o022)
    os.makedirs(folder, exist_ok=True)
    os.umask(0o077)
    user = pwd.getpwnam(owner)
    handle, part = tempfile.mkstemp(prefix="." + os.path.basename(path) + ".", dir=folder)
    try:
        with open(handle, "wb") as file:
            file.write(text.encode())
            file.flush()
            os.fchown(handle, user.pw_uid, user.pw_gid)
            os.fchmod(handle, mode)
            os.fsync(handle)
        os.replace(part, path)
    except BaseException:
        os.unlink(part)
        raise


if __name__ == "__main__":
    for one in json.load(sys.stdin):
        write(*one)
