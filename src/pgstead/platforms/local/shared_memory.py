"""Free the shared memory that a killed PostgreSQL leaves behind.

PostgreSQL frees it at its next start. If there is none, since its data is deleted, it would stay
until the system restarts: megabytes, and one of the 4096 segments that Linux allows (sysvipc(7)).
"""

from __future__ import annotations

import shlex
from contextlib import suppress
from pathlib import Path

from pgstead.errors import PgsteadError
from pgstead.platforms.local.account import Account
from pgstead.platforms.local.files import read_file
from pgstead.run import run

_OPTIONS = ("-F", "-c", "config_file=/dev/null", "-c", "shared_buffers=1MB")
"""Without the server's own settings, which may ask for gigabytes, and without fsync."""


def release(folder: Path, account: Account) -> None:
    """Free what killed servers left whose data is below that folder. The data is unusable then.

    Servers that end by themselves free their memory, and remove `postmaster.pid`.
    """
    for file in folder.rglob("postmaster.pid"):
        file.unlink()  # its process is gone, and another may have that id by now
        _start_for_a_moment(file.parent, account)


def _start_for_a_moment(data: Path, account: Account) -> None:
    """Have PostgreSQL start and end at once.

    It first frees what the server before it left. Then it refuses to be a standby in single-user
    mode, so it does not recover data that is about to be deleted.
    """
    words = shlex.split(read_file(data / "postmaster.opts") or "")
    if not words:
        return
    (data / "standby.signal").touch()
    with suppress(PgsteadError):  # the data is deleted even if its memory cannot be freed
        run([words[0], "--single", *_OPTIONS, "-D", data], user=account.user, cwd=data, check=False)
