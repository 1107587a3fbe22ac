"""complete_archive PREFIX ITEMS FAILED INSTANCE_DATA ARCHIVE: append the end of an archive.

The end is in the items of an OpenStack server's metadata whose keys are `PREFIX`, a number, `_` and
text. That text is base64, and the value base85. cloud-init has stored them in `INSTANCE_DATA`.
"""

from __future__ import annotations

import base64
import json
import sys


def complete(prefix: str, items: int, instance_data: str, archive: str) -> None:
    with open(instance_data, "rb") as source:
        metadata = json.load(source)["ds"]["meta_data"]["meta"]
    keys = sorted(key for key in metadata if key.startswith(prefix))
    if len(keys) != items:
        raise ValueError(f"it has {len(keys)} of {items} items")
    with open(archive, "ab") as target:
        for key in keys:
            target.write(base64.urlsafe_b64decode(key[len(prefix) :].partition("_")[2]))
            target.write(base64.b85decode(metadata[key]))


def _main(prefix: str, items: str, failed: str, instance_data: str, archive: str) -> None:
    try:
        complete(prefix, int(items), instance_data, archive)
    except (OSError, KeyError, ValueError) as error:
        sys.exit(f"{failed}: the files in the server's metadata cannot be read: {error!r}")


if __name__ == "__main__":
    _main(*sys.argv[1:])
