"""The command line: arguments in, one operation, its result rendered.

Importing this package is cheap; each command imports what it needs.
"""

from __future__ import annotations

import gc
import io
import logging
import os
import re
import sys
from collections.abc import Callable

ASK_BECOME_PASS = "--ask-become-pass"  # noqa: S105 - an option
PASSPHRASE_FILE = "--passphrase-file"  # noqa: S105 - as above

_WITH_OWN_FILE = ("adopt", "backups", "restore", "export", "import")
"""Commands that have `PASSPHRASE_FILE` themselves."""

YOUNG = 200_000
"""Allocations between two garbage collections: a command ends before many would pay off."""


def main() -> None:
    """Run the command line and leave with the exit code that docs/commands.md lists."""
    gc.set_threshold(YOUNG)
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "1")  # or it reads every package's metadata
    from pgstead import debug_files  # noqa: PLC0415 - keeps importing the package cheap
    from pgstead.cli.app import app_for  # noqa: PLC0415
    from pgstead.cli.failure import guarded  # noqa: PLC0415
    from pgstead.cli.signals import install, leave  # noqa: PLC0415
    from pgstead.cli.terminal import LOGGED_WARNINGS  # noqa: PLC0415
    from pgstead.computer import allow_open_files  # noqa: PLC0415
    from pgstead.redaction import redact, remember_environment, remember_urls  # noqa: PLC0415

    install()
    allow_open_files()
    _escape_unprintable()
    words = _in_front(sys.argv[1:])
    remember_urls(words)  # errors quote arguments
    remember_environment()
    logging.getLogger("pgstead").addHandler(LOGGED_WARNINGS)
    with debug_files.written(redact(_without_values(words))):
        code = guarded(
            lambda: _with_passphrase(lambda: app_for(words)(args=words, standalone_mode=False))
        )
    gc.freeze()  # else Python looks for garbage in all modules as it ends: a fifth of a second
    leave(code)


def _without_values(words: list[str]) -> str:
    """The command for its debug log: options and names, but no statement, URL or assignment."""
    plain = (word if re.fullmatch(r"(--[a-z-]+=)?[\w./-]+", word) else "..." for word in words)
    return " ".join(["pgstead", *plain])


def _with_passphrase(command: Callable[[], object]) -> object:
    """At a terminal, ask for a passphrase that the command lacks, and run it again."""
    from pgstead.errors import NeedsPassphrase  # noqa: PLC0415 - keeps importing the package cheap

    try:
        return command()
    except NeedsPassphrase as error:
        if not sys.stdin.isatty() or not sys.stderr.isatty():
            raise
        import typer  # noqa: PLC0415 - as above

        from pgstead.engine.state.export import PASSPHRASE  # noqa: PLC0415

        typer.echo(error.message, err=True)
        typed = typer.prompt("Passphrase", "", hide_input=True, show_default=False, err=True)
        if not typed:
            raise
        os.environ[PASSPHRASE] = typed
    return command()


def _escape_unprintable() -> None:
    """Where output is not UTF-8, escape the characters that it lacks instead of failing."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")


def _in_front(words: list[str]) -> list[str]:
    """The arguments, with options of `pgstead` itself before the command, wherever they stand."""
    end = words.index("--") if "--" in words else len(words)
    own = [word for word in words[:end] if word == ASK_BECOME_PASS][:1]
    rest = [word for word in words[:end] if word != ASK_BECOME_PASS]
    commands = [word for word in rest if not word.startswith("-")][:2]
    for at, word in enumerate(rest if set(commands).isdisjoint(_WITH_OWN_FILE) else ()):
        length = 2 if word == PASSPHRASE_FILE else int(word.startswith(f"{PASSPHRASE_FILE}="))
        if length and at + length <= len(rest):
            own, rest = [*own, *rest[at : at + length]], [*rest[:at], *rest[at + length :]]
            break
    return [*own, *rest, *words[end:]]
