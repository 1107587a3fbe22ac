from __future__ import annotations

import json
import shutil
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from pgstead.machine import Guest, Machine, unmarked
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from pgstead.spec import Stack, load
from support.materials import FakeMaterials

HERE = Path(__file__).parent
SAME = "same.json"
CASES = sorted(path.parent for path in HERE.glob("*/stack.yaml"))
INSTALLED = {"postgresql": "15.18", "etcd": "3.4.23", "haproxy": "2.6.12", "patroni": "4.1.6"}


def _context(stack: Stack) -> Context:
    if stack.platform.kind == "local":
        return Context(Facts("local", INSTALLED), FakeMaterials("127.40.7.1"))
    backups = Backups(stack.backup, f"/backups/{stack.name}") if stack.backup else None
    facts = Facts(stack.platform.kind, has_watchdog=stack.platform.kind != "hosts")
    return Context(facts, FakeMaterials(), backups=backups)


def _rendered(case: Path) -> dict[str, str]:
    stack = load(case / "stack.yaml", environ={})
    blueprint = build(stack, _context(stack))
    texts = {
        f"{machine.name}{file.path}": file.content
        for machine in blueprint.machines
        for file in machine.software.files
        if not (file.package or file.path.endswith(".py"))  # no templates: the files of agent/
    }
    for machine in blueprint.machines:
        texts[f"{machine.name}/machine.json"] = _described(machine)
    outputs = {
        key: {name: asdict(v) for name, v in o.items()} for key, o in blueprint.outputs.items()
    }
    texts["outputs.json"] = json.dumps(outputs, indent=1) + "\n"
    texts["warnings.txt"] = "".join(f"{warning}\n" for warning in blueprint.warnings)
    return {name: unmarked(text) for name, text in texts.items()}


def _described(machine: Machine) -> str:
    """Everything about a machine but its files' contents."""

    def plain(value: Any) -> Any:
        return dict(value) if hasattr(value, "keys") else str(value)

    software = machine.software
    tree = {
        "address": machine.address,
        "after": machine.after,
        "packages": [asdict(package) for package in software.packages],
        "users": [user.name for user in software.users],
        "directories": [
            f"{one.path} {one.mode:04o} {one.owner}{' data' if one.data else ''}"
            for one in software.directories
        ],
        "files": [
            f"{one.path} {one.mode:04o} {one.owner} {one.on_change} {one.service or '-'}"
            f"{' secret' if one.secret else ''}"
            for one in software.files
        ],
        "setup": [[one.name, *one.argv, f"creates {one.creates}"] for one in software.setup],
        "services": [
            {
                slot: getattr(one, slot)
                if not hasattr(getattr(one, slot), "__dataclass_fields__")
                else asdict(getattr(one, slot))
                for slot in one.__dataclass_fields__
            }
            for one in software.services
        ],
        type(machine.membership).__name__: {
            slot: getattr(machine.membership, slot)
            if not hasattr(getattr(machine.membership, slot), "__dataclass_fields__")
            else asdict(getattr(machine.membership, slot))
            for slot in machine.membership.__dataclass_fields__
        },
    }
    if machine.guest != Guest():  # not of a machine that shares a kernel
        tree["guest"] = asdict(machine.guest)
    return json.dumps(tree, indent=1, default=plain) + "\n"


def _written(case: Path) -> dict[str, str]:
    """The kept texts. `same.json` names those that an earlier case, or machine, has already."""
    texts = {
        str(path.relative_to(case)): path.read_text(encoding="utf-8")
        for path in sorted(case.rglob("*"))
        if path.is_file() and path.name not in ("stack.yaml", SAME)
    }
    same = json.loads((case / SAME).read_text(encoding="utf-8")) if (case / SAME).exists() else {}
    return texts | {name: (HERE / other).read_text("utf-8") for name, other in same.items()}


def _write(case: Path, texts: dict[str, str]) -> None:
    for path in case.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
    known = {
        path.read_text(encoding="utf-8"): path
        for earlier in CASES[: CASES.index(case)]
        for path in sorted(earlier.rglob("*"))
        if path.is_file() and path.name not in ("stack.yaml", SAME)
    }
    same = {}
    for name, text in texts.items():
        target = case / name
        if (other := known.setdefault(text, target)) is not target:
            same[name] = str(other.relative_to(HERE))
            target.unlink(missing_ok=True)
            continue
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text, encoding="utf-8")
    (case / SAME).write_text(json.dumps(same, indent=1, sort_keys=True) + "\n", encoding="utf-8")


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_modules_render_what_they_did(case: Path, *, regenerate: bool) -> None:
    rendered = _rendered(case)
    if regenerate:
        _write(case, rendered)
    assert rendered == _written(case), "run: pytest tests/golden --regenerate-golden"


@pytest.mark.parametrize(
    "case", [case for case in CASES if case.name.startswith("kvm-")], ids=lambda case: case.name
)
def test_a_terraform_module_for_libvirt_makes_what_ours_makes(case: Path, tmp_path: Path) -> None:
    text = (case / "stack.yaml").read_text(encoding="utf-8")
    assert f"source: {case.name}" in text
    ours = text.replace(f"source: {case.name}", f"source: {case.name.removeprefix('kvm-')}")
    if "ssh_admin_user" not in text:  # the one default that differs
        ours = ours.replace(
            "    ssh_admin_public_key", "    ssh_admin_user: ubuntu\n    ssh_admin_public_key"
        )
    (tmp_path / "stack.yaml").write_text(ours, encoding="utf-8")
    assert _rendered(tmp_path) == _rendered(case)
