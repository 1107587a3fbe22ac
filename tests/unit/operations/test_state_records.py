"""A record of unfinished work is read whole, or refused with the release that wrote it."""

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest
from pydantic_core import to_jsonable_python
from typer.testing import CliRunner

from pgstead.cli import state as state_commands
from pgstead.errors import Refused
from pgstead.operations import status
from pgstead.operations.backups import etcd_restore, restore, restore_elsewhere
from pgstead.operations.common.results import MemberStatus
from pgstead.operations.imports import steps as imports
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan
from pgstead.operations.session import Session, open_session
from pgstead.operations.state import transfer
from pgstead.operations.state.journal import KINDS, NAMES, Unreadable, Work
from pgstead.operations.status import report, survey
from pgstead.operations.upgrades import fallback, major, packages
from support.asking import ASKING
from support.records import RELEASED, released_record

pytestmark = pytest.mark.slow

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 1}, etcd: {members: 1}}
"""

NEWER = {"format": 1, "release": "9.1.0"}

CALLBACKS: dict[str, Any] = {"accept": lambda *_: True, "say": lambda _: None}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PGSTEAD_PASSPHRASE", "long enough")
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    return file


def work(session: Session, name: str) -> Work[Any]:
    return Work(session.state, session.client_folder, name)


def store(file: Path, name: str, content: object, header: object = NEWER) -> None:
    with open_session(file) as session:
        session.state.note_all({name: content, f"{name}.header": header})


def journal(file: Path) -> dict[str, Any]:
    with open_session(file) as session:
        return session.state.journal()


def fields_of(name: str, content: Any) -> dict[str, Any]:
    """Those of the record, or of its first part."""
    if isinstance(content, list):
        return content[0]
    return content["shop"] if name == "spared" else content


def test_the_records_of_every_release_open_whole(file: Path) -> None:
    assert {name for _, name, _ in RELEASED} == KINDS.keys()
    with open_session(file) as session:
        session.client_folder.mkdir(exist_ok=True)
        for release, name, content in RELEASED:
            if release != "0.2.0":
                session.state.note(name, content)
            else:
                assert name in NAMES
                (session.client_folder / f"{name}.json").write_text(json.dumps(content))
            loaded = to_jsonable_python(work(session, name).load())
            assert fields_of(name, loaded).items() >= fields_of(name, content).items()
            work(session, name).clear()
        assert session.state.journal() == {}


def test_what_is_written_has_exactly_the_fields_that_0_3_0_reads(file: Path) -> None:
    with open_session(file) as session:
        for name, content in (entry[1:] for entry in RELEASED if entry[0] == "0.3.0"):
            session.state.note(name, content)
            work(session, name).write(work(session, name).load())
            entries = session.state.journal()
            assert entries[name] == content
            assert entries[f"{name}.header"] == {"format": 1, "release": version("pgstead")}


def test_the_header_of_work_that_0_3_0_has_finished_blocks_nothing(file: Path) -> None:
    store(file, "restore", None, {"format": 2, "release": "9.1.0"})
    with open_session(file, command="up") as session:
        assert session.journal.restoring.load() is None


@pytest.mark.parametrize("name", KINDS)
def test_every_kind_is_refused_for_every_fault_and_left_as_it_is(file: Path, name: str) -> None:
    unknown, missing, mistyped = (released_record(name) for _ in range(3))
    field = next(key for key in fields_of(name, missing) if key != "kind")
    fields_of(name, unknown)["added_later"] = 1
    del fields_of(name, missing)[field]
    fields_of(name, mistyped)[field] = 5
    for content, header, problem in (
        (unknown, NEWER, "added_later is unknown"),
        (missing, NEWER, f"{field} is missing"),
        (mistyped, NEWER, f"{field} has an unexpected value"),
        (0, NEWER, "its form is unknown"),
        (released_record(name), NEWER | {"format": 2}, "it has format 2, not 1"),
    ):
        store(file, name, content, header)
        before = journal(file)
        with pytest.raises(Unreadable, match=rf"written by pgstead 9\.1\.0.*{problem}") as refused:
            up(file, ASKING)
        assert "finish the work with pgstead 9.1.0" in str(refused.value.hint)
        with open_session(file) as session:
            with pytest.raises(Unreadable):
                work(session, name).clear()
            with pytest.raises(Unreadable):
                work(session, name).write(released_record(name))
        assert journal(file) == before


@pytest.mark.parametrize(
    ("name", "change", "problem"),
    [
        ("import", lambda record: record.update(stage="verifying"), "stage has an unexpected"),
        ("import", lambda record: record.pop("stage"), "stage is missing"),
        ("import", lambda record: record["databases"][0].pop("follows"), "databases.0.follows is"),
        ("upgrade", lambda record: record.pop("serving"), "serving is missing"),
        ("upgrade", lambda record: record["way"].update(more=1), "way.more is unknown"),
        ("restore", lambda record: record.update(recovered="no"), "recovered has an unexpected"),
        ("damage", lambda record: record[0].update(kind="flood"), "kind of repair is unknown"),
    ],
)
def test_no_value_is_guessed(
    file: Path, name: str, change: Callable[[Any], object], problem: str
) -> None:
    content = released_record(name)
    change(content)
    store(file, name, content, None)
    with pytest.raises(Unreadable, match=rf"by pgstead 0\.3\.0 or earlier.*{problem}"):
        up(file, ASKING)


def test_an_unknown_kind_of_work_is_refused_and_a_mere_note_is_not(file: Path) -> None:
    store(file, "favourite-colour", "green", None)
    up(file, ASKING)
    store(file, "reshard", {"step": 1})
    with pytest.raises(Unreadable, match=r"'reshard'.*9\.1\.0.*kind of work is unknown"):
        up(file, ASKING)


@pytest.mark.parametrize("text", ['{"content": {"cut sho', '{"content": null}', "[]"])
def test_a_damaged_row_is_refused_also_after_an_export(file: Path, text: str) -> None:
    with open_session(file) as session:
        session.journal.restoring.write(released_record("restore"))
        with closing(sqlite3.connect(str(session.state.path))) as database, database:
            row = "stack = 'shop/journal' AND address = 'restore'"
            database.execute(f"UPDATE pgstead_resources SET attributes = ? WHERE {row}", (text,))
    transfer.export(file, file.with_name("exported"), None)
    for _ in range(2):
        with pytest.raises(Unreadable, match="not valid JSON") as refused:
            up(file, ASKING)
        assert str(refused.value.hint).startswith("`pgstead state discard`")
        transfer.restore(file, file.with_name("exported"), None, force=True)


def test_only_unreadable_records_are_discarded_and_only_after_a_yes(file: Path) -> None:
    store(file, "import", released_record("import"))
    readable = journal(file)
    store(file, "restore", {"added_later": 1})
    store(file, "reshard", {"step": 1})
    with open_session(file) as session:
        session.client_folder.mkdir(exist_ok=True)
        (session.client_folder / "upgrade.json").write_text("{cut sho")
    before = journal(file)
    assert transfer.discard(file, accept=lambda *_: False) == ()
    assert journal(file) == before
    done = CliRunner().invoke(state_commands.commands, ["discard", str(file), "--yes"])
    lines = done.stdout.splitlines()
    assert lines[1::2] == ['{"added_later": 1}', "{cut sho", '{"step": 1}']
    assert lines[-1] == "Discarded: restore, upgrade, reshard."
    assert journal(file) == readable
    assert up(file, ASKING).accepted


def test_the_docs_say_of_every_kind_what_it_blocks_and_what_discarding_it_leaves() -> None:
    page = (Path(__file__).parents[3] / "docs/state.md").read_text()
    page = page.partition("## Unfinished work")[2]
    rows = [line.split("|")[1] for line in page.splitlines() if line.startswith("| `")]
    assert [name for name in KINDS if sum(f"`{name}`" in row for row in rows) != 2] == []


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("restore", lambda file: restore.restore(file, None, **CALLBACKS)),
        ("restore", lambda file: destroy(file, ASKING, delete_data=True)),
        ("etcd-restore", lambda file: etcd_restore.restore(file, None, **CALLBACKS)),
        (
            "filling",
            lambda file: restore_elsewhere.finish(file, restore_elsewhere.Talk(ASKING, id)),
        ),
        ("upgrade", lambda file: major.upgrade(file, **CALLBACKS)),
        ("upgrade", lambda file: fallback.back(file, **CALLBACKS)),
        ("import", lambda file: imports.start(file, **CALLBACKS)),
    ],
)
def test_the_command_that_would_end_the_work_is_refused_too(
    file: Path, name: str, command: Callable[[Path], object]
) -> None:
    store(file, name, {"added_later": 1})
    before = journal(file)
    with pytest.raises(Unreadable):
        command(file)
    assert journal(file) == before


@pytest.mark.parametrize("command", ["start", "failover", "etcd recover"])
def test_an_outage_can_be_ended_unless_the_unreadable_work_could_forbid_that(
    file: Path, command: str
) -> None:
    for name in ("import", "filling", "spared"):
        store(file, name, {"added_later": 1})
    before = journal(file)
    with open_session(file, command=command) as session:
        assert journal(file) == before
        assert not list(report._state_problems(session))
    for name in ("restore", "upgrade", "reshard"):
        store(file, name, {"added_later": 1})
        with pytest.raises(Unreadable), open_session(file, command=command):
            pass
        store(file, name, None, None)


def test_status_and_plan_work_and_name_each_record(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(survey, "_patroni_view", lambda _machines: None)
    monkeypatch.setattr(survey, "_etcd_roles", lambda _machines: {})
    monkeypatch.setattr(
        survey,
        "member_status",
        lambda machine, *_: MemberStatus(machine.name, "any", "well", "10.0.0.1"),
    )
    names = (*KINDS, "reshard")
    for name in names:
        store(file, name, {"added_later": 1})
    with open_session(file) as session:
        assert not plan.make(session).pending
        for lines in (status.status(session).problems, session.warnings):
            assert sum("written by pgstead 9.1.0" in line for line in lines) == len(names)


@pytest.mark.parametrize(
    ("name", "allowed"),
    [
        ("restore", {"restore", "destroy"}),
        ("etcd-restore", {"etcd restore", "destroy"}),
        ("upgrade", {"upgrade", "upgrade --back", "destroy"}),
    ],
)
def test_unfinished_work_allows_only_what_ends_it(file: Path, name: str, allowed: set[str]) -> None:
    store(file, name, released_record(name))
    for command in ("up", "restore", "etcd restore", "upgrade", "upgrade --back", "destroy"):
        opening = open_session(file, command=command)
        if command in allowed:
            with opening as session:
                assert work(session, name).load() is not None
        else:
            with pytest.raises(Refused, match="was interrupted"), opening:
                pass
    for run in (fallback.finish, packages.upgrade_packages):
        with pytest.raises(Refused, match="was interrupted"):
            run(file, **CALLBACKS)


def test_an_import_blocks_only_a_major_upgrade(file: Path) -> None:
    store(file, "import", released_record("import"))
    with pytest.raises(Refused, match="an import into shop is not finished"):
        major.upgrade(file, **CALLBACKS)
    with pytest.raises(Refused, match="an import into shop is not finished"):
        major.check(file, say=CALLBACKS["say"])
    assert up(file, ASKING).accepted
    with open_session(file) as session:
        session.journal.must_be_finished("upgrade --packages")
