"""States of every format, as the version that introduced it wrote them, open whole."""

from __future__ import annotations

import base64
import json
import sqlite3
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from pydantic_core import to_jsonable_python

from pgstead.engine.plan import Action
from pgstead.engine.state.copies import read_copy
from pgstead.engine.state.export import put_content
from pgstead.machine import OnChange
from pgstead.modules.patroni_server.machine import (
    BEFORE_DISCARD,
    HOOK_SETTINGS,
    POSTGRES,
    PRE_PROMOTE,
    REWIND,
)
from pgstead.operations.availability.agents import GUARD_OFFER
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import open_session
from pgstead.operations.state import transfer
from pgstead.operations.state.journal import Work
from pgstead.operations.timeline.history import history
from pgstead.platforms.software import actions
from support.asking import ASKING

pytestmark = pytest.mark.slow

RELEASED = Path(__file__).parent / "released"
"""Each folder holds the result of `up` on the memory platform, encrypted with a key of zeros."""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Path:
    source = RELEASED / getattr(request, "param", "format-1")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PGSTEAD_KEY", base64.urlsafe_b64encode(bytes(32)).decode())
    folder = tmp_path / ".pgstead"
    folder.mkdir(mode=0o700)
    with sqlite3.connect(folder / "released.db") as database:
        database.executescript((source / "state.sql").read_text())
    database.close()
    (folder / "released.memory").write_text((source / "machines.json").read_text())
    target = tmp_path / "stack.yaml"
    target.write_text((source / "stack.yaml").read_text())
    return target


def test_everything_in_it_is_there(file: Path) -> None:
    with open_session(file) as session:
        assert len(session.state.recorded()) == 10
        assert session.state.home() is None
        assert len(session.state.materials()) == 37
        made = session.materials.password("superuser")
        assert len(made) >= 20
        assert session.state.stack_id == "1e810915"
    assert [entry.summary for entry in history(file, 5)] == ["10 resources changed"]


def test_up_goes_on_with_it_and_makes_nothing_anew(file: Path) -> None:
    with open_session(file) as session:
        changes = planning.make(session).changes
    assert {change.action for change in changes} <= {Action.NONE, Action.UPDATE}
    up(file, ASKING)
    with open_session(file) as session:
        assert planning.make(session).summary.startswith("Nothing to do")
        assert session.ownership.original is None
        home = session.state.home()
        assert home is not None
        assert home.stack_file == str(file.resolve())


def test_its_data_keeps_its_locale(file: Path) -> None:
    """It was made with C, before there was a choice; a file that asks for more is refused."""
    with open_session(file) as session:
        made = [
            one.content
            for machine in session.machines
            for one in machine.software.files
            if one.path == "/etc/patroni/bootstrap.yml"
        ]
    assert len(made) == 3
    assert all('locale: "C"\n' in text and "lc-" not in text for text in made)
    content = file.read_text()
    file.write_text(content.replace("members: 3,", "members: 3, locale: 'icu:de',"))
    with open_session(file) as session:
        refused = planning.make(session).refused
    assert {change.address for change in refused} == {f"machine.postgres-{n}" for n in (1, 2, 3)}


@pytest.mark.parametrize(
    "file", ["format-2", "format-3", "release-0.3.0", "release-0.4.0"], indirect=True
)
def test_later_formats_keep_their_passwords_through_up(file: Path) -> None:
    transfer.moved(file)
    with open_session(file) as session:
        password = session.materials.password("superuser")
        changes = planning.make(session).changes
    assert {one.action for one in changes if one.kind != "pooler"} <= {Action.NONE, Action.UPDATE}
    up(file, ASKING)
    with open_session(file) as session:
        assert planning.make(session).summary.startswith("Nothing to do")
        assert session.materials.password("superuser") == password


@pytest.mark.parametrize("file", ["format-3"], indirect=True)
def test_the_plan_of_a_stack_from_0_2_0_restarts_no_database(file: Path) -> None:
    """With backups, a pooler, metrics and a fallback. Only the pooler and etcd restart."""
    transfer.moved(file)
    with patch("pgstead.engine.secrets.materials.datetime") as clock:
        clock.now.return_value = datetime(2026, 12, 27, tzinfo=UTC)  # no certificate is due
        with open_session(file) as session:
            assert len(session.state.recorded()) == 7
            changes = planning.make(session).changes
    assert {one.action for one in changes if one.kind != "pooler"} == {Action.NONE, Action.UPDATE}
    restarted = {change.address for change in changes if change.exclusive}
    assert restarted <= {"machine.etcd-1", "machine.load-balancer-1"}


@pytest.mark.parametrize("file", ["release-0.3.0"], indirect=True)
def test_the_plan_of_a_stack_from_0_3_0_adds_the_guard_and_restarts_nothing(file: Path) -> None:
    transfer.moved(file)
    with patch("pgstead.engine.secrets.materials.datetime") as clock:
        clock.now.return_value = datetime(2026, 12, 29, tzinfo=UTC)  # no certificate is due
        with open_session(file) as session:
            changes = planning.make(session).changes
    assert {change.action for change in changes} <= {Action.NONE, Action.UPDATE}
    assert not [change.address for change in changes if change.exclusive]
    guarded = [change for change in changes if f"file:{PRE_PROMOTE}" in change.changed]
    assert [change.effect for change in guarded] == [OnChange.RELOAD] * 3
    assert [GUARD_OFFER in change.reasons for change in guarded] == [True, False, False]
    for change in guarded:  # wherever `up` is interrupted, Patroni finds what its files name
        pushed = actions(change.resource.body.software, change.changed).push
        programs = (BEFORE_DISCARD, REWIND, POSTGRES, PRE_PROMOTE)
        order = (HOOK_SETTINGS, *programs, "/etc/patroni/patroni.yml")
        assert tuple(path for path in pushed if path in order) == order
    up(file, ASKING)
    with open_session(file) as session:
        assert not [one for one in planning.make(session).changes if GUARD_OFFER in one.reasons]


@pytest.mark.parametrize("file", ["release-0.3.0"], indirect=True)
def test_a_copy_on_the_machines_of_format_1_holds_the_whole_state(file: Path) -> None:
    copy = read_copy((RELEASED / "release-0.3.0/copy.txt").read_text())
    assert copy.keepers == ("db1", "db2", "db3")
    transfer.moved(file)
    with open_session(file) as session:
        recorded, password = session.state.recorded(), session.materials.password("superuser")
        put_content(session.state, copy.opened(["only for this test"]))
    with open_session(file) as session:
        assert session.state.recorded() == recorded
        assert session.materials.password("superuser") == password


@pytest.mark.parametrize("file", ["release-0.4.0"], indirect=True)
def test_the_plan_of_a_stack_from_0_4_0_restarts_nothing(file: Path) -> None:
    transfer.moved(file)
    with patch("pgstead.engine.secrets.materials.datetime") as clock:
        clock.now.return_value = datetime(2027, 1, 3, tzinfo=UTC)  # no certificate is due
        with open_session(file) as session:
            changes = planning.make(session).changes
    assert {change.action for change in changes} <= {Action.NONE, Action.UPDATE}
    assert not [change.address for change in changes if change.exclusive]


@pytest.mark.parametrize("file", ["release-0.4.0"], indirect=True)
def test_with_subscribers_its_members_restart_once(file: Path) -> None:
    """A Patroni of that release lets a subscriber acknowledge commits."""
    transfer.moved(file)
    up(file, ASKING)
    slots = "    slots: {cdc: {database: app}}\n    upgrade:"
    before = file.read_text()
    for text, restarts in ((before.replace("    upgrade:", slots), 3), (before, 0)):
        file.write_text(text)
        with open_session(file) as session:
            changes = planning.make(session).changes
        assert sum(change.exclusive for change in changes if change.kind == "machine") == restarts
        up(file, ASKING)


@pytest.mark.parametrize("file", ["release-0.4.0"], indirect=True)
def test_records_of_unfinished_work_of_format_1_open_whole(file: Path) -> None:
    entries = json.loads((RELEASED / "release-0.4.0/journal.json").read_text())
    records = {name: content for name, content in entries.items() if f"{name}.header" in entries}
    assert len(records) == 7
    transfer.moved(file)
    with open_session(file) as session:
        session.state.note_all(entries)
        for name, content in records.items():
            loaded = Work(session.state, session.client_folder, name).load()
            assert to_jsonable_python(loaded) == content


@pytest.mark.parametrize("file", ["release-0.4.0"], indirect=True)
def test_its_watchdog_is_warned_about_and_the_advice_restarts_nothing(file: Path) -> None:
    advice = "Set timings.retry_timeout to 3 and timings.watchdog.safety_margin to 3."
    transfer.moved(file)
    up(file, ASKING)
    with open_session(file) as session:
        assert advice in "".join(session.warnings)
    timings = "  timings: {retry_timeout: 3, watchdog: {safety_margin: 3}}\n"
    file.write_text(file.read_text() + timings)
    with open_session(file) as session:
        changes = planning.make(session).changes
        assert "healthy leader" not in "".join(session.warnings)
    assert {change.action for change in changes} == {Action.NONE, Action.UPDATE}
    assert not [change.address for change in changes if change.exclusive]


@pytest.mark.parametrize("file", ["release-0.3.0", "release-0.4.0"], indirect=True)
def test_its_backups_get_neither_a_time_of_day_nor_block_increments(file: Path) -> None:
    with open_session(file) as session:
        files = session.machine("postgres-1").software.files
    (settings,) = (one.content for one in files if one.path.endswith("/backups.json"))
    assert '"at"' not in settings
    assert "blocks_from" not in settings
