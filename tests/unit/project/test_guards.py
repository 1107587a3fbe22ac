"""CI runs every test that guards data or a module."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pgstead.modules.registry import KINDS
from support.guards import Guard, left_out, printed_guards, selections_of_ci

COLLECT = ("--collect-only", "-q", "-p", "support.suites", "-p", "support.guards")

SCRIPT = "run servers"
MAKEFILE = """
servers: dev
\t$(PYTEST) $(PARALLEL) -m 'not (virtual or exhaustive)' tests/{a,b}
virtual: dev
\t$(PYTEST) -m virtual
"""
SAMPLES = """
from pytest import mark, param

@mark.guards_data
@mark.parametrize("case", [1, param(2, marks=mark.exhaustive)])
def test_one_case_stays(case): pass

@mark.parametrize("case", [1, param(2, marks=[mark.guards_data, mark.exhaustive])])
def test_case(case): pass

@mark.guards_module("kvm-etcd-server")
@mark.virtual
def test_other_target(): pass

@mark.guards_data
@mark.xfail
def test_may_fail(): pass
"""


@pytest.fixture(scope="module")
def guards(project: Path) -> list[Guard]:
    folders = ("tests/acceptance", "tests/contract", "tests/e2e")
    command = [sys.executable, "-m", "pytest", *COLLECT, *folders]
    done = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return printed_guards(done.stdout)


def test_ci_runs_every_guard(project: Path, guards: list[Guard]) -> None:
    script, makefile = ((project / name).read_text() for name in (".ci/run", "Makefile"))
    assert "export TEST_OPTIONS=--listed-skips-only\n" in script
    assert guards
    assert left_out(guards, selections_of_ci(script, makefile)) == set()


def test_each_of_the_five_modules_has_a_guard(guards: list[Guard]) -> None:
    modules = {kind for kind in KINDS if kind.startswith(("kvm-", "openstack-"))}
    assert len(modules) == 5
    assert {kind for guard in guards for kind in guard.modules} == modules


def test_a_guard_that_is_left_out_is_named(pytester: pytest.Pytester, project: Path) -> None:
    shutil.copy(project / "pyproject.toml", pytester.path)
    pytester.makepyfile(**{"tests/b/test_it": SAMPLES})
    samples = printed_guards(
        pytester.runpytest(*COLLECT, "-p", "no:hypothesispytest", "tests").stdout.str()
    )

    def missed(makefile: str) -> set[str]:
        tests = left_out(samples, selections_of_ci(SCRIPT, makefile))
        return {test.partition("::test_")[2] for test in tests}

    assert missed(MAKEFILE) == {"case[2]", "other_target", "may_fail"}
    assert "one_case_stays" in missed(MAKEFILE.replace("{a,b}", "a"))
    with pytest.raises(AssertionError):
        missed(MAKEFILE.replace("{a,b}", "b --deselect tests/b/test_it.py"))


@pytest.mark.parametrize("markers", [[], ["slow"], ["real"], ["real", "slow"], ["real", "quick"]])
def test_ci_runs_each_kind_of_test_once(project: Path, markers: list[str]) -> None:
    script, makefile = ((project / name).read_text() for name in (".ci/run", "Makefile"))
    test = Guard("tests/contract/test_it.py::test_it", markers, [])
    assert sum(choice.includes(test) for choice in selections_of_ci(script, makefile)) == 1
