"""Whether a host can take a copy of another stack, before anything is installed there.

Standard input is JSON, since it holds the repository's keys: the `options` and `files` that reach
it, the path of a `backup` folder in it, and the `folder` that the data would go to.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from typing import Any

from pgstead.agent.backups.disks import disk_bytes, free_bytes
from pgstead.agent.backups.recovery import available_memory
from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.storage import storage_on_host
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.process import become_user


def why_unreadable(asked: dict[str, Any]) -> str:
    """Why the user postgres cannot read the backups; empty if it can."""
    path = asked["backup"]
    try:
        become_user("postgres")
    except KeyError:  # root may be nobody on NFS, so only the repository's own folder is looked for
        if "type" not in asked["options"]:
            return "" if os.path.exists(asked["top"]) else f"there is no {asked['top']}"
    with tempfile.TemporaryDirectory() as here:
        files = {name: f"{here}/{name}" for name in asked["files"]}
        for name, file in files.items():
            write_durably(file, asked["options"][name], 0o600)
        try:
            names = storage_on_host({**asked["options"], **files}).names(path)
        except Failure as error:
            return error.message
    return "" if names else f"there is nothing in {path}"


def main() -> None:
    asked = json.load(sys.stdin)
    folder = asked["folder"]
    room = {"free": free_bytes(folder), "disk": disk_bytes(folder), "memory": available_memory()}
    print(json.dumps({**room, "unreadable": why_unreadable(asked)}))


if __name__ == "__main__":
    main()
