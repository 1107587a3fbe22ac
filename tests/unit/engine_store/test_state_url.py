"""A state's URL, as libpq and the stack file's folder give it its meaning."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote

import pytest

from pgstead.engine.state.database import Database
from pgstead.engine.state.store import url_of
from pgstead.engine.state.url import inside, parse_url

ODD = "a b+c%d/ä"


def test_a_relative_path_starts_from_the_stack_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    database = Database(url_of("sqlite:///state%20of/all.db", Path("stacks/one.yaml"), "one"))
    assert database.path == tmp_path / "stacks/state of/all.db"
    database.close()


def test_a_state_that_was_made_in_the_current_folder_is_found_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "all.db").write_text("something")
    url = "sqlite:///all.db"
    assert inside(url, tmp_path / "stacks") == url
    (tmp_path / "stacks").mkdir()
    (tmp_path / "stacks/all.db").write_text("something")
    assert inside(url, tmp_path / "stacks") == f"sqlite:///{tmp_path}/stacks/all.db"


def test_files_of_a_postgresql_url_start_there_too() -> None:
    url = "postgresql://u:p@h/d?sslrootcert=my%20ca.crt&sslmode=verify-full"
    expected = "postgresql://u:p@h/d?sslrootcert=/x/my%20ca.crt&sslmode=verify-full"
    assert inside(url, Path("/x")) == expected
    for same in ("postgresql://u@h/d?sslrootcert=system", "postgresql://u@h/d?sslrootcert=/a/b"):
        assert inside(same, Path("/x")) == same


def test_every_part_is_read_as_libpq_reads_it() -> None:
    odd = quote(ODD, safe="")
    found = parse_url(f"postgresql://{odd}:{odd}@h:1/{odd}?passfile=/a+b%20c")
    assert (found.username, found.password, found.database) == (ODD, ODD, ODD)
    assert found.query["passfile"] == "/a+b c"


def test_several_hosts_are_taken_as_dsn_prints_them() -> None:
    url = "postgresql://u@10.0.0.1:5432,10.0.0.2:5433/d?target_session_attrs=primary"
    dialect = parse_url(url).get_dialect()()
    _, options = dialect.create_connect_args(parse_url(url))
    assert (options["host"], options["port"]) == ("10.0.0.1,10.0.0.2", "5432,5433")
    assert options["target_session_attrs"] == "primary"
