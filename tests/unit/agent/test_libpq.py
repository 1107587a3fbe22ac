"""The promotion guard finds a libpq, or no member could be promoted."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from pgstead import agent
from support.agent_package import install_package

PROGRAM = """
import sys
sys.path.insert(0, sys.argv[1])
from pgstead.agent.daemon import libpq
from pgstead.agent.daemon.member import LocalMember, Tls
libpq._SYSTEM_LIBPQ = "libpq.so.absent"
member = LocalMember("a", "shop", "", 5432, "", sys.argv[2], "", "postgres", "", Tls(""))
try:
    libpq.SqlSession(member).rows("SELECT")
except libpq.SqlError as error:
    print(error)
"""


def test_a_system_without_libpq_takes_that_of_patronis_driver(tmp_path: Path) -> None:
    install_package(tmp_path / "agent/current", agent.package())
    argv = [sys.executable, "-IS", "-c", PROGRAM, tmp_path / "agent/current", tmp_path]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert f'socket "{tmp_path}/.s.PGSQL.5432" failed' in done.stdout
