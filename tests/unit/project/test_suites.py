"""Which tests a command of the Makefile runs, which CI may skip or repeat, and what they share."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from pgstead.cli.failure import guarded
from support import exemptions
from support.features import FEATURES, features_of
from support.stack import assert_no_crash
from support.suites import AGAIN, LONGEST_FIRST, group_of

TESTS = """
import pytest

def test_plain(): assert {plain}
def a_backup_is_taken(): pass
def test_a_scenario(): a_backup_is_taken()

@pytest.mark.real
def test_a_backup_of_a_server(): assert {real}
"""


@pytest.fixture(scope="module")
def files(project: Path) -> list[str]:
    tests = project / "tests"
    return [one.relative_to(tests).with_suffix("").as_posix() for one in tests.rglob("test_*.py")]


def test_every_file_belongs_to_a_feature_and_every_feature_has_a_file(files: list[str]) -> None:
    assert [one for one in files if not features_of(one)] == []
    assert {name for one in files for name in features_of(one)} == set(FEATURES)


def test_the_groups_that_start_first_exist(files: list[str]) -> None:
    assert set(LONGEST_FIRST) <= {group_of(f"tests/{file}.py") for file in files}


def test_the_tests_that_may_be_repeated_exist(project: Path) -> None:
    for test in exemptions.FLAKY:
        file, _, name = test.partition("::")
        assert f"def {name.partition('[')[0]}(" in (project / file).read_text()


def run(
    pytester: pytest.Pytester, project: Path, *words: str, plain: object = True, real: bool = True
) -> pytest.RunResult:
    shutil.copy(project / "pyproject.toml", pytester.path)
    pytester.makepyfile(**{"tests/test_it": TESTS.format(plain=plain, real=real)})
    return pytester.runpytest("-p", "support.suites", "-p", "no:hypothesispytest", *words)


def test_a_bare_pytest_starts_no_server(pytester: pytest.Pytester, project: Path) -> None:
    run(pytester, project).assert_outcomes(passed=2, deselected=1)


def test_a_features_marker_selects_its_tests_with_and_without_servers(
    pytester: pytest.Pytester, project: Path
) -> None:
    done = run(pytester, project, "-m", "backups", plain=False)
    done.assert_outcomes(passed=2, deselected=1)


def test_only_known_flaky_tests_are_listed_to_be_repeated(
    pytester: pytest.Pytester, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flaky = "tests/test_it.py::test_a_backup_of_a_server"
    run(pytester, project, "tests", real=False).assert_outcomes(passed=2, failed=1)
    assert not (pytester.path / AGAIN).exists()
    monkeypatch.setitem(exemptions.FLAKY, flaky, "a race")
    run(pytester, project, "tests", real=False)
    assert (pytester.path / AGAIN).read_text() == f"{flaky}\n"
    run(pytester, project, "tests", plain=False, real=False).assert_outcomes(passed=1, failed=2)
    assert not (pytester.path / AGAIN).exists()


def test_a_skip_fails_in_ci_unless_it_is_listed(
    pytester: pytest.Pytester, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip = "pytest.skip('no server')"
    run(pytester, project, plain=skip).assert_outcomes(passed=1, skipped=1)
    run(pytester, project, "--listed-skips-only", plain=skip).assert_outcomes(passed=1, failed=1)
    monkeypatch.setitem(exemptions.SKIPS, "test_plain", "no server")
    run(pytester, project, "--listed-skips-only", plain=skip).assert_outcomes(passed=1, skipped=1)
    pytester.makepyfile(**{"tests/test_file": "import pytest; pytest.importorskip('nothing')"})
    run(pytester, project, "--listed-skips-only").assert_outcomes(errors=1)


def test_no_list_allows_a_guard_to_be_skipped(
    pytester: pytest.Pytester, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(exemptions.SKIPS, "test_guard", "no server")
    guard = "import pytest\n@pytest.mark.guards_data\ndef test_it(): pytest.skip('no server')"
    pytester.makepyfile(**{"tests/test_guard": guard})
    run(pytester, project, "--listed-skips-only").assert_outcomes(passed=2, failed=1)


def test_a_files_tests_share_a_worker_which_measures_them(
    pytester: pytest.Pytester, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On several workers, each would start the file's cluster again."""
    monkeypatch.setenv("PYTHONPATH", str(project / "tests"))
    done = run(pytester, project, "-v", "-n2", "-p", "support.processor_time", "tests")
    assert len(set(re.findall(r"\[(gw\d)\] .* PASSED", done.stdout.str()))) == 1
    _, *rows = (pytester.path / "build/pytest.cpu.tsv").read_text().splitlines()
    assert len(rows) == 3
    assert sum(float(row.split()[0]) for row in rows) > 0


SHARED = """
from support.shared_cluster import shared_cluster
from support.stack import Stack

class Sickly(Stack):
    def up(self): print("EVENT up")
    def becomes_whole(self, seconds): assert not (self.folder / "sick").exists(), "it is sick"

@shared_cluster()
def stack(folder):
    made = Sickly(folder, "shared")
    made.write({})
    print("EVENT built")
    yield made
    print("EVENT removed")
"""
STEPS = """
import pytest
def test_changes(stack): stack.write({"postgres": {}})
@pytest.mark.harmless
def test_is_not_checked(stack): (stack.folder / "sick").touch()
def test_spoils(stack): assert (stack.folder / "sick").exists()
def test_finds_it_spoilt(stack): pass
def test_fails(stack): assert False
def test_last(stack): print("EVENT last")
"""


def test_a_shared_cluster_is_built_again_only_after_a_reported_failure(
    pytester: pytest.Pytester, project: Path
) -> None:
    files = {"tests/a/conftest": SHARED, "tests/a/test_steps": STEPS}
    pytester.makepyfile(**files, **{"tests/b/test_next": "def test_it(): print('EVENT next')"})
    done = run(pytester, project, "-s", "--tb=line", "tests/a", "tests/b")
    done.assert_outcomes(passed=5, failed=1, errors=1)
    events = " ".join(re.findall(r"EVENT (\w+)", done.stdout.str()))
    assert events == "built up removed built removed built last removed next"
    done.stdout.fnmatch_lines("*::test_spoils left the shared cluster unhealthy: it is sick*")


def test_a_crash_of_the_command_does_not_pass_as_a_refusal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert guarded(lambda: {}["bug"]) == 1
    with pytest.raises(AssertionError, match="internal error"):
        assert_no_crash(capsys.readouterr().err)
