"""The wait events and limits that pgstead's queries name are those of each version."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

import pgstead
from pgstead.operations.imports.checks import low_limits_query
from support.imports import source, sql

PROGRAMS = {
    15: Path("/usr/lib/postgresql/15/bin"),
    **{major: Path(sys.prefix) / f"postgresql-{major}/bin" for major in (17, 18)},
}

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        not all(folder.is_dir() for folder in PROGRAMS.values()),
        reason="PostgreSQL 15, 17 and 18 are not all installed",
    ),
]

COMPARISON = r"(?i)(lower\()?wait_event\)? (?:in|=|is distinct from) (\([^)]*\)|'\w+')"


@pytest.mark.parametrize("major", PROGRAMS)
def test_wait_events_are_spelled_as_in_the_server(major: int) -> None:
    """The program itself is searched, since `pg_wait_events` exists only since 17."""
    program = (PROGRAMS[major] / "postgres").read_bytes()
    code = "".join(file.read_text() for file in Path(pgstead.__file__).parent.rglob("*.py"))
    is_known = {
        name: f"{name}\0".encode() in (program.lower() if lowered else program)
        for lowered, names in re.findall(COMPARISON, code)
        for name in re.findall(r"\w+", names)
    }
    assert "RecoveryWalStream" in is_known
    assert all(is_known.values()), is_known


@pytest.mark.parametrize(
    ("major", "origins"), [(17, "max_replication_slots"), (18, "max_active_replication_origins")]
)
def test_an_import_names_the_limit_of_origins(own_folder: Path, major: int, origins: str) -> None:
    own_folder.chmod(0o755)
    with source(own_folder, PROGRAMS[major], "max_logical_replication_workers = 11") as server:
        advice = sql(server.uri(), f"SELECT ARRAY({low_limits_query(major, 11)})", "postgres")
        assert advice == [f"{origins} to 11", "max_worker_processes to 12"]
        assert sql(server.uri(), low_limits_query(major, 7), "postgres") is None
