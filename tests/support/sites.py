"""Two stacks on this computer, of which the second follows the first."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.stack import SMALL, Stack, stack_in


def following(first: Stack, cluster: dict[str, Any] = SMALL) -> dict[str, Any]:
    """The cluster, as the second site of a stack in a folder beside its own."""
    follow = {"stack": f"../{first.folder.name}/{first.file.name}"}
    return {**cluster, "postgres": {**cluster.get("postgres", {}), "follow": follow}}


@contextmanager
def two_stacks(folder: Path, name: str) -> Iterator[tuple[Stack, Stack]]:
    """Two stacks of one user, without files yet; both are gone at the end."""
    (folder / "a").mkdir()
    (folder / "b").mkdir()
    (folder / "b" / "home").symlink_to(folder / "a" / "home")
    with (
        stack_in(folder / "a", f"{name}-a") as first,
        stack_in(folder / "b", f"{name}-b") as second,
    ):
        yield first, second


@contextmanager
def two_sites(
    folder: Path, name: str, cluster: dict[str, Any] = SMALL, **others: Any
) -> Iterator[tuple[Stack, Stack]]:
    """Both are up; `others` are further top level keys of both files."""
    with two_stacks(folder, name) as (first, second):
        first.write(cluster, **others)
        first.up()
        second.write(following(first, cluster), **others)
        second.up()
        yield first, second
