"""Copy a server that pgstead does not manage, or rewind to any site, without its configuration."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from pgstead.agent.common.files import write_durably
from pgstead.agent.common.process import run_attached

EMPTIED = ("postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf")
"""Debian keeps three of them elsewhere, and Patroni needs them. What ALTER SYSTEM has set would
override the cluster's settings, such as its archive_command."""

REMOVED = ("postgresql.base.conf", "patroni.dynamic.json", "*.conf.backup", "*.signal")
"""What another Patroni has left, and this one would take for its own."""


def drop_configuration(data: Path) -> None:
    """A file may be a link, so it is never written through."""
    for pattern in (*EMPTIED, *REMOVED):
        for file in data.glob(pattern):
            file.unlink()
    for name in EMPTIED:
        (data / name).touch(0o600)


def rewind_to_any_site(command: list[str]) -> int:
    """Run pg_rewind, which copies the source's configuration too, and put the own one back.

    With the other site's patroni.dynamic.json, this one would take writes after a loss of etcd.
    """
    if "-D" not in command:
        return run_attached(command)
    data = Path(command[command.index("-D") + 1])
    own = {one: one.read_bytes() for name in (*EMPTIED, *REMOVED) for one in data.glob(name)}
    code = run_attached(command)
    drop_configuration(data)
    for file, content in own.items():
        write_durably(file, content)
    return code


def copy() -> int:
    """Patroni passes the password in a file, and removes the folder after a failure."""
    parser = argparse.ArgumentParser()
    for name in ("programs", "source", "port", "slot", "datadir", "connstring"):
        parser.add_argument(f"--{name}", required=True)
    given, _ = parser.parse_known_args()
    command = [f"{given.programs}/pg_basebackup", "--no-password", "--checkpoint=fast"]
    command.append("--status-interval=1")  # within the source's wal_sender_timeout
    command += [f"--pgdata={given.datadir}", f"--dbname={given.connstring}"]
    # The other members copy the standby leader with this method, too, and that has no such slot.
    # It may run on the source's host.
    if {f"host={given.source}", f"port={given.port}"} <= set(given.connstring.split()):
        command.append(f"--slot={given.slot}")
    code = run_attached(command)
    if code == 0:
        drop_configuration(Path(given.datadir))
    return code


if __name__ == "__main__":
    sys.exit(copy())
