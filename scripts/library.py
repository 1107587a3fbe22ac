"""Prints the names and signatures of pgstead's library, which later releases must keep.

At a release: .venv/bin/python scripts/library.py > tests/unit/project/releases/VERSION.txt

The library is `pgstead.__all__`, and nothing else. The files of 0.1.0 to 0.3.0 list submodules,
which those releases offered.

A module starts at the margin. Its names follow, and a class's members below the class. `=` marks
a parameter that has a default. `METHOD.FIELD` is a field of a result whose class is not exported.
"""

from __future__ import annotations

import dataclasses
import inspect
import keyword
import textwrap
from collections.abc import Iterator
from inspect import Parameter
from typing import Any, get_args

from pydantic import BaseModel

import pgstead

INTERNAL = {"about", "keys", "value", "on"}
"""Members of errors and findings with which pgstead builds them. They are not promised."""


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
    public = sorted(name for name in names if not name.startswith(("_", "model_")))
    return [*public, *_result_fields(public)] if cls is pgstead.Stack else public


def _result_fields(methods: list[str]) -> Iterator[str]:
    for name in methods:
        returned = getattr(getattr(pgstead.Stack, name), "__annotations__", {}).get("return")
        for cls in filter(dataclasses.is_dataclass, (returned, *get_args(returned))):
            if getattr(pgstead, cls.__name__, None) is not cls:
                yield from (f"{name}.{field}" for field in members(cls))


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
    if not inspect.isclass(thing):
        yield f"  {_line(name, thing)}"
        return
    yield f"  {name}"  # programs get results and errors, but do not construct them
    promised = (member for member in members(thing) if member not in INTERNAL)
    lines = [_line(member, getattr(thing, member, None)) for member in promised]
    attributes = " ".join(line for line in lines if "(" not in line)
    yield from (f"    {line}" for line in textwrap.wrap(attributes, 96))
    yield from (f"    {line}" for line in lines if "(" in line)


def main() -> None:
    print("pgstead")
    for name in sorted(pgstead.__all__):
        print(*_lines(name, getattr(pgstead, name)), sep="\n")


if __name__ == "__main__":
    main()
