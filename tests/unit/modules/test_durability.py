"""Warnings of settings that can lose a commit, wherever a stack file has them."""

from pathlib import Path
from typing import Any

import pytest

from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.spec import from_tree
from pgstead.spec.parameters.durability import durability_warnings
from support.materials import FakeMaterials

ALONE = {
    "source": "postgres-server",
    "name": "db",
    "ca": "own",
    "postgres_params": "--Full-Page-Writes=n",
}


@pytest.mark.parametrize(
    ("name", "risky", "safe"),
    [
        ("fsync", (False, "OFF", "of", "f", "No", 0), (True, "t", 1)),
        ("zero_damaged_pages", (True, "y", "TRU", 1), (False, "of")),
        ("synchronous_commit", (False, "no", 0, "Local", "remote_write"), (True, "remote_apply")),
    ],
)
def test_every_spelling_counts(name: str, risky: tuple[Any, ...], safe: tuple[Any, ...]) -> None:
    def warnings(value: object) -> int:
        return len(list(durability_warnings({name: value}, synchronous=True)))

    assert (set(map(warnings, risky)), set(map(warnings, safe))) == ({1}, {0})


def test_without_synchronous_standbys_a_local_commit_is_no_further_risk() -> None:
    assert not list(durability_warnings({"synchronous_commit": "local"}, synchronous=False))


@pytest.mark.parametrize(
    "sections",
    [
        {"cluster": {"postgres": {"parameters": {"Full_Page_Writes": False}}}},
        {"certificate_authorities": {"own": {}}, "modules": {"db": ALONE}},
    ],
    ids=["cluster", "standalone"],
)
def test_a_stack_is_warned_once(tmp_path: Path, sections: dict[str, Any]) -> None:
    tree = {"name": "shop", "platform": {"kind": "memory"}, **sections}
    stack = from_tree(tree, folder=tmp_path, environ={})
    warnings = build(stack, Context(Facts("memory"), FakeMaterials())).warnings
    assert str((*stack.warnings, *warnings)).count("full_page_writes is off") == 1
