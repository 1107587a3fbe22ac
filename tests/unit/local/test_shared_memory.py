"""What a killed PostgreSQL left: a real one is killed in `acceptance/changes/test_power.py`."""

import getpass
import os
from pathlib import Path

from pgstead.platforms.local import shared_memory
from pgstead.platforms.local.account import Account

ME = Account(getpass.getuser(), os.getuid(), os.getgid(), Path.home(), switch=False)


def test_its_own_program_is_started_on_the_data_as_a_standby(tmp_path: Path) -> None:
    data = tmp_path / "db-1" / "data"
    data.mkdir(parents=True)
    program = tmp_path / "postgres"
    program.write_text('#!/bin/sh\necho "$@" >said\nls >>said\nexit 1\n')
    program.chmod(0o755)
    (data / "postmaster.pid").write_text("4711\n")
    (data / "postmaster.opts").write_text(f'{program} "-D" "{data}" "-c" "port=5432"\n')
    shared_memory.release(tmp_path, ME)
    words, *files = (data / "said").read_text().splitlines()
    assert words.startswith("--single ")
    assert words.endswith(f"-D {data}")
    assert "standby.signal" in files
    assert "postmaster.pid" not in files


def test_data_is_given_up_without_its_program_too(tmp_path: Path) -> None:
    for name, options in (("one", None), ("two", ""), ("three", "/nowhere/postgres -D x")):
        data = tmp_path / name
        data.mkdir()
        (data / "postmaster.pid").write_text("4711\n")
        if options is not None:
            (data / "postmaster.opts").write_text(options)
    shared_memory.release(tmp_path, ME)
