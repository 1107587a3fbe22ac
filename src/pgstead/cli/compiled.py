"""Keeps the compiled methods of dataclasses between commands.

Python writes `__init__`, `__eq__` and the others as text and compiles them at every import, which
is a seventh of the time of `pgstead status`. They are stored by that text, so none can be stale.
"""

from __future__ import annotations

import dataclasses
import marshal
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.util import MAGIC_NUMBER
from pathlib import Path
from typing import Any

from pgstead.caches import code_folder

MOST = 10_000
"""With more methods, most are of former versions of pgstead, and the cache starts again."""


@contextmanager
def kept_dataclasses() -> Iterator[None]:
    """Use and fill the cache. It concerns the whole process, so it is for the command line only."""
    folder = code_folder("dataclasses")
    if folder is None:
        yield
        return
    file = folder / MAGIC_NUMBER.hex()
    known = _read(file)
    before = len(known)

    def execute(source: str, *names: dict[str, Any]) -> None:
        if source not in known:
            known[source] = marshal.dumps(compile(source, "<string>", "exec", dont_inherit=True))
        exec(marshal.loads(known[source]), *names)  # noqa: S102, S302 - only this user can write it

    # The module finds this before the built-in. A Python that does not call it is only slower.
    vars(dataclasses)["exec"] = execute
    try:
        yield
    finally:
        vars(dataclasses).pop("exec", None)
        if len(known) > before:
            _write(file, known)


def _read(file: Path) -> dict[str, bytes]:
    with suppress(OSError):
        stored = file.read_bytes()
        content = stored[4:]
        if content and stored[:4] == _checksum(content):  # damaged code can crash Python
            known: dict[str, bytes] = marshal.loads(content)  # noqa: S302 - as above
            return known if len(known) < MOST else {}
    return {}


def _write(file: Path, known: dict[str, bytes]) -> None:
    """In place: the checksum rejects what a full disk or two commands at once leave behind."""
    content = marshal.dumps(known)
    with suppress(OSError):
        file.write_bytes(_checksum(content) + content)


def _checksum(content: bytes) -> bytes:
    return zlib.crc32(content).to_bytes(4)
