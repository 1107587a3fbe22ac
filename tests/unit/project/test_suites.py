"""Which tests a command of the Makefile runs, and which of them CI may repeat."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from support.features import FEATURES, features_of
from support.suites import AGAIN, LONGEST_FIRST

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
    assert set(LONGEST_FIRST) - set(files) == {"openstack"}


def run(
    pytester: pytest.Pytester, project: Path, *words: str, plain: bool = True, real: bool = True
) -> pytest.RunResult:
    shutil.copy(project / "pyproject.toml", pytester.path)
    (pytester.mkdir("tests") / "test_it.py").write_text(TESTS.format(plain=plain, real=real))
    return pytester.runpytest("-p", "support.suites", "-p", "no:hypothesispytest", *words)


def test_a_bare_pytest_starts_no_server(pytester: pytest.Pytester, project: Path) -> None:
    run(pytester, project).assert_outcomes(passed=2, deselected=1)


def test_a_features_marker_selects_its_tests_with_and_without_servers(
    pytester: pytest.Pytester, project: Path
) -> None:
    done = run(pytester, project, "-m", "backups", plain=False)
    done.assert_outcomes(passed=2, deselected=1)


def test_a_failed_test_with_real_servers_is_listed_to_be_repeated(
    pytester: pytest.Pytester, project: Path
) -> None:
    run(pytester, project, "tests", real=False)
    assert (pytester.path / AGAIN).read_text() == "tests/test_it.py::test_a_backup_of_a_server\n"


def test_nothing_is_repeated_if_a_test_without_servers_failed(
    pytester: pytest.Pytester, project: Path
) -> None:
    run(pytester, project, "tests", plain=False, real=False).assert_outcomes(passed=1, failed=2)
    assert not (pytester.path / AGAIN).exists()


def test_a_files_tests_share_a_worker_and_are_repeated_by_their_names(
    pytester: pytest.Pytester, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On several workers, each would start the file's cluster again."""
    monkeypatch.setenv("PYTHONPATH", str(project / "tests"))
    done = run(pytester, project, "-v", "-n2", "tests", real=False)
    assert len(set(re.findall(r"\[(gw\d)\] .* (?:PASSED|FAILED)", done.stdout.str()))) == 1
    assert (pytester.path / AGAIN).read_text() == "tests/test_it.py::test_a_backup_of_a_server\n"
