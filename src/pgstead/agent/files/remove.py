"""remove PATH...: remove files and links, if they are there."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from pgstead.agent.files.paths import in_pinned_folder

if __name__ == "__main__":
    for path in sys.argv[1:]:
        try:
            with suppress(FileNotFoundError, NotADirectoryError), in_pinned_folder(path) as place:
                os.unlink(place)
        except OSError as error:
            sys.exit(f"{path}: {error.strerror}")
