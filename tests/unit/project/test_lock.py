"""The lock pins what pyproject.toml asks for, with hashes, and names no place."""

from __future__ import annotations

import re
from collections.abc import Callable
from importlib.metadata import requires
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name


@pytest.fixture
def tool(script: Callable[[str], Any]) -> Any:
    return script("scripts/requirements.py")


def pins(entries: list[str]) -> dict[str, str]:
    """The versions that this computer gets."""
    locked = [Requirement(entry.partition(" \\")[0]) for entry in entries]
    return {
        pin.name: str(pin.specifier).removeprefix("==")
        for pin in locked
        if pin.marker is None or pin.marker.evaluate()
    }


def test_every_requirement_is_pinned_to_a_version_it_allows(tool: Any) -> None:
    pinned = pins(tool.lock_entries())
    for wanted in map(Requirement, tool.requirements("wanted")):
        assert wanted.specifier.contains(pinned[canonicalize_name(wanted.name)]), wanted


def test_every_package_has_hashes_and_nothing_names_a_place(tool: Any, project: Path) -> None:
    entry = r"[a-z0-9-]+==[\w.]+( ; .*)?( \\\n +--hash=sha256:\w{64})+(\n +# via [a-z0-9, -]+)?"
    assert [text for text in tool.lock_entries() if not re.fullmatch(entry, text)] == []
    assert not re.findall(
        r"^-.*|\w+://.*", (project / "requirements.lock").read_text(), re.MULTILINE
    )


@pytest.mark.parametrize("kind", ["run", "dev"])
def test_a_part_of_the_lock_has_all_that_its_packages_need(tool: Any, kind: str) -> None:
    """pip installs it with --no-deps."""
    part = pins(tool.requirements(kind))
    for package in part:
        for needed in map(Requirement, requires(package) or ()):
            if needed.marker is None or needed.marker.evaluate({"extra": ""}):
                assert canonicalize_name(needed.name) in part, (package, needed)


def test_a_run_gets_the_extras_of_its_dependencies_but_no_tools(tool: Any) -> None:
    part = pins(tool.requirements("run"))
    assert {"psycopg-binary", "python-etcd"} <= set(part)
    assert not {"pytest", "mkdocs", "openstacksdk", "libvirt-python"} & set(part)


def test_a_requirement_that_is_not_locked_is_refused(tool: Any) -> None:
    with pytest.raises(SystemExit, match="lacks new-package"):
        tool.locked(["pytest", "New_Package>=1"])
