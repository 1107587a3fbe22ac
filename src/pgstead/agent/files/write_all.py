"""write_all <JSON: replace files, each in one step; JSON lists [path, text, owner, mode]."""

from __future__ import annotations

import json
import os
import sys

from pgstead.agent.common.files import write_durably
from pgstead.agent.files.owners import ids_of
from pgstead.agent.files.paths import in_pinned_folder


def write(path: str, text: str, owner: str, mode: int) -> None:
    os.umask(0o022)
    with in_pinned_folder(path, create=True) as place:
        write_durably(place, text, mode, owner=ids_of(owner))


if __name__ == "__main__":
    try:
        files = json.load(sys.stdin)
    except ValueError:
        sys.exit("its content did not arrive whole")
    for file in files:
        try:
            write(*file)
        except OSError as error:
            sys.exit(f"{file[0]}: {error.strerror}")
