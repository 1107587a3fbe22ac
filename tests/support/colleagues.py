"""Somebody else at the same stack: the stack file from git, a login, and an empty home."""

from __future__ import annotations

import shutil
from dataclasses import replace

from support.stack import Stack


def colleague(stack: Stack, name: str, *, passphrase: str | None = None) -> Stack:
    """A new checkout in a folder of its own; the `passphrase` is in the environment."""
    folder = stack.folder / name
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "home").mkdir(parents=True)
    shutil.copy(stack.file, folder)
    given = {"PGSTEAD_PASSPHRASE": passphrase} if passphrase else {}
    return replace(stack, folder=folder, environment=stack.environment | given)


def passphrase_of(stack: Stack) -> str:
    return stack.run("state", "passphrase", str(stack.file)).stdout.strip()


def a_colleague_needs_only_the_passphrase(stack: Stack) -> Stack:
    """Gives the colleague, who has seen that there is nothing to change."""
    said = colleague(stack, "second").run("plan", code=1)
    assert f"the stack {stack.name} exists" in said.stderr
    assert "PGSTEAD_PASSPHRASE" in said.stderr
    assert not said.stdout
    second = colleague(stack, "second", passphrase=passphrase_of(stack))
    assert second.plan() == {}
    return second
