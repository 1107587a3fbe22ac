"""The script by which PostgreSQL fetches WAL, with a pgBackRest that only notes its calls."""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path

import pytest

from pgstead.modules.parts.scripts import script

pytestmark = pytest.mark.backups


@pytest.mark.parametrize(
    ("started_ago", "fenced_ago", "strict", "asks"),
    [
        (3600, None, "", True),
        (3600, 1, "", False),
        (3600, 120, "", True),
        (3600, 1, "own", True),
        (20, 30, "", True),
    ],
)
def test_only_a_standby_in_a_failover_does_without_the_archive(
    tmp_path: Path, started_ago: int, fenced_ago: int | None, strict: str, *, asks: bool
) -> None:
    started = tmp_path / "postmaster.opts"
    started.touch()
    os.utime(started, (time.time() - started_ago,) * 2)
    pgbackrest, fenced = tmp_path / "pgbackrest", tmp_path / "fenced"
    pgbackrest.write_text("#!/bin/sh\ntouch asked\nexit 1\n")
    pgbackrest.chmod(0o755)
    if fenced_ago is not None:
        fenced.touch()
        os.utime(fenced, (time.time() - fenced_ago,) * 2)
    places = ("python", "program", "program_settings", "conf", "notes", "data", "programs")
    values = dict.fromkeys(places, tmp_path) | {"folders": [""], "queue": 1, "processes": 1}
    values |= {"paired": False, "second_conf": None}
    text = script(
        "backups/pgbackrest.sh.j2", pgbackrest=pgbackrest, fenced=fenced, **values
    ).content
    done = subprocess.run(
        ["/bin/sh", "-c", text, "script", "get", "0" * 23 + "1", "segment"],
        cwd=tmp_path,
        env={**os.environ, "strict": strict},
        check=False,
    )
    assert (done.returncode, (tmp_path / "asked").exists()) == (1, asks)
