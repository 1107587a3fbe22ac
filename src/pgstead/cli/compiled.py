"""Keeps the compiled methods of dataclasses between commands.

Python writes `__init__`, `__eq__` and the others as text and compiles them at every import, which
is a seventh of the time of `pgstead status`. They are stored by that text, so none can be stale.
"""

from __future__ import annotations

import dataclasses
import marshal
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import MAGIC_NUMBER
from typing import Any

from pgstead.caches import code_folder, read_checked, write_checked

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
    stored = read_checked(file)
    known: dict[str, bytes] = marshal.loads(stored) if stored else {}  # noqa: S302 - as below
    if len(known) > MOST:
        known.clear()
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
            write_checked(file, marshal.dumps(known))
