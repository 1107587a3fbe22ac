"""A plugin of pytest: which tests run, in which order and on which worker, and which are repeated.

The Makefile chooses a suite by the markers that pyproject.toml lists.
"""

from __future__ import annotations

import inspect
import re
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from support.features import FEATURES, features_of

QUICK = "(not real or quick) and not exhaustive"
"""The tests of `make test`, and of a bare `pytest`."""

LONGEST_FIRST = (
    "acceptance/test_hosts",
    "acceptance/test_hosts_backup",
    "acceptance/test_backup",
    "openstack",
    "acceptance/test_sentinel",
    "acceptance/test_slow_standby",
    "acceptance/test_containers",
    "acceptance/test_backup_away",
    "acceptance/test_hosts_operations",
    "acceptance/test_major_upgrade",
    "acceptance/test_crash",
    "acceptance/test_hosts_offline",
    "contract/test_platforms",
    "acceptance/test_scale",
    "acceptance/test_restore_elsewhere",
    "acceptance/test_lifecycle",
)
"""Groups that start before all others, so that no worker is left alone with one at the end."""

_NEEDS_CLOUD = re.compile(r"acceptance/test_openstack_(?!etcd)|contract/.*\[openstack")

AGAIN = Path("build/again.txt")
"""The failed tests that `make again` repeats."""

MOST_REPEATED = 8
"""More failures than this are no accident."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--reverse",
        action="store_true",
        help="run the tests last to first, to find one that depends on another",
    )


def pytest_configure(config: pytest.Config) -> None:
    for name, feature in FEATURES.items():
        config.addinivalue_line("markers", f"{name}: {feature.about}")
    chosen = config.option.markexpr or config.option.keyword or config.option.file_or_dir
    if not chosen:
        config.option.markexpr = QUICK


@pytest.hookimpl(tryfirst=True)  # before -m reads the markers
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark each test with its features, and put the longest groups first."""
    for item in items:
        file = item.path.relative_to(config.rootpath / "tests").with_suffix("").as_posix()
        for name in features_of(file, " ".join((item.name, *_steps(item)))):
            item.add_marker(name)
    if config.option.reverse:
        items.reverse()
    items.sort(key=_rank)


def _steps(item: pytest.Item) -> list[str]:
    """The functions of its own file that a test calls: a scenario has the features of its steps."""
    test = getattr(item, "function", None)
    if not inspect.isfunction(test):
        return []
    used = (test.__globals__.get(name) for name in test.__code__.co_names)
    return [
        one.__name__
        for one in used
        if inspect.isfunction(one) and one.__module__ == test.__module__
    ]


def _rank(item: pytest.Item) -> int:
    group = group_of(item.nodeid)
    return LONGEST_FIRST.index(group) if group in LONGEST_FIRST else len(LONGEST_FIRST)


def group_of(test: str) -> str:
    """Tests of a group run on one worker and share fixtures: a file's, or all with the cloud."""
    if _NEEDS_CLOUD.search(test):
        return "openstack"
    return test.partition("::")[0].removeprefix("tests/").removesuffix(".py")


class _ByGroup(LoadScopeScheduling):
    """In place of `--dist loadgroup`, which groups nothing with pytest 9.2 and xdist 3.8."""

    def _split_scope(self, nodeid: str) -> str:
        return group_of(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> LoadScopeScheduling:
    config.option.loadscopereorder = False  # it would put the groups with the most tests first
    return _ByGroup(config, log)


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config
) -> None:
    """List the failed tests for `make again`, if they are few and all use real servers."""
    file = config.rootpath / AGAIN
    file.unlink(missing_ok=True)
    failed = [one for kind in ("failed", "error") for one in terminalreporter.stats.get(kind, ())]
    if exitstatus != pytest.ExitCode.TESTS_FAILED or not failed:
        return
    names = {one.nodeid for one in failed}
    if len(names) <= MOST_REPEATED and all("real" in one.keywords for one in failed):
        file.parent.mkdir(exist_ok=True)
        file.write_text("".join(f"{name}\n" for name in sorted(names)))
