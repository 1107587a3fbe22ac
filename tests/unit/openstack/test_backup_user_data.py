"""Backups fit into the user data of a machine that pgstead cannot reach."""

from __future__ import annotations

import builtins
import re
import symtable
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("openstack")

from pgstead import agent
from pgstead.modules.backups.pgbackrest import program
from pgstead.modules.backups.resident import VERBS, resident
from pgstead.operations.session import open_session
from pgstead.platforms.cloud_init import Access, whole_user_data
from pgstead.platforms.openstack import user_data
from pgstead.spec.stack import MemoryPlatform

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {version: 17, slots: {cdc: {database: app}}}}
backup:
  repository:
    s3: {bucket: shop, endpoint: "https://s3.example.org", key: a, secret: b}
"""


def test_a_member_with_backups_fits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryPlatform, "delivery", "user_data", raising=False)
    (tmp_path / "stack.yaml").write_text(STACK)
    with open_session(tmp_path / "stack.yaml") as session:
        machine = session.machine("postgres-1")
    text = whole_user_data(machine, Access(authorized_keys=(), host_key=("private", "public")))
    user_data.check_fits(machine, text)


def globals_used(table: symtable.SymbolTable) -> Iterator[str]:
    yield from (one.get_name() for one in table.get_symbols() if one.is_global())
    for child in table.get_children():
        yield from globals_used(child)


def test_the_resident_program_has_all_that_a_machine_calls_by_itself() -> None:
    text = resident(program())
    defined: dict[str, object] = {"__name__": __name__, "__file__": "backups.py"}
    exec(compile(text, "backups.py", "exec"), defined)
    used = set(globals_used(symtable.symtable(text, "backups.py", "exec")))
    assert used - set(defined) - set(vars(builtins)) == set()

    script = (Path(agent.__file__).parent / "backups/pgbackrest.sh.j2").read_text()
    code = re.sub(r"(?m)^\s*#.*", "", script)
    called = {*re.findall(r"\b(?:program|hand_over) (\w+)", code)}
    called |= {*re.findall(r'jobs\.start\("(\w+)', text)}
    assert called - {"verify"} == set(VERBS) == set(defined["VERBS"])
