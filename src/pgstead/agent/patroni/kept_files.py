"""Keeps Patroni from deleting old data that a restore has kept inside a folder. For its process.

A mount point has no place beside it on its disk, so `backups/disks.py` keeps files inside it.
"""

from __future__ import annotations

import logging
import os
from typing import Any

from pgstead.agent.backups.disks import hide_kept, kept_inside, links_of, remove_path, server_files
from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def _folders(server: Any) -> list[str]:
    return [os.path.realpath(server.data_dir), *links_of(server.data_dir).values()]


def spare_kept_files() -> None:
    postgresql = patroni_module("postgresql")

    @wrapping(postgresql.Postgresql)
    def remove_data_directory(remove: Any, server: Any) -> None:
        folders = _folders(server)
        if not any(map(kept_inside, folders)):
            remove(server)
            return
        server.set_role(getattr(postgresql, "PostgresqlRole", str)("uninitialized"))
        logging.getLogger("patroni").info("Emptying %s, except for kept data", server.data_dir)
        remove_path(f"{server.data_dir}/global")  # no server starts on what an interruption leaves
        for folder in reversed(folders):
            for name in server_files(folder):
                remove_path(f"{folder}/{name}")

    @wrapping(postgresql.Postgresql)
    def data_directory_empty(is_empty: Any, server: Any) -> bool:
        data = server.data_dir
        return bool(is_empty(server) or (not server_files(data) and kept_inside(data)))

    @wrapping(patroni_module("postgresql.rewind").Rewind)
    def pg_rewind(usual: Any, rewind: Any, source: Any) -> Any:
        for folder in _folders(rewind._postgresql):  # noqa: SLF001
            hide_kept(folder)
        return usual(rewind, source)
