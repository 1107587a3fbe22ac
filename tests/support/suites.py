"""A plugin of pytest: which tests run, in which order and on which worker, and which are repeated.

The Makefile chooses a suite by the markers that pyproject.toml lists. `exemptions.py` lists the
tests that CI may skip or repeat.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Generator
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from support import exemptions
from support.features import FEATURES, features_of

QUICK = "(not (real or slow) or quick) and not exhaustive"
"""The tests of `make test`, and of a bare `pytest`."""

OFTEN_WAITING = (
    "acceptance/test_backup_archive",
    "acceptance/test_backup_storage",
    "acceptance/test_backup_expiry",
    "acceptance/test_standalone",
    "acceptance/test_backup_checks",
    "acceptance/test_backup_s3",
    "acceptance/test_etcd_backup",
    "acceptance/test_backup_catalog",
    "acceptance/repositories",
    "acceptance/test_restore_program",
)
"""Groups that need less than a core. They run beside those on hosts, which need more."""

LONGEST_FIRST = (
    "acceptance/hosts",
    "acceptance/test_hosts_backup",
    "acceptance/test_hosts_second_backup_repository",
    *OFTEN_WAITING,
    "acceptance/test_hosts_released",
    "acceptance/standby",
    "acceptance/clients",
    "acceptance/quickstart",
    "acceptance/changes",
    "acceptance/upgrades",
    "acceptance/contents",
    "acceptance/backups",
    "acceptance/imports",
    "acceptance/watched",
    "acceptance/test_backup_away",
    "acceptance/test_crash",
    "acceptance/expiry",
    "acceptance/test_second_backup_repository",
    "contract/test_platforms",
    "acceptance/test_containers",
    "acceptance/restores",
    "acceptance/test_hosts_offline",
    "acceptance/two_members",
    "acceptance/test_promote",
    "acceptance/test_major_on_machine",
    "acceptance/test_errors",
    "acceptance/test_fallback_replication",
    "acceptance/single_server",
    "acceptance/test_backup_sftp",
    "acceptance/test_first_hour",
    "acceptance/test_interrupt",
    "acceptance/test_users",
    "acceptance/test_virtual_ip",
    "e2e/test_libvirt_platform",
    "acceptance/test_lifecycle",
    "openstack",  # late, since its services then run until the worker ends
)
"""Groups that start before all others, so that no worker is left alone with one at the end."""

_NEEDS_CLOUD = re.compile(r"acceptance/test_openstack_(?!etcd)|contract/.*\[openstack")

AGAIN = Path("build/again.txt")
"""The failed tests that `make again` repeats."""

GUARDS = frozenset({"guards_data", "guards_module"})
"""The markers of tests that CI must run, whatever `exemptions.py` lists."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--reverse",
        action="store_true",
        help="run the tests last to first, to find one that depends on another",
    )
    parser.addoption(
        "--listed-skips-only",
        action="store_true",
        help="fail a test that is skipped, unless tests/support/exemptions.py allows it",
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
    """Tests of a group run on one worker and share fixtures.

    A group is a folder below `acceptance`, all tests that need the cloud, or else one file.
    """
    if _NEEDS_CLOUD.search(test):
        return "openstack"
    file = test.partition("::")[0].removeprefix("tests/").removesuffix(".py")
    return "/".join(file.split("/")[:2]) if file.startswith("acceptance/") else file


class _ByGroup(LoadScopeScheduling):
    """In place of `--dist loadgroup`, which groups nothing with pytest 9.2 and xdist 3.8."""

    def _split_scope(self, nodeid: str) -> str:
        return group_of(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> LoadScopeScheduling:
    config.option.loadscopereorder = False  # it would put the groups with the most tests first
    return _ByGroup(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _without_unlisted_skip((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _without_unlisted_skip((yield), collector.config)


def _without_unlisted_skip[Report: (pytest.TestReport, pytest.CollectReport)](
    report: Report, config: pytest.Config
) -> Report:
    if report.skipped and config.option.listed_skips_only and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if GUARDS.intersection(getattr(report, "keywords", ())):
            report.outcome = "failed"
            report.longrepr = f"skipped, although it guards data or a module: {reason}"
        elif not exemptions.may_be_skipped(report.nodeid, reason):
            report.outcome = "failed"
            report.longrepr = f"skipped, which tests/support/exemptions.py does not allow: {reason}"
    return report


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config
) -> None:
    """List known flaky tests for `make again`."""
    stats = terminalreporter.stats
    file = config.rootpath / AGAIN
    file.unlink(missing_ok=True)
    failed = {report.nodeid for kind in ("failed", "error") for report in stats.get(kind, ())}
    if exitstatus == pytest.ExitCode.TESTS_FAILED and failed and failed <= set(exemptions.FLAKY):
        file.parent.mkdir(exist_ok=True)
        file.write_text("".join(f"{name}\n" for name in sorted(failed)))
