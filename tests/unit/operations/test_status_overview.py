"""`status` over several stacks: what is unknown never looks good, and no stack hides another."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

import pgstead
from pgstead import deadline, redaction, spec
from pgstead.agent.health.facts import BackupFacts, Facts
from pgstead.agent.health.records import recorded
from pgstead.cli import signals
from pgstead.cli.app import app
from pgstead.clusters.upgrades import versions
from pgstead.clusters.upgrades.versions import Program
from pgstead.errors import SpecError
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import Session, running_session
from pgstead.operations.status import overview
from support.asking import ASKING

CLUSTER = "platform: {kind: memory}\ncluster: {postgres: {members: 2}, etcd: {members: 1}}\n"

MIXED = """
platform: {kind: memory}
backup: {repository: {folder: /srv/backups}}
certificate_authorities: {ca: {}}
modules:
  single: {source: postgres-server, name: single, ca: ca, postgres_password: made-up-3}
  member:
    source: patroni-server
    name: books-1
    ca: ca
    postgres: {superuser_password: made-up-1, replicator_password: made-up-2}
    etcd: {endpoints: ["127.0.0.9:2379"]}
    patroni: {scope: books}
"""

LEADER = MemberStatus("postgres-2", "leader", "running", "", host="db2")
HEALTHY = Status(
    "", "memory", (LEADER,), postgresql=("17.6",), facts=recorded(Facts()), patches_checked=True
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    made = tmp_path_factory.mktemp("stacks")
    (made / "twin").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(made))
        patch.chdir(made)
        for name in ("shop", "crm", "twin/shop", "mixed", "new"):
            file = made / f"{name}.yaml"
            file.write_text(f"name: {file.stem}\n{MIXED if name == 'mixed' else CLUSTER}")
            if name != "new":
                up(file, ASKING)
        (made / "wrong.yaml").write_text("name: wrong\nclustre: {}\n")
        yield made


@pytest.fixture(autouse=True)
def answers(folder: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The status of each stack by its name, or an error; by default it is healthy."""
    del folder
    given: dict[str, Any] = {}

    def status(session: Session, _seconds: float) -> Status:
        answer = given.get(session.stack.name, HEALTHY)
        if isinstance(answer, Exception):
            raise answer
        return replace(answer, name=session.stack.name)

    monkeypatch.setattr(overview, "status_once_whole", status)
    monkeypatch.setattr(signals, "_abandoning", threading.Event())
    return given


def run(*words: str) -> Result:
    return CliRunner().invoke(app, ["status", *words], standalone_mode=False)


def lines(done: Result) -> list[str]:
    return [" ".join(line.split()) for line in done.stdout.splitlines()[1:]]


def test_each_stack_has_one_line_in_the_order_of_the_files(answers: dict[str, Any]) -> None:
    answers["crm"] = replace(HEALTHY, patches=("PostgreSQL 17.7",))
    done = run("shop.yaml", "crm.yaml", str(Path("shop.yaml").absolute()))
    assert done.return_value == 0
    assert lines(done) == [
        "shop healthy postgres-2 on db2 17.6 off none known",
        "crm healthy postgres-2 on db2 17.6 off PostgreSQL 17.7",
    ]


def test_stacks_of_one_name_are_told_apart_by_their_files() -> None:
    names = [line.split()[0] for line in lines(run("shop.yaml", "twin/shop.yaml", "crm.yaml"))]
    assert names == ["shop.yaml", "twin/shop.yaml", "crm"]


def test_what_was_not_seen_is_unknown(answers: dict[str, Any]) -> None:
    down = (replace(LEADER, healthy=False),)
    answers["crm"] = Status("", "memory", down, ("it is down", "so is more"), facts=HEALTHY.facts)
    answers["shop"] = replace(HEALTHY, patches=("etcd 3.6.1",), patches_checked=False)
    done = run("shop.yaml", "crm.yaml")
    assert done.return_value == 1
    assert lines(done) == [
        "shop healthy postgres-2 on db2 17.6 off etcd 3.6.1, others unknown",
        "crm unhealthy none found unknown off unknown",
        "! crm: it is down (and 1 more: `pgstead status crm.yaml`)",
    ]


def test_a_stack_that_fails_hides_no_other(answers: dict[str, Any]) -> None:
    redaction.remember(["made-up-secret"])
    answers["crm"] = KeyError("made-up-secret")
    files = ("wrong.yaml", "missing.yaml", "twin", "new.yaml", "crm.yaml", "shop.yaml")
    done = run(*files, "--format", "json")
    document = json.loads(done.stdout)
    assert (done.return_value, document["whole"]) == (2, False)
    *failed, shop = document["stacks"]
    assert [one["exit_code"] for one in failed] == [2, 2, 2, 1, 1]
    assert {(one["health"], one["patches_checked"]) for one in failed} == {("unknown", False)}
    assert "is not up" in failed[3]["error"]
    assert failed[4]["error"] == "internal error: KeyError: '***'"
    assert (shop["file"], shop["health"], shop["error"]) == ("shop.yaml", "healthy", None)
    assert "new.yaml unknown - - - -" in lines(run(*files))


@pytest.mark.slow
def test_one_that_hangs_holds_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    load, thawed = spec.load, threading.Event()

    def frozen(file: Path) -> spec.Stack:
        if file.name == "crm.yaml":
            thawed.wait()
            raise SpecError("too late")
        return load(file)

    monkeypatch.setattr(spec, "load", frozen)
    monkeypatch.setattr(deadline, "SECONDS", 3.0)
    monkeypatch.setattr(deadline, "GRACE", 0.0)
    told: list[overview.Summary] = []
    try:
        crm, shop = overview.summaries([Path("crm.yaml"), Path("shop.yaml")], 0, told.append)
    finally:
        thawed.set()
    assert told == [shop, crm]
    assert (shop.health, crm.health) == ("healthy", "unknown")
    assert "could not be read in time" in (crm.error or "")


def repository(*ends: int, error: str = "", follows: bool = False) -> BackupFacts:
    return BackupFacts("books", "", {"taken": [{"end": end} for end in ends]}, error, follows)


@pytest.mark.parametrize(
    ("repositories", "backups", "end"),
    [
        ((repository(10, 20), repository(30)), "taken", 30),
        ((repository(10), repository(30, error="away")), "taken", 10),
        ((repository(),), "none", None),
        ((repository(), repository(error="away")), "unknown", None),
        ((repository(10, follows=True),), "follows", None),
        ((), "unknown", None),
    ],
)
def test_each_cluster_has_its_own_leader_and_backup(
    repositories: tuple[BackupFacts, ...], backups: str, end: int | None
) -> None:
    members = (MemberStatus("single", "standalone", "running", ""),)
    status = Status("mixed", "memory", members, facts=recorded(Facts(backups=repositories)))
    with running_session(Path("mixed.yaml")) as session:
        books, single = overview.summarized(session, status).clusters
    newest = datetime.fromtimestamp(end, UTC) if end else None
    assert (books.leader, books.backups, books.newest_backup) == (None, backups, newest)
    assert (single.leader, single.newest_backup) == ("single", None)


def test_patches_are_named_once_and_count_as_checked_only_if_every_machine_told() -> None:
    current = Program("PostgreSQL", "17.6", "17.6-1")
    behind = (
        replace(current, available="17.7-1"),
        Program("etcd", "3.5.1", "3.5.2-1"),
        Program("HAProxy", "3.0.1", "3.0.1-1", "3.0.2-1", held=True),
    )
    assert versions.patches({"a": behind, "b": behind, "c": (current,)}) == (
        "HAProxy 3.0.2 (held)",
        "PostgreSQL 17.7",
        "etcd 3.5.2 (restart)",
    )
    with running_session(Path("mixed.yaml")) as session:
        machines = session.machines
    one = {"single": (current,)}
    assert versions.is_complete(one | {"books-1": (current, Program("pgBackRest", None))}, machines)
    assert not versions.is_complete(one, machines)
    assert not versions.is_complete({}, ())
    for partly in (replace(current, runs=None), replace(current, installed=None)):
        assert not versions.is_complete(one | {"books-1": (partly,)}, machines)


def test_one_file_gets_a_summary_on_request_and_none_can_be_watched() -> None:
    assert len(json.loads(run("shop.yaml", "--summary", "--format", "json").stdout)["stacks"]) == 1
    assert isinstance(run("shop.yaml", "crm.yaml", "--watch").exception, SpecError)


def test_the_library_returns_errors_and_raises_only_for_its_arguments(folder: Path) -> None:
    shop, wrong = pgstead.overview("shop.yaml", Path("wrong.yaml"), wait="1s")
    assert (shop.file, shop.health) == (folder / "shop.yaml", "healthy")
    assert "clustre" in (wrong.error or "")
    mistakes: tuple[Any, ...] = ((), (["shop.yaml"],))
    for files in mistakes:
        with pytest.raises(SpecError):
            pgstead.overview(*files)
