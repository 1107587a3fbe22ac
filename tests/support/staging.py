"""A staging copy of a stack, made and refreshed by the command line.

with staging_copy(stack, "db3", {"app": "UPDATE people SET name = 'x'"}) as copy:
    psycopg.connect(copy.dsn("--with-password"))
    copy.refresh()
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.stack import Stack


@dataclass(kw_only=True)
class StagingCopy(Stack):
    """Its file is beside that of the `original`, so a command has to name it."""

    original: Stack

    @property
    def file(self) -> Path:
        return self.folder / f"{self.name}.yaml"

    @property
    def restore_words(self) -> tuple[str, ...]:
        """The command that makes it, without the options of a staging copy."""
        return ("restore", str(self.original.file), "--latest", "--as", self.name, "--yes")

    def mask_file(self, database: str) -> Path:
        return self.folder / f"{self.name}-{database}.sql"

    def make(
        self, host: str | None = None, masks: Mapping[str, str] | None = None, *, code: int = 0
    ) -> subprocess.CompletedProcess[str]:
        """`masks` has the SQL by database; `host` is for the platform hosts."""
        options = ["--host", host] if host else ["--staging"]
        for database, text in (masks or {}).items():
            self.mask_file(database).write_text(text)
            options += ["--mask", f"{database}={self.mask_file(database).name}"]
        return self.run(*self.restore_words, *options, code=code)

    def refresh(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        return self.run(*self.restore_words, "--refresh", *words, code=code)


@contextmanager
def unmade_copy(stack: Stack) -> Iterator[StagingCopy]:
    """Whatever is made of it is gone at the end, with its file."""
    name = f"{stack.name}-staging"
    copy = StagingCopy(
        stack.folder, name, stack.prefix, stack.environment, stack.deadline, original=stack
    )
    try:
        yield copy
    finally:
        if copy.file.exists():
            copy.run("destroy", str(copy.file), "--yes", "--delete-data")
            copy.file.unlink()


@contextmanager
def staging_copy(
    stack: Stack, host: str | None = None, masks: Mapping[str, str] | None = None
) -> Iterator[StagingCopy]:
    """A running copy with the stack's latest data. The stack needs a backup."""
    with unmade_copy(stack) as copy:
        copy.make(host, masks)
        yield copy
