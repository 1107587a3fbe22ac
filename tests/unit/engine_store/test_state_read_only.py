"""A command that only reads the state creates, changes and locks nothing."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from pgstead.engine.resource import Recorded
from pgstead.engine.state.lock import lock
from pgstead.engine.state.store import default_url, open_state
from pgstead.errors import StateError

ONE = Recorded("m.ä", "m", {"n": 1}, "ready", ("m.b",), {"a": [1]}, holds_data=True)


def made(folder: Path, then: str) -> str:
    url = f"sqlite:///{folder}/one.db"
    with closing(open_state(url, "one", create=True)) as state:
        state.record(ONE)
    with closing(sqlite3.connect(folder / "one.db")) as connection:
        connection.executescript(then)
    return url


def read(url: str) -> dict[str, Recorded]:
    with closing(open_state(url, "one", create=False)) as state:
        return state.recorded()


def test_a_reader_sees_new_writes_and_does_not_wait_for_a_writer(tmp_path: Path) -> None:
    url = default_url(tmp_path / "ä ?%20#" / "stack.yaml", "one")
    with (
        closing(open_state(url, "one", create=True)) as state,
        closing(open_state(url, "one", create=False)) as reader,
        lock(state, "up"),
    ):
        assert reader.recorded() == {}
        state.record(ONE)
        with state.database.transaction() as connection:
            connection.exec_driver_sql("DELETE FROM pgstead_resources")
            assert reader.recorded() == read(url) == {ONE.address: ONE}


def test_a_missing_state_is_not_created(tmp_path: Path) -> None:
    assert read(default_url(tmp_path / "stack.yaml", "one")) == {}
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("journal", "mode"), [("WAL", 0o700), ("DELETE", 0o700), ("DELETE", 0o500)]
)
def test_reading_changes_no_file_even_in_a_read_only_folder(
    tmp_path: Path, journal: str, mode: int
) -> None:
    """A copy made by SQLite's VACUUM INTO has the journal mode DELETE."""
    url = made(tmp_path, f"PRAGMA journal_mode = {journal}")
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}
    (tmp_path / "one.db").chmod(mode & 0o600)
    tmp_path.chmod(mode)
    try:
        assert read(url) == {ONE.address: ONE}
    finally:
        tmp_path.chmod(0o700)
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before


def test_the_state_of_the_first_release_can_be_read(tmp_path: Path) -> None:
    first = """
        ALTER TABLE pgstead_stacks DROP COLUMN home;
        ALTER TABLE pgstead_stacks DROP COLUMN maintenance;
        UPDATE pgstead_schema SET version = 1
    """
    with closing(open_state(made(tmp_path, first), "one", create=False)) as state:
        assert (state.home(), state.maintenance()) == (None, {})
        assert state.recorded() == {ONE.address: ONE}


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("UPDATE pgstead_schema SET version = 99", "newer pgstead"),
        ("DROP TABLE pgstead_resources", "no such table"),
    ],
)
def test_an_unusable_state_is_explained(tmp_path: Path, damage: str, message: str) -> None:
    with pytest.raises(StateError, match=message):
        read(made(tmp_path, damage))
