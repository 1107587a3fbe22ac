"""What runs, what is installed, and what can be had."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from pgstead.clusters.upgrades import versions
from pgstead.clusters.upgrades.versions import Program, is_newer, sentences
from pgstead.deadline import Expired, Question
from pgstead.errors import Unreachable
from pgstead.machine import path
from pgstead.modules.patroni_server.release import TESTED, UNNAMED
from pgstead.platforms.guests.packages import PackageVersions, parse


@pytest.mark.parametrize(
    ("there", "runs", "newer"),
    [
        ("15.20-0+deb12u1", "15.18", True),
        ("15.18-0+deb12u1", "15.18", False),
        ("15.9-1.pgdg120+1", "15.10", False),
        ("2.6.12-1+deb12u4", "2.6.12-1+deb12u3", True),
        ("2.6.12-1+deb12u3", "2.6.12-1+deb12u3", False),
        ("2.6.12", "2.6.12-1+deb12u3", False),
        ("4.1.5", "4.1.10", False),
        (None, "15.18", False),
        ("15.18", None, False),
    ],
)
def test_a_revision_counts_only_where_the_server_tells_its_own(
    there: str | None, runs: str | None, *, newer: bool
) -> None:
    assert is_newer(there, runs) is newer


def test_packages_are_read() -> None:
    lines = [
        "package postgresql-15 install 15.18-0+deb12u1 15.20-0+deb12u1",
        "package haproxy hold 2.6.12-1 -",
        "venv 4.1.5",
    ]
    assert parse(lines) == {
        "postgresql-15": PackageVersions("15.18-0+deb12u1", "15.20-0+deb12u1"),
        "haproxy": PackageVersions("2.6.12-1", held=True),
    }


def test_machines_with_the_same_version_share_a_sentence() -> None:
    older = Program("PostgreSQL", "15.18", "15.18-0+deb12u1", "15.20-0+deb12u1")
    installed = Program("PostgreSQL", "15.18", "15.20-0+deb12u1")
    held = Program("HAProxy", "2.6.12-1+u3", "2.6.12-1+u3", "2.6.12-1+u4", held=True)
    current = Program("etcd", "3.4.23", "3.4.23-4+b4")
    seen = {"a": [older], "b": [older, current], "c": [installed], "d": [held]}
    assert sentences(seen) == (
        "a, b: PostgreSQL 15.18 runs, and 15.20 is available",
        "c: PostgreSQL 15.18 runs, and 15.20 is installed",
        "d: HAProxy 2.6.12-1+u3 runs, and 2.6.12-1+u4 is available, but its package is held",
    )
    assert older.is_behind
    assert installed.is_behind
    assert not held.is_behind
    assert not current.is_behind


@pytest.mark.parametrize(
    ("installed", "available"), [("4.0.7", TESTED), (TESTED, None), ("9.0.0", None), ("*", None)]
)
def test_of_a_patroni_from_pypi_only_the_tested_version_is_available(
    monkeypatch: pytest.MonkeyPatch, installed: str, available: str | None
) -> None:
    monkeypatch.setattr(versions, "_programs", lambda _machine: {versions.PATRONI: ()})
    monkeypatch.setattr(versions, "_running", lambda *_: {})
    platform, machine = Mock(has_servers=True), Mock(release=None)
    platform.reach().run().stdout = f"venv {installed}"
    machine.software.services = [Mock(command=(path(f"{UNNAMED}/bin/patroni"),))]
    ((patroni,),) = versions.look(platform, [machine], {}).values()
    assert (patroni.available, patroni.venv) == (available, UNNAMED)


def test_what_could_not_be_checked_is_said() -> None:
    def late() -> tuple[Program, ...]:
        raise Expired

    asked: dict[str, Question[Any]] = {
        "a": Question(lambda: (Program("HAProxy", None, "3.0.11"),)),
        "b": Question(late),
        "c": Question(lambda: Unreachable("host db3 cannot be reached")),
        "down": Question(late),
    }
    assert versions.answers(asked, ("a", "b", "c"))[1] == (
        "the versions on a were not checked: no answer from HAProxy",
        "the versions on b were not checked: no answer in time",
        "the versions on c were not checked: host db3 cannot be reached",
    )
