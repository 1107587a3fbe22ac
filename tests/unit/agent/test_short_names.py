"""The short names in OpenStack's user data change nothing that a program does."""

from __future__ import annotations

from collections.abc import Iterator
from types import CodeType

import pytest

from pgstead.agent import _joining
from pgstead.agent._package import text_of, with_imports

pytestmark = pytest.mark.slow

PROGRAMS = (
    *("failover/watch.py", "failover/readiness.py", "alerts/task.py", "backups/main.py"),
    *("patroni/pre_promote.py", "patroni/customization.py", "metrics/exporter.py"),
    "upgrades/fallback.py",
)


def essence(code: CodeType) -> Iterator[object]:
    """All of compiled code but its short names: of these, only how many there are."""
    yield len({*code.co_varnames, *code.co_cellvars, *code.co_freevars}), len(code.co_names)
    yield [name for name in code.co_names if name[0] != "_"], code.co_varnames[: code.co_argcount]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from essence(constant)
        elif not (isinstance(constant, str) and constant.isidentifier() and constant[0] == "_"):
            yield constant


def test_each_file_compiles_to_the_same_but_for_its_own_names() -> None:
    saved = 0
    for name in with_imports(*PROGRAMS):
        file = _joining._File(text_of(name), None)
        file.needed = {top for top in file.statements if not _joining._is_docstring(top)}
        file.names = set(file.definitions)
        _joining._drop_lone_docstrings(file)
        plain = file.code(keeps_lines=False)
        _joining._abbreviate(file)
        short = file.code(keeps_lines=False)
        before, after = (list(essence(compile(text, name, "exec"))) for text in (plain, short))
        assert after == before, name
        saved += len(plain) - len(short)
    assert saved > 10_000
