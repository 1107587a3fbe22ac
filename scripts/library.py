"""Prints the names and signatures of pgstead's library, which later releases must keep.

At a release: .venv/bin/python scripts/library.py > tests/unit/project/releases/VERSION.txt
For another checkout, put its `src` into PYTHONPATH.

A module starts at the margin. Its names follow, and a class's members below the class. `=` marks
a parameter that has a default.
"""

from __future__ import annotations

import ast
import inspect
import keyword
import pkgutil
import textwrap
from collections.abc import Iterator
from importlib import import_module
from inspect import Parameter
from types import ModuleType
from typing import Any

from pydantic import BaseModel

LIBRARY = ("pgstead.errors", "pgstead.image.cache", "pgstead.operations", "pgstead.spec")
"""These modules and all below them; the classes in their signatures are added."""


def parameters(thing: Any) -> list[Parameter] | None:
    """The parameters of a function or of a class's constructor; None for anything else."""
    if not inspect.isclass(thing):
        # A built-in function, such as `time.time`, is a field's default and may have no signature.
        is_function = callable(thing) and inspect.isroutine(thing) and not inspect.isbuiltin(thing)
        return [*inspect.signature(thing).parameters.values()] if is_function else None
    if issubclass(thing, BaseModel):
        return [
            Parameter(name, Parameter.KEYWORD_ONLY, default=Parameter.empty if required else None)
            for name, field in thing.model_fields.items()
            for required in [field.is_required()]
            if not keyword.iskeyword(name)
        ]
    if inspect.isfunction(thing.__init__) and thing.__init__.__module__.startswith("pgstead"):
        return [*inspect.signature(thing.__init__).parameters.values()][1:]
    return None


def members(cls: type) -> list[str]:
    """The public fields, properties and methods that pgstead gives a class."""
    own = [base for base in cls.__mro__ if base.__module__.startswith("pgstead")]
    names = {name for base in own for name in (*vars(base), *inspect.get_annotations(base))}
    return sorted(name for name in names if not name.startswith(("_", "model_")))


def _line(name: str, thing: Any) -> str:
    found = parameters(thing)
    if found is None:
        return name
    bare = [
        Parameter(one.name, one.kind, default=one.empty if one.default is one.empty else None)
        for one in found
    ]
    return name + str(inspect.Signature(bare)).replace("=None", "=")


def _lines(name: str, thing: Any) -> Iterator[str]:
    yield f"  {_line(name, thing)}"
    if inspect.isclass(thing) and thing.__module__.startswith("pgstead"):
        lines = [_line(member, getattr(thing, member, None)) for member in members(thing)]
        attributes = " ".join(line for line in lines if "(" not in line)
        yield from (f"    {line}" for line in textwrap.wrap(attributes, 96))
        yield from (f"    {line}" for line in lines if "(" in line)


def _defined(module: ModuleType, tree: ast.Module) -> list[str]:
    """The public names that a module defines or lists in `__all__`, not those it only imports."""
    names = list(getattr(module, "__all__", ()))
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            names.append(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names += [one.id for t in targets for one in ast.walk(t) if isinstance(one, ast.Name)]
    return [name for name in names if not name.startswith("_")]


def _annotations(body: list[ast.stmt]) -> Iterator[ast.AST]:
    for node in body:
        if isinstance(node, ast.AnnAssign):
            yield node.annotation
        elif isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield from _annotations(node.body)
        elif isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
            yield from filter(None, (node.args, node.returns))


def _types(tree: ast.Module) -> Iterator[tuple[str, str]]:
    """The module and name of each class of pgstead that is imported for a public signature."""
    parts = (part for one in _annotations(tree.body) for part in ast.walk(one))
    used = {part.id for part in parts if isinstance(part, ast.Name)}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("pgstead"):
            for one in node.names:
                thing = getattr(import_module(node.module), one.name, None)
                if (one.asname or one.name) in used and inspect.isclass(thing):
                    yield node.module, one.name


def _modules() -> Iterator[ModuleType]:
    for top in map(import_module, LIBRARY):
        yield top
        below = pkgutil.walk_packages(getattr(top, "__path__", ()), f"{top.__name__}.")
        yield from (import_module(one.name) for one in below)


def main() -> None:
    found: dict[str, set[str]] = {}
    for module in _modules():
        tree = ast.parse(inspect.getsource(module))
        found.setdefault(module.__name__, set()).update(_defined(module, tree))
        for place, name in _types(tree):
            found.setdefault(place, set()).add(name)
    for place, names in sorted(found.items()):
        print(place)
        for name in sorted(names):
            print(*_lines(name, getattr(import_module(place), name)), sep="\n")


if __name__ == "__main__":
    main()
