"""While neither side of an import takes writes, nothing waits without end."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import psutil
import psycopg
import pytest

from pgstead.clusters.imports.sides import ServerError, Side, source_of
from pgstead.clusters.imports.watchdog import Patience
from pgstead.errors import NotReady, PgsteadError
from pgstead.operations.imports import steps
from pgstead.reach import work
from support.imports import (
    LEFT_IN_SOURCE,
    NEEDS_SERVERS,
    OLD,
    Shop,
    Source,
    admin,
    application,
    both_sides,
    empty_sides,
    importing,
    selling,
    source,
    sql,
    the_copy,
)
from support.members import eventually, processes
from support.processes import suspended
from support.stack import Stack
from support.webhook import Hook, webhook

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1500), NEEDS_SERVERS]

MARKS = "SELECT count(*) FROM pg_replication_origin WHERE roname LIKE 'pgstead_import%'"


def frozen(*mains: psutil.Process) -> AbstractContextManager[None]:
    return suspended([one.pid for main in mains for one in (main, *main.children(recursive=True))])


def postmaster(old: Source) -> psutil.Process:
    return psutil.Process(int(old.certificate.with_name("postmaster.pid").read_text().split()[0]))


@contextmanager
def without_standby(old: Source) -> Iterator[None]:
    def confirm_by(names: str) -> None:
        sql(old.uri(), f"ALTER SYSTEM SET synchronous_standby_names = '{names}'", "postgres")
        sql(old.uri(), "SELECT pg_reload_conf(); SELECT pg_sleep(1)", "postgres")

    confirm_by("gone")
    try:
        yield
    finally:
        confirm_by("")


def test_a_statement_of_an_import_is_ended_only_if_it_gets_nowhere(open_folder: Path) -> None:
    def fails(side: Side, statement: str, words: str) -> None:
        with side.database("postgres") as session, pytest.raises(ServerError, match=words):
            session.rows(statement)

    with source(open_folder, OLD / "bin") as old:
        sql(old.uri(), "CREATE ROLE plain LOGIN PASSWORD 'unprivileged'", "postgres")
        side = source_of(old.uri("plain", "unprivileged"))
        side = replace(side, patience=Patience(1, locks=1))
        with side.database("postgres") as session:
            assert session.value("SELECT 1 FROM pg_sleep(8)") == 1
            session.rows("SELECT pg_advisory_lock(1)")
            fails(side, "SELECT pg_advisory_lock(1)", f"a lock that process {session.pid} holds")
            with frozen(postmaster(old)), pytest.raises(ServerError, match="the server to answer"):
                session.rows("SELECT 1")
        with without_standby(old):
            fails(side, "SELECT lo_create(7)", "waiting for a synchronous standby")
            assert side.patience.unconfirmed
            with replace(side, confirms=False).database("postgres") as session:
                assert session.value("SELECT lo_unlink(7)") == 1


def test_a_restore_that_gets_nowhere_is_ended(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def say(line: str) -> None:
        if "restore rows" in line:
            asked = "SELECT datname FROM pg_database WHERE datname LIKE 'pgstead_import%'"
            copy = sql(sides.admin, asked, "postgres")
            holder = lasting.enter_context(psycopg.connect(sides.admin, dbname=copy))
            holder.execute("LOCK orders IN SHARE MODE")

    with empty_sides(own_folder) as sides:
        sides.create("CREATE TABLE orders AS SELECT 1 AS id")
        stack = sides.stack
        monkeypatch.setattr(work, "PATIENCE", 30.0)
        monkeypatch.setenv("HOME", str(stack.folder / "home"))
        with ExitStack() as lasting, pytest.raises(NotReady, match="waiting for the import of"):
            steps.start(stack.file, url=sides.source.uri(), accept=lambda _: True, say=say)
        importing(stack)
        sql(sides.source.uri(), "ALTER TABLE orders REPLICA IDENTITY NOTHING")
        assert "refuse updates and deletes in the source: public.orders;" in str(stack.status())
        importing(stack)
        assert sql(sides.source.uri(), "UPDATE orders SET id = 2 RETURNING id") == 2


def test_the_side_that_served_serves_again_when_an_import_gets_nowhere(own_folder: Path) -> None:
    strict = {"members": 3, "synchronous": {"strict": True, "node_count": 1}}
    with (
        webhook() as hook,
        both_sides(own_folder, {"alerts": {"webhook": hook.url}}, **strict) as (old, stack),
        selling(old.application, application(stack)) as shop,
    ):
        importing(stack)
        _a_cut_over_gives_up(stack, shop)
        _a_killed_cut_over_is_an_alert(old, stack, hook)
        shop.goes_on(1)
        assert shop.lost(admin(stack)) == set()
        _a_return_gives_up(old, stack, shop)
        leader = stack.leader()
        with frozen(*processes(stack, leader).values()):
            eventually(lambda: "leader" in {**stack.roles(), leader: ""}.values(), 120)
        shop.goes_on(1)
        importing(stack, "--back")
        shop.goes_on(0)
        assert shop.lost(old.uri()) == set()
        assert sql(old.uri(), LEFT_IN_SOURCE) == []
        assert sql(admin(stack), MARKS, "postgres") == 0


def _gives_up(
    stack: Stack, step: Callable[..., object], fault: Callable[[ExitStack], object], words: str
) -> list[str]:
    """What the step says. The fault begins when it closes a side, and lasts until it has ended."""
    said = []

    def say(line: str) -> None:
        said.append(line)
        if line.startswith("close"):
            fault(lasting)

    home = patch.dict(os.environ, HOME=str(stack.folder / "home"))
    with ExitStack() as lasting, home, pytest.raises(PgsteadError, match=words):
        step(stack.file, accept=lambda _: True, say=say)
    return said


def _freezing(stack: Stack, role: str, *others: str) -> Callable[[ExitStack], object]:
    machines = [name for name, one in stack.roles().items() if one.endswith(role)]
    found = [one for name in (*machines, *others) for one in processes(stack, name).values()]
    assert found
    return lambda lasting: lasting.enter_context(frozen(*found))


def _a_cut_over_gives_up(stack: Stack, shop: Shop) -> None:
    def gives_up(fault: Callable[[ExitStack], object], words: str) -> None:
        assert _gives_up(stack, steps.cut_over, fault, words)[-1].endswith("serves again")
        shop.goes_on(0)
        assert sql(admin(stack), MARKS, "postgres") == 0
        eventually(lambda: not stack.status()["problems"], 120, seen=stack.status)
        assert str(stack.status()["imports"]).count("following") == 2

    uri, copy = admin(stack), the_copy(stack)

    def lock(lasting: ExitStack) -> None:
        lasting.enter_context(psycopg.connect(uri, dbname=copy)).execute("LOCK staging")

    gives_up(lock, "waiting for a lock that process")
    gives_up(_freezing(stack, "standby"), "waiting for a synchronous standby")

    def loses_the_leader(words: str, *also_frozen: str) -> None:
        said = _gives_up(stack, steps.cut_over, _freezing(stack, "leader", *also_frozen), words)
        assert said[-1].endswith("serves again")
        shop.goes_on(0)
        eventually(lambda: str(stack.status()["imports"]).count("following") == 2, 120)
        stack.becomes_whole(120)
        importing(stack)

    loses_the_leader("the target, .* the server to answer", "sentinel")
    loses_the_leader("the target, .* connection")  # the sentinel powers it off


def _a_killed_cut_over_is_an_alert(old: Source, stack: Stack, hook: Hook) -> None:
    closed = "SELECT count(*) FROM pg_database WHERE NOT datallowconn AND NOT datistemplate"
    with psycopg.connect(admin(stack), dbname="postgres") as holder:
        # The copy gets its comment only when the source is closed.
        holder.execute(f"COMMENT ON DATABASE {the_copy(stack)} IS NULL".encode())
        with stack.start("import", str(stack.file), "--yes", "--cut-over") as process:
            try:
                eventually(lambda: sql(old.uri(), closed, "postgres") == 2, 120)
            finally:
                process.kill()
    hook.posted.clear()
    eventually(lambda: "an import closed its databases" in str(hook.posted), 300)
    importing(stack, "--cut-over")
    assert sql(admin(stack), MARKS, "postgres") == 0


def _a_return_gives_up(old: Source, stack: Stack, shop: Shop) -> None:
    faults = (
        (lambda one: one.enter_context(without_standby(old)), "the source, .* standby"),
        (lambda one: one.enter_context(frozen(postmaster(old))), "the source, .* to answer"),
        (_freezing(stack, "standby"), "the target, .* a synchronous standby"),
    )
    for fault, words in faults:
        assert "this cluster serves as before" in _gives_up(stack, steps.back, fault, words)
        shop.goes_on(1)
        assert sql(admin(stack), MARKS, "postgres") == 0
    eventually(lambda: str(stack.roles()).count("quorum standby") == 2, 120)
