"""The command line: arguments in, one operation, its result rendered.

Importing this package is cheap; each command imports what it needs.
"""

from __future__ import annotations

import gc
import io
import os
import sys

ASK_BECOME_PASS = "--ask-become-pass"  # noqa: S105 - an option

YOUNG = 200_000
"""Allocations between two garbage collections: a command ends before many would pay off."""


def main() -> None:
    """Run the command line and leave with the exit code that docs/commands.md lists."""
    gc.set_threshold(YOUNG)
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "1")  # or it reads every package's metadata
    from pgstead.cli.app import app_for  # noqa: PLC0415 - keeps importing the package cheap
    from pgstead.cli.failure import guarded  # noqa: PLC0415
    from pgstead.cli.signals import install  # noqa: PLC0415

    install()
    _escape_unprintable()
    words = _in_front(sys.argv[1:])
    code = guarded(lambda: app_for(words)(args=words, standalone_mode=False))
    gc.freeze()  # else Python looks for garbage in all modules as it ends: a fifth of a second
    sys.exit(code)


def _escape_unprintable() -> None:
    """Where output is not UTF-8, escape the characters that it lacks instead of failing."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")


def _in_front(words: list[str]) -> list[str]:
    """The arguments, with options of `pgstead` itself before the command, wherever they stand."""
    end = words.index("--") if "--" in words else len(words)
    own = [word for word in words[:end] if word == ASK_BECOME_PASS]
    return [*own[:1], *(word for word in words[:end] if word not in own), *words[end:]]
