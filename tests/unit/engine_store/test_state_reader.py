"""The quick way to read a state gives what the usual one gives."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pgstead.engine.resource import Recorded
from pgstead.engine.state.home import home_of
from pgstead.engine.state.reader import StateReader, read_state
from pgstead.engine.state.store import default_url, open_state
from pgstead.errors import StateError

QUESTIONS = ("home", "maintenance", "key_check", "materials", "recorded", "version")


def test_it_sees_what_is_written_while_it_is_open(tmp_path: Path) -> None:
    file = tmp_path / "ä ?%20#" / "stack.yaml"
    url = default_url(file, "one")
    with (
        closing(open_state(url, "one", create=True)) as state,
        closing(read_state(url, "one")) as reader,
    ):

        def compare() -> None:
            for name in QUESTIONS:
                assert getattr(reader, name)() == getattr(state, name)()

        assert type(reader).__name__ == StateReader.__name__, "is its SCHEMA the current one?"
        assert (reader.stack_id, reader.path) == (state.stack_id, state.path)
        compare()
        assert state.path is not None
        state.remember_home(home_of(state.path, file))
        state.note_maintenance({"db1": {"since": "today"}})
        state.put_materials({"key": b"\0\xff"}, key_check=b"check", expected=None)
        state.record(Recorded("m.ä", "m", {"n": 1}, "ready", ("m.b",), {"a": [1]}, holds_data=True))
        compare()


@pytest.mark.parametrize(
    ("damage", "told"),
    [
        ("UPDATE pgstead_schema SET version = 99", "newer pgstead"),
        ("DROP TABLE pgstead_resources", "no such table"),
    ],
)
def test_errors_are_the_usual_ones(tmp_path: Path, damage: str, told: str) -> None:
    url = f"sqlite:///{tmp_path}/one.db"
    read_state(url, "one").close()
    assert not (tmp_path / "one.db").exists()
    open_state(url, "one", create=True).close()
    with closing(sqlite3.connect(tmp_path / "one.db")) as connection:
        connection.executescript(damage)
    with pytest.raises(StateError, match=told), closing(read_state(url, "one")) as reader:
        reader.recorded()


def test_status_does_without_sqlalchemy() -> None:
    code = "import sys, pgstead.operations.status; sys.exit('sqlalchemy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
