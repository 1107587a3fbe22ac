"""A server that logs all that it can has no password and no verifier in any log."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from support.backups import backed_up, execute
from support.imports import NEEDS_SERVERS, OLD, source, sql
from support.memory import beside_file, stack_in_memory
from support.planted_secrets import leaks, new_mark, open_files, traced
from support.stack import Stack
from support.stack_edits import edit
from support.webhook import webhook

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

LOGGING = {
    "log_statement": "all",
    "log_duration": "on",
    "log_min_duration_statement": 0,
    "log_min_duration_sample": 0,
    "log_statement_sample_rate": 1,
    "log_transaction_sample_rate": 1,
    "log_min_messages": "debug1",
    "log_min_error_statement": "debug1",
    "log_parser_stats": "on",
    "debug_print_parse": "on",
    "debug_pretty_print": "off",
    "shared_preload_libraries": "pg_stat_statements, auto_explain, pgaudit",
    "pg_stat_statements.track": "all",
    "pg_stat_statements.track_utility": "on",
    "auto_explain.log_min_duration": 0,
    "auto_explain.log_nested_statements": "on",
    "pgaudit.log": "all",
}

PASSWORDS = ("superuser", "replication", "rewind", "application", "etcd-root", "etcd-patroni")

VERIFIER = {"a verifier": "SCRAM-SHA-256$4096:"}


@pytest.fixture
def stack() -> Iterator[Stack]:
    """One member. Its secrets are variables, so that the stack file has none."""
    with stack_in_memory("t-logged") as made:
        made.environment = {variable(name): new_mark() for name in (*PASSWORDS, "reader")}
        postgres = {
            "members": 1,
            "synchronous": False,
            "parameters": LOGGING,
            "roles": {"reader": {"password": "${env:READER}"}},
        }
        made.write(
            {"postgres": postgres, "etcd": {"members": 1}, "load_balancer": {"members": 0}},
            platform=beside_file(made),
            passwords={name: {"value": f"${{env:{variable(name)}}}"} for name in PASSWORDS},
        )
        yield made


def variable(name: str) -> str:
    return name.upper().replace("-", "_")


def run(stack: Stack, *commands: str, code: int | None = 0) -> dict[str, str]:
    file = str(stack.file)
    return {command: traced(stack, *command.split(), file, code=code) for command in commands}


def assert_nothing_leaks(stack: Stack, marks: Mapping[str, str], said: Mapping[str, str]) -> None:
    execute(stack.dsn(), "SELECT 'what an application sends'")
    report = stack.folder / f"{new_mark()}.report"
    stack.run("report", "-o", report.name)
    assert "what an application sends" not in report.read_text()
    assert "LOG:  statement ***" in report.read_text()
    texts = {**said, **open_files(stack.folder)}
    for process in stack.processes():
        with suppress(psutil.NoSuchProcess):  # it ended meanwhile
            texts[f"process {process.pid}"] = " ".join(process.cmdline())
    assert any("statement: SELECT 'what an application sends'" in text for text in texts.values())
    assert leaks({**marks, **VERIFIER}, texts) == []


def test_passwords_are_set_and_changed_without_a_trace(stack: Stack) -> None:
    with webhook() as hook:
        hook.status, password, token = 403, new_mark(), new_mark()
        url = hook.url.replace("//", f"//me:{password}%21@")
        marks = {**stack.environment, "the webhook's password": password, "its token": token}
        stack.environment["WEBHOOK"] = f"{url}/{token}"
        edit(stack, alerts={"webhook": "${env:WEBHOOK}"})
        said = run(stack, "up --yes") | run(stack, "alerts test", code=1)
        assert execute(stack.dsn(), "SHOW log_transaction_sample_rate") == ["1"]
        for name in ("READER", "REPLICATION"):
            marks[f"the new {name}"] = stack.environment[name] = new_mark()
        said |= run(stack, "up --yes --format json", "history") | run(stack, "status", code=None)
        assert stack.plan() == {}
        assert_nothing_leaks(stack, marks, said)


@pytest.mark.exhaustive
@pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed")
def test_a_restore_and_a_lost_password_leave_no_trace(stack: Stack) -> None:
    edit(stack, backup={"verify": False})
    said = run(stack, "up --yes")
    backed_up(stack)
    said |= run(stack, "restore --latest --yes")
    execute(stack.dsn("--admin", "--with-password"), "ALTER ROLE postgres PASSWORD NULL")
    said |= run(stack, "up --yes --format json")
    assert execute(stack.dsn("--admin", "--with-password"), "SELECT 1") == [1]
    assert_nothing_leaks(stack, stack.environment, said)


@pytest.mark.exhaustive
@NEEDS_SERVERS
def test_an_import_leaves_no_trace_of_a_password(stack: Stack, open_folder: Path) -> None:
    password, foreign = new_mark(), new_mark()
    marks = {**stack.environment, "the source's password": password, "a foreign one": foreign}
    with source(open_folder, OLD / "bin") as old:
        sql(old.uri(), f"CREATE ROLE mover SUPERUSER LOGIN PASSWORD '{password}'", "postgres")
        sql(old.uri(), "CREATE DATABASE shop", "postgres")
        contents = f"""
            CREATE ROLE keeper LOGIN PASSWORD '{password}';
            CREATE TABLE orders (id int PRIMARY KEY); ALTER TABLE orders OWNER TO keeper;
            CREATE EXTENSION postgres_fdw; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
            CREATE USER MAPPING FOR keeper SERVER far OPTIONS (password '{foreign}')"""
        sql(old.uri(), contents, "shop")
        stack.environment["PGSTEAD_SOURCE"] = f"{old.uri('mover', password)} dbname=shop"
        said = run(stack, "up --yes", "import --yes", "import --cut-over --yes")
        assert_nothing_leaks(stack, marks, said)
        run(stack, "import --finish --yes")
    admin = stack.dsn("--admin", "--with-password")
    assert sql(admin, "SHOW log_min_messages", "shop") == "debug1"
