"""The tests that guard data or a module, and whether `.ci/run` selects them.

As a plugin of pytest, this prints the guards that were collected, as JSON.
"""

from __future__ import annotations

import json
import re
import shlex
from collections import defaultdict
from dataclasses import asdict, dataclass

import pytest

from support.suites import GUARDS

PREFIX = "guard: "


@dataclass(frozen=True)
class Guard:
    """One case of a marked test. CI must run at least one of the cases with the same `name`.

    That is the function's id, or the case's own if the marker is on its `pytest.param`.
    """

    name: str
    markers: list[str]
    modules: list[str]


@dataclass(frozen=True)
class Selection:
    """What one call of pytest in the Makefile runs."""

    expression: str
    paths: tuple[str, ...]

    def includes(self, guard: Guard) -> bool:
        markers = defaultdict(bool, dict.fromkeys(guard.markers, True))
        return guard.name.startswith(self.paths) and eval(self.expression, {}, markers)


def pytest_report_collectionfinish(items: list[pytest.Item]) -> list[str]:
    guards = (guard for guard in map(_describe, items) if GUARDS.intersection(guard.markers))
    return [PREFIX + json.dumps(asdict(guard)) for guard in guards]


def _describe(item: pytest.Item) -> Guard:
    case_marks = item.callspec.marks if hasattr(item, "callspec") else ()
    is_case_marked = any(mark.name in GUARDS for mark in case_marks)
    return Guard(
        name=item.nodeid if is_case_marked else item.nodeid.partition("[")[0],
        markers=[mark.name for mark in item.iter_markers()],
        modules=[kind for mark in item.iter_markers("guards_module") for kind in mark.args],
    )


def printed_guards(output: str) -> list[Guard]:
    return [Guard(**json.loads(line)) for line in re.findall(rf"(?m)^{PREFIX}(.*)", output)]


def selections_of_ci(script: str, makefile: str) -> list[Selection]:
    """Fails on any other way to select tests than by `-m` and paths."""
    assert not re.findall(r"\s-k|--deselect|--ignore(?!-missing)|PYTEST_ADDOPTS", script + makefile)
    selections = []
    for target in re.findall(r"(?m)^(?:run|make) (\w+)", script):
        (recipe,) = re.findall(rf"(?m)^{target}:.*\n((?:\t.*\n)*)", makefile)
        for arguments in re.findall(r"\t\$\(PYTEST\)(.*)", recipe):
            option, expression, *patterns = shlex.split(arguments.replace("$(PARALLEL)", ""))
            assert option == "-m", arguments
            assert all(pattern.startswith("tests/") for pattern in patterns), arguments
            paths = tuple(path for pattern in patterns for path in _expand_braces(pattern))
            selections.append(Selection(expression, paths or ("tests/",)))
    return selections


def _expand_braces(pattern: str) -> list[str]:
    if braces := re.fullmatch(r"(.*)\{(.*)\}(.*)", pattern):
        return [braces[1] + choice + braces[3] for choice in braces[2].split(",")]
    return [pattern]


def left_out(guards: list[Guard], selections: list[Selection]) -> set[str]:
    """The guards that no selection runs, or whose failure would be accepted."""
    effective = {
        guard.name
        for guard in guards
        if "xfail" not in guard.markers and any(choice.includes(guard) for choice in selections)
    }
    return {guard.name for guard in guards} - effective
