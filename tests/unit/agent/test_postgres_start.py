"""The script by which Patroni starts PostgreSQL, with a server that only prints its arguments."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from pgstead.agent.patroni.skipped_timelines import PLACEHOLDER
from pgstead.modules.parts.scripts import script

REAL, SKIPPED = "1\t0/6000000\tno recovery target specified\n", f"{PLACEHOLDER}\n"
START, QUESTION = ("--config-file=a file", "--port=5432"), ("-C", "port")


@pytest.mark.parametrize(
    ("histories", "options", "left"),
    [
        ([], START, 0),
        ([REAL, SKIPPED, SKIPPED], START, 1),
        ([SKIPPED, ""], START, 0),
        ([SKIPPED, SKIPPED + REAL, SKIPPED], START, 2),
        ([REAL, SKIPPED], QUESTION, 2),
    ],
)
def test_only_a_start_removes_the_placeholders_that_no_timeline_follows(
    tmp_path: Path, histories: list[str], options: tuple[str, ...], left: int
) -> None:
    data = tmp_path / "the data"
    (data / "pg_wal").mkdir(parents=True)
    files = [data / f"pg_wal/{number + 9:08X}.history" for number in range(len(histories))]
    for file, text in zip(files, histories, strict=True):
        file.write_text(text)
    text = script("patroni/postgres.sh.j2", postgres="echo", placeholder=PLACEHOLDER).content
    argv = ["-D", str(data), *options]
    done = subprocess.run(
        ["/bin/sh", "-c", text, "postgres", *argv], capture_output=True, text=True, check=True
    )
    assert (done.stdout, done.stderr) == (" ".join(argv) + "\n", "")
    assert sorted(data.glob("pg_wal/*")) == files[:left]
