"""Programs written against an earlier release keep working.

`releases/` holds each release's names and signatures; `scripts/library.py` adds the next one. Up to
0.3.0 those are the names of submodules. Later releases offer new names only in `pgstead` itself.
"""

import ast
import dataclasses
import inspect
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from inspect import Parameter
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import pgstead
from pgstead import _moved

RELEASES = sorted(Path(__file__).with_name("releases").glob("*.txt"))

TELLING_VALUES = {
    "certificate_authorities": {"shop": "authority"},
    "refused": ("a reason",),
    "secrets": frozenset({"a secret"}),
    "numbers_port": 9187,
    "tried": {"settings": ""},
}
"""Arguments whose type shows which release's order a call has (`_moved.ORDERS`)."""

RENAMED_POSITIONAL = {"pgstead.drills.fault.Fault.refused", "pgstead.drills.fault.Fault.strike"}
"""Methods that pgstead calls by position; their argument was `scene` in 0.1.0."""

NOT_KEPT = {"pgstead.timings.catalogue.Setting"}
"""Constructors that cannot be kept: 0.2.0 gave fields of the same names another meaning."""

CALLABLE_VALUES = {"pgstead.operations.session.Session.journal"}
"""Former methods: each is a property whose value takes the old call (test_library_calls.py)."""


def entries(release: Path) -> Iterator[tuple[str, str, str, str]]:
    """The module, name, member and parameters of each entry; the last two may be empty."""
    module = name = ""
    for line in release.read_text().splitlines():
        names, _, parameters = line.removesuffix(")").partition("(")
        parameters = f"({parameters})" if "(" in line else ""
        if line.startswith("    "):
            yield from ((module, name, member, parameters) for member in names.split())
        elif line.startswith("  "):
            name = names.strip()
            yield module, name, "", parameters
        else:
            module = line


def signature_of(parameters: str) -> inspect.Signature:
    return inspect.signature(eval(f"lambda {parameters[1:-1].replace('=', '=None')}: None"))


def positional(signature: inspect.Signature) -> list[str]:
    found = signature.parameters.values()
    return [one.name for one in found if one.kind < Parameter.VAR_POSITIONAL]


def check_calls(thing: Any, old: inspect.Signature, new: inspect.Signature) -> None:
    """Raise `TypeError` unless the shortest and the longest old call mean the same as before."""
    named = [one for one in old.parameters.values() if not str(one).startswith("*")]
    new.bind(**{one.name: None for one in named})
    new.bind(**{one.name: None for one in named if one.default is one.empty})
    if not {one.kind for one in old.parameters.values() if one not in named} <= {
        one.kind for one in new.parameters.values()
    }:
        raise TypeError("lost its *args or **kwargs")
    names = positional(old)
    if positional(new)[: len(names)] == names:
        return
    if not dataclasses.is_dataclass(thing):
        raise TypeError(f"the order was {names}")
    values = {name: TELLING_VALUES.get(name, name) for name in names}
    made = thing(*values.values())
    if {name: getattr(made, name) for name in names} != values:
        raise TypeError(f"the order was {names}")


@pytest.mark.parametrize("release", RELEASES, ids=lambda file: file.stem)
def test_every_name_exists_and_takes_the_same_calls(
    release: Path, script: Callable[[str], Any]
) -> None:
    library, broken = script("scripts/library.py"), []
    for module, name, member, parameters in entries(release):
        path = f"{module}.{name}.{member}".rstrip(".")
        try:
            thing = getattr(import_module(module), name)
            if member and not parameters and member in library.members(thing):
                continue  # a field without a default is no attribute of its class
            thing = getattr(thing, member) if member else thing
            if parameters and path not in NOT_KEPT | CALLABLE_VALUES:
                old, new = signature_of(parameters), inspect.Signature(library.parameters(thing))
                if path in RENAMED_POSITIONAL:
                    new.bind(*positional(old))
                else:
                    check_calls(thing, old, new)
        except (ImportError, AttributeError, TypeError) as error:
            broken.append(f"{path}: {error}")
    assert not broken, "\n".join(broken)


def test_the_next_release_promises_only_what_pgstead_exports(
    script: Callable[[str], Any], capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    script("scripts/library.py").main()
    release = tmp_path / "next.txt"
    release.write_text(capsys.readouterr().out)
    promised = list(entries(release))
    assert {entry[:2] for entry in promised} == {("pgstead", name) for name in pgstead.__all__}
    assert {"restore", "activity.servers"} <= {member for _, _, member, _ in promised}
    test_every_name_exists_and_takes_the_same_calls(release, script)


def test_a_renamed_module_is_the_same_object() -> None:
    for old, new in _moved.MODULES.items():
        assert import_module(f"pgstead.{old}") is import_module(f"pgstead.{new}")
        assert import_module(f"pgstead.{new}").__spec__.name == f"pgstead.{new}"
    with mock.patch("pgstead.spec.loading.load") as patched:
        assert import_module("pgstead.spec.loader").load is patched


def test_every_moved_name_and_method_leads_to_the_new_one() -> None:
    for module in _moved.NAMES:
        for old, (place, new) in _moved.names_of(module).items():
            wanted = getattr(import_module(f"pgstead.{place}"), new)
            assert getattr(import_module(f"pgstead.{module}"), old) is wanted
    for module, classes in _moved.MEMBERS.items():
        for name, members in classes.items():
            cls = getattr(import_module(f"pgstead.{module}"), name)
            for old, new in _moved._pairs(members):
                assert getattr(cls, old) is getattr(cls, new)


FIRST_IMPORTS = """
import sys
import pgstead, pgstead.spec, pgstead.operations, pgstead.clusters.etcd, pgstead.engine.state
assert not {"pgstead._compat", "pgstead.clusters.etcd.users", "sqlalchemy"} & set(sys.modules)

import pgstead.spec.parsing
from pgstead.spec import writing, guests
from pgstead.spec.loading import load
from pgstead.spec.timing_target import *
assert load is pgstead.spec.load and pgstead.spec.parsing.parse is pgstead.spec.parse
assert writing.expand and guests.Guests and seconds_of("30s") == 30
assert pgstead.spec.decoding and pgstead.spec.collecting.Collected
assert not hasattr(pgstead.spec, "nothing") and not hasattr(guests, "nothing")
"""


def test_old_names_load_on_demand_in_every_way_and_without_warnings() -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", FIRST_IMPORTS], check=True)


@pytest.mark.parametrize(
    "module", ["pgstead.__main__", "pgstead.sentinel.__main__", "pgstead.operations.alerting"]
)
def test_the_programs_of_running_stacks_keep_their_names(module: str) -> None:
    found = import_module(module)
    assert found.__name__ == module
    assert 'if __name__ == "__main__":' in inspect.getsource(found)


def test_pgstead_itself_uses_no_old_name(project: Path) -> None:
    source = project / "src" / "pgstead"
    old = {f"{module}.{name}" for module in _moved.NAMES for name in _moved.names_of(module)}
    old |= {*_moved.MODULES, "_compat"}
    for module in _moved.NAMES:
        path = source / module.replace(".", "/")
        if not path.is_dir() and not path.with_suffix(".py").exists():
            old.add(module)
    for file in source.rglob("*.py"):
        text = file.read_text()
        used = set(re.findall(r"\bpgstead\.([\w.]*\w)", text))
        for statement in re.findall(r"from pgstead[\w.]* import (?:\([^)]*\)|[\w, ]+\w)", text):
            (node,) = ast.parse(statement).body
            used |= {f"{node.module}.{one.name}".removeprefix("pgstead.") for one in node.names}
        assert not used & old, file
