"""Finds a server's processes in /proc, also if the server runs in a container."""

from __future__ import annotations

import os
from contextlib import suppress

from pgstead.agent.common.files import read_text
from pgstead.agent.common.pgdata import read_postmaster


class ServerProcesses:
    """Those of the server with that data directory. `postmaster` is "0" while it does not run."""

    def __init__(self, data: str) -> None:
        self._data, self.postmaster = data, "0"

    def children(self) -> set[str]:
        """The ids of the postmaster's children. It looks for a new postmaster if need be."""
        if not self._is_postmaster(self.postmaster):
            self.postmaster = next(filter(self._is_postmaster, os.listdir("/proc")), "0")
        pid = self.postmaster
        return set(read_proc(f"{pid}/task/{pid}/children").split())

    def _is_postmaster(self, pid: str) -> bool:
        """In a container, its postmaster.pid has the last of its ids."""
        with suppress(OSError):
            if os.path.samefile(self._data, f"/proc/{pid}/cwd"):
                ids = read_proc(f"{pid}/status").partition("NSpid:")[2].partition("\n")[0]
                return ids.endswith(f"\t{read_postmaster(self._data).pid}")
        return False


def read_proc(name: str) -> str:
    return (read_text(f"/proc/{name}") or "").rstrip("\0 ")
