"""The file for a bug report. `cli/test_planted_secrets.py` looks for secrets in it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml

from pgstead.operations.monitoring.logs import stamped
from pgstead.operations.report.masks import masked_stack_file, without_statements
from pgstead.operations.session import open_session
from support.stack import Stack


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Stack:
    (tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    made = Stack(tmp_path, "shop")
    made.write({}, platform={"kind": "memory"})
    return made


def test_a_report_is_private_and_needs_no_lock(stack: Stack) -> None:
    stack.up()
    other = Stack(stack.folder / "other", "other", environment={"HOME": str(stack.folder / "home")})
    other.folder.mkdir()
    other.write({}, platform={"kind": "memory"})
    other.run("history", code=None)
    with open_session(stack.file, command="up"):
        written = stack.json("report")
    assert written["missing"] == []
    report = stack.folder / written["file"]
    assert report.stat().st_mode & 0o777 == 0o600
    text = report.read_text()
    status = json.loads(text.partition("===== status =====")[2].partition("\n=====")[0])
    assert "postgres-1" in [member["machine"] for member in status["members"]]
    assert "postgres-1" in str(status["facts"])
    assert "command: " in text.partition("===== timeline")[2].partition("\n=====")[0]
    assert "\npgstead up " in text
    assert "pgstead history" not in text


def test_a_report_says_what_an_invalid_file_keeps_out_of_it(stack: Stack) -> None:
    stack.write({"postgres": {"membrs": 3, "admin": "hunter2"}})
    done = stack.run("report", "-o", "report.txt")
    text = (stack.folder / "report.txt").read_text()
    assert "membrs: unknown key" in done.stderr
    assert "membrs: unknown key" in text
    assert "membrs: 3" in text
    assert "hunter2" not in text
    assert "\npgstead 0." in text


def test_a_report_overwrites_nothing(stack: Stack) -> None:
    before = stack.file.read_text()
    assert "File exists" in stack.run("report", "-o", "stack.yaml", code=2).stderr
    assert stack.file.read_text() == before


def test_free_text_of_a_stack_file_is_left_out(tmp_path: Path) -> None:
    kept = {"work_mem": "4MB", "port": 5432, "networks": ["10.0.0.0/8"], "key": "${env:KEY}"}
    hidden = {"app.jwt_secret": 1234, "script": "insert into t values ('a')", "rule": "ldap pw=a"}
    file = tmp_path / "stack.yaml"
    file.write_text("# pw\n" + yaml.safe_dump({**kept, **hidden, "mirror": "https://a:b@c/d?e"}))
    masked = masked_stack_file(file, is_valid=True)
    assert yaml.safe_load(masked) == {
        **kept,
        **dict.fromkeys(hidden, "***"),
        "mirror": "https://c/***",
    }
    assert "#" not in masked


@pytest.mark.parametrize("journal", ["", "2027-01-05T13:46:17.494+0000 db3 patroni[5468]: "])
def test_statements_and_values_are_cut_from_a_servers_log(journal: str) -> None:
    prefix = "2027-01-05 13:46:17.494 UTC [5468] app@app "
    written = [
        f"{prefix}LOG:  duration: 1202.465 ms  statement: select pg_sleep(1.2), 'SECRET',",
        f"{' ' * 8 if journal else chr(9)}'SECRET'",
        f'{prefix}ERROR:  invalid input syntax for type integer: "SECRET" at character 8',
        f"{prefix}ERROR:  syntax error at or near \"'SECRET'\" at character 13",
        f"{prefix}DETAIL:  Key (email)=(SECRET) already exists.",
        f"{prefix}STATEMENT:  select SECRET",
        f'{prefix}FATAL:  role "nobody" does not exist',
    ]
    lines = without_statements(stamped(journal + line for line in written))
    assert [line.text.partition("app@app ")[2] for line in lines] == [
        "LOG:  duration: 1202.465 ms  statement ***",
        "ERROR:  invalid input syntax for type integer ***",
        "ERROR:  syntax error ***",
        "DETAIL: ***",
        "STATEMENT: ***",
        'FATAL:  role "nobody" does not exist',
    ]
