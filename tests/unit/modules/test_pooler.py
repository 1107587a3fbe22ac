"""PgBouncer is started with what its version can do, and not at all with known holes."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from pgstead.modules.parts.scripts import script


@pytest.mark.parametrize(
    ("version", "package", "told"),
    [
        ("1.18.0", "1.18.0-1+deb12u2", "session"),
        ("1.18.0", "1.18.0-1+deb12u1", None),
        ("1.24.1", "1.24.1-1+deb13u3", "transaction"),
        ("1.24.1", "1.24.1-1+deb13u2", None),
        ("1.26.1", "1.26.1-1.pgdg12+1", "transaction"),
        ("1.26.0", "", None),
        ("1.26.1", "", "transaction"),
    ],
)
def test_a_version_does_what_it_can(
    tmp_path: Path, version: str, package: str, told: str | None
) -> None:
    program, asked = tmp_path / "pgbouncer", tmp_path / "dpkg-query"
    program.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && echo "PgBouncer {version}" || echo ran\n'
    )
    asked.write_text(f"#!/bin/sh\n[ -n '{package}' ] && echo '{package}'\n")
    for one in (program, asked):
        one.chmod(0o755)
    file = script(
        "pooler/pgbouncer.sh.j2",
        program=str(program),
        mode="auto",
        version_file=tmp_path / "version.ini",
        log_pipe=tmp_path / "log",
        pause_seconds=1,
        files=1000,
        configuration="pgstead.ini",
    )
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    done = subprocess.run(
        ["sh", "-c", file.content], env=environment, capture_output=True, text=True, check=False
    )
    if told is None:
        assert (done.returncode, done.stdout) == (1, "")
        assert "CVE" in done.stderr
    else:
        assert (done.returncode, done.stdout) == (0, "ran\n"), done.stderr
        assert f"pool_mode = {told}\n" in (tmp_path / "version.ini").read_text()
