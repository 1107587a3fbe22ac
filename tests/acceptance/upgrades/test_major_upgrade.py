"""A cluster gets another major version of PostgreSQL, whatever happens meanwhile."""

import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from pgstead.agent.health.problems import Filling
from pgstead.alerts.service import watched
from pgstead.clusters.machines import MachineProvider
from pgstead.clusters.pooler.pause import paused, settings_of
from pgstead.engine.resource import Step
from pgstead.errors import NotReady
from pgstead.membership import PAUSE_SECONDS
from pgstead.operations.alerting import View, of_conditions
from pgstead.operations.lifecycle.power import start_servers
from pgstead.operations.session import Session, open_session
from pgstead.operations.upgrades.checks import Checked
from pgstead.operations.upgrades.fallback import back
from pgstead.operations.upgrades.major import Upgrade, upgrade
from pgstead.waiting import wait
from support import debian, lived_in
from support.awkward_settings import awkward_settings
from support.backups import SLOWLY
from support.killed import killed_at_every_step
from support.ledger import writing
from support.lived_in import Contents, contents, differences
from support.members import eventually, kill, members, session_of
from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack, stack_in
from support.stale_member import leave_behind
from support.strict_clients import strict_clients

OLD, NEW = Path("/usr/lib/postgresql/15"), Path(sys.prefix) / "postgresql-17"
NEWEST = NEW.with_name("postgresql-18")

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(
        not (OLD.is_dir() and NEW.is_dir()), reason="PostgreSQL 15 and 17 are not both installed"
    ),
]

TABLES = """
CREATE EXTENSION hstore;
CREATE TABLE kept AS SELECT i AS id, md5(i::text) AS text FROM generate_series(1, 100000) AS i;
CREATE INDEX ON kept (text);
CREATE UNLOGGED TABLE passing AS SELECT 1 AS id;
SELECT lo_from_bytea(4711, 'large');
"""
SUM = "SELECT count(*), sum(hashtext(kept::text)::bigint), lo_get(4711) FROM kept"


def cluster(version: int, **others: Any) -> dict[str, Any]:
    postgres = {**SMALL["postgres"], "version": version, **others}
    balancer = {**SMALL["load_balancer"], "pooler": {"mode": "transaction"}}
    return {**SMALL, "postgres": postgres, "load_balancer": balancer}


@contextmanager
def pooled_clients_only_wait(
    stack: Stack, version: int, *, prepared: bool = False, kinds: tuple[str, ...] = ("pool", "idle")
) -> Iterator[None]:
    """They get no error during the block, and new ones are then told that version."""
    pooled = stack.dsn("--pooled")
    with strict_clients(pooled=pooled, kinds=kinds, prepared=prepared) as clients:
        yield
        with psycopg.connect(pooled) as newcomer:
            assert newcomer.info.server_version // 10000 == version
    assert clients.pooled_errors == []


def with_all_versions(folder: Path) -> Path:
    """Let a stack in that folder take each version that is installed."""
    folder.chmod(0o755)
    for place in filter(Path.is_dir, (OLD, NEW, NEWEST)):
        (folder / f"pg-{place.name[-2:]}").symlink_to(place)
    return folder


@pytest.fixture
def both(own_folder: Path) -> Path:
    return with_all_versions(own_folder)


LIMITS = {
    **lived_in.PARAMETERS,
    **lived_in.RAISED_LIMITS,
    "shared_preload_libraries": "pg_stat_statements",
    "shared_buffers": "256MB",  # with few buffers for each connection, COPY extends by single pages
}


@contextmanager
def lived_in_stack(folder: Path, version: int, **others: Any) -> Iterator[Stack]:
    """Two members unless told otherwise. They share a file system, so they have no tablespaces."""
    with stack_in(folder, "t-upgrade", deadline=1200) as made:
        write(made, version, parameters=LIMITS, **others)
        made.up()
        yield made


def fill(stack: Stack, *, slot: bool = False, tablespaces: bool = False) -> Contents:
    admin, data = stack.dsn("--admin", "--with-password"), data_folders(stack)[0]
    early, late = (
        lived_in.tablespace_folder(stack.folder / name, like=data) if tablespaces else None
        for name in ("early", "late")
    )
    lived_in.before_backup(admin, tablespace=early, slot=slot)
    lived_in.after_backup(admin, tablespace=late)
    return contents(admin)


def data_folders(stack: Stack) -> list[Path]:
    return sorted(stack.root.glob("machines/*/var/lib/postgresql/data"))


def give_wal_its_own_disks(stack: Stack) -> list[Path]:
    stack.run("stop", str(stack.file), "--yes")
    disks = [stack.folder / f"wal-{number}" for number, _ in enumerate(data_folders(stack))]
    for data, disk in zip(data_folders(stack), disks, strict=True):
        lived_in.move_wal(data, disk)
    stack.run("start", str(stack.file))
    return disks


def table_file(stack: Stack) -> str:
    """The path of the table that COPY has filled, in a data folder of any version."""
    return str(ask(stack, "SELECT pg_relation_filepath('copied')", lived_in.DATABASE))


@contextmanager
def never_copied(stack: Stack) -> Iterator[None]:
    """Every member has the same file of a table after the block."""
    name = table_file(stack)
    await_replay(stack)
    with ExitStack() as held:  # an open file's inode is not given to another
        files = [held.enter_context((data / name).open("rb")) for data in data_folders(stack)]
        yield
        for file in files:
            assert os.path.samestat(os.fstat(file.fileno()), Path(file.name).stat()), file.name


def holds_everything(stack: Stack, before: Contents, version: int) -> None:
    """On every member, but for what a test's client wrote to the database `app`."""
    stack.becomes_whole()
    for place in places(stack):
        with psycopg.connect(place) as session:
            assert session.info.server_version // 10000 == version
            leads = session.execute("SELECT NOT pg_is_in_recovery()").fetchall()[0][0]
        found = differences(before, contents(place), unlogged=leads, slots=leads)
        assert [one for one in found if not one.startswith("app: ")] == []
    for data in data_folders(stack):
        assert [one.name for one in data.parent.glob("data*")] == ["data"]
        assert "only during an upgrade" not in "".join(map(Path.read_text, data.glob("*.conf")))


def write(stack: Stack, version: int, **others: Any) -> None:
    stack.write(cluster(version, **others), platform=platform(stack))


def platform(stack: Stack) -> dict[str, Any]:
    return {"kind": "local", "binaries": {"postgresql": f"{stack.folder}/pg-*/bin"}}


def places(stack: Stack) -> list[str]:
    """How to connect to each member itself."""
    dsn = stack.dsn("--admin", "--database", "app", "--with-password")
    found = members(stack).postgres.values()
    return [make_conninfo(dsn, host=member.address, port=5432) for member in found]


def await_replay(stack: Stack) -> None:
    """Wait until every standby shows what has been committed."""
    servers, position = members(stack), ask(stack, "SELECT pg_current_wal_flush_lsn()")
    replayed = f"SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{position}'"
    eventually(lambda: all(servers.one(name, replayed) for name in servers.postgres), 60)


def sums(stack: Stack) -> set[tuple[Any, ...]]:
    """What each member holds, and its version."""
    await_replay(stack)
    found = set()
    for place in places(stack):
        with psycopg.connect(place) as session:
            row = session.execute(SUM).fetchone()
            assert row is not None
            found.add((session.info.server_version // 10000, *row))
    return found


def checked(stack: Stack, database: str = "app") -> None:
    """Every member's tables and indexes are sound."""
    ask(stack, "CREATE EXTENSION IF NOT EXISTS amcheck", database)
    await_replay(stack)
    for place in places(stack):
        parts = conninfo_to_dict(place, dbname=database)
        environment = {**os.environ, "PGPASSWORD": str(parts.pop("password"))}
        words = [str(NEW / "bin/pg_amcheck"), "--heapallindexed", make_conninfo("", **parts)]
        subprocess.run(words, check=True, env=environment)


SLOTS: dict[str, Any] = {"slots": {"feed": {"database": "app", "plugin": "test_decoding"}}}


@contextmanager
def subscriber(stack: Stack) -> Iterator[Callable[[], set[int]]]:
    """Reads the slot, and connects again by itself; tells the ids of the rows that it got."""
    got, dsn = stack.folder / "changes", stack.dsn("--admin", "--database", "app")
    words = [str(NEW / "bin/pg_recvlogical"), "--start", "-Sfeed", "-F1", "-s1", f"-f{got}"]
    reads = "SELECT bool_or(state = 'streaming') FROM pg_stat_replication WHERE usename = user"
    with subprocess.Popen([*words, "-d", dsn]) as process:
        try:
            wait(lambda: ask(stack, reads), deadline=120, what="the subscriber", interval=SLOWLY)
            yield lambda: set(map(int, re.findall(r"id\[bigint\]:(\d+)", got.read_text())))
        finally:
            process.kill()


needs_newest = pytest.mark.skipif(not NEWEST.is_dir(), reason="PostgreSQL 18 is not installed")


@shared_cluster()
def seventeen(folder: Path) -> Iterator[Stack]:
    """Three members with PostgreSQL 17."""
    with lived_in_stack(with_all_versions(folder), 17, members=3) as stack:
        yield stack


def test_a_pause_gives_a_transaction_its_time_and_holds_nobody_meanwhile(seventeen: Stack) -> None:
    (scope,) = members(seventeen).groups.patroni.values()
    connect = partial(psycopg.connect, seventeen.dsn("--pooled"), autocommit=True)
    waiting = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'pgstead'"
    with ThreadPoolExecutor() as threads, connect() as slow, connect() as other:

        def is_open_when_paused() -> bool:
            with paused(scope, 600):
                return slow.info.transaction_status is psycopg.pq.TransactionStatus.INTRANS

        slow.execute("BEGIN")
        was_open = threads.submit(is_open_when_paused)
        eventually(lambda: ask(seventeen, f"SELECT EXISTS ({waiting})") or was_open.done(), 60)
        assert other.execute("SELECT 1").fetchall() == [(1,)]
        assert not was_open.done()
        slow.execute("COMMIT")
        assert not was_open.result()


@pytest.mark.guards_data
@needs_newest
def test_a_rollback_keeps_every_row(seventeen: Stack) -> None:
    stack = seventeen
    add_tables(stack)
    with rolled_back_with_every_row(stack, 17, 18, parameters=LIMITS, pooled=True):
        stack.run("upgrade", str(stack.file), "--back", "--yes")
    (new_data,) = (place for member in stack.status()["members"] for place in member["kept"])
    assert Path(new_data, "PG_VERSION").read_text() == "18\n"
    shutil.rmtree(new_data)


@pytest.mark.guards_data
@needs_newest
def test_a_lived_in_cluster_keeps_everything_and_no_standby_is_copied(seventeen: Stack) -> None:
    stack = seventeen
    disks = give_wal_its_own_disks(stack)
    before = fill(stack)
    write(stack, 18, parameters=LIMITS, members=3)
    with never_copied(stack), writing(stack.dsn()), pooled_clients_only_wait(stack, 18):
        done = stack.run("upgrade", str(stack.file), "--yes")
    assert "pooler on load-balancer-1 wait and get no error" in " ".join(done.stderr.split())
    for said in (done.stderr, done.stdout):  # the question, and the result
        assert "view slowest depends on" in " ".join(said.split())
    holds_everything(stack, before, 18)
    assert [(data / "pg_wal").readlink() for data in data_folders(stack)] == disks
    assert stack.plan() == {}
    stack.destroy()  # it cannot return to 17
    stack.file.unlink()


@pytest.mark.exhaustive
def test_it_is_upgraded_while_clients_write_and_a_subscriber_reads(both: Path) -> None:
    with lived_in_stack(both, 15, **SLOTS) as stack:
        fill(stack, slot=True)
        write(stack, 17, parameters=LIMITS, **SLOTS)
        change = stack.plan()["machine.postgres-1"]
        assert change["action"] == "refuse"
        assert "pgstead upgrade" in change["reasons"][1]

        standby = next(name for name, role in stack.roles().items() if role != "leader")
        stack.run("stop", str(stack.file), standby, "--yes")
        refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
        assert "cannot be upgraded now" in refused
        stack.run("start", str(stack.file), standby)
        stack.becomes_whole()

        (found,) = stack.json("upgrade", str(stack.file), "--check", code=1)
        assert sorted(one.split()[2] for one in found["problems"]) == ["feed", lived_in.SLOT]
        assert "would lose the changes" in found["problems"][0]
        slots = SLOTS["slots"] | {lived_in.SLOT: {"drop": True}}
        write(stack, 15, parameters=LIMITS, slots=slots)
        stack.up()
        write(stack, 17, parameters=LIMITS, slots=slots)
        before = contents(stack.dsn("--admin", "--with-password"))
        with subscriber(stack) as got, never_copied(stack):
            (found,) = stack.json("upgrade", str(stack.file), "--check")
            assert found["problems"] == []
            with writing(stack.dsn()) as ledger, closing(psycopg.connect(stack.dsn())) as long:
                long.execute("SELECT pg_current_xact_id()")  # a transaction that stays open
                (done,) = stack.json("upgrade", str(stack.file), "--yes")
            wait(lambda: got() >= set(ledger.acknowledged), deadline=60, what="every row")
        assert (done["old"], done["new"]) == ("15", "17")
        holds_everything(stack, before, 17)
        checked(stack, lived_in.DATABASE)
        assert stack.plan() == {}
        known = "SELECT count(*) > 0 FROM pg_stats WHERE tablename = 'events'"
        assert ask(stack, known, lived_in.DATABASE)

        leader = stack.leader()
        kill(stack, leader)  # the other one can lead with what it was given
        stack.run("stop", str(stack.file), leader, "--yes")
        wait(
            lambda: "leader" in (stack.roles() | {leader: ""}).values(),
            deadline=120,
            what="the other member to lead",
            interval=SLOWLY,
        )
        stack.run("start", str(stack.file), leader)  # commits wait for a standby
        stack.becomes_whole()
        with writing(stack.dsn()) as ledger:
            wait(lambda: bool(ledger.acknowledged), deadline=60, what="a commit")


@pytest.mark.exhaustive
def test_what_stands_in_the_way_is_told_before_anything_stops(both: Path) -> None:
    with lived_in_stack(both, 15) as stack:
        write(stack, 17, parameters={"old_snapshot_threshold": 5})
        refused = stack.run("upgrade", str(stack.file), "--check", code=2).stderr
        assert "old_snapshot_threshold" in refused
        write(stack, 17, upgrade={"fallback": "1d"})
        admin = stack.dsn("--admin", "--database", "app")
        with psycopg.connect(admin, autocommit=True) as session:
            session.execute("BEGIN; PREPARE TRANSACTION 'open'")
            (found,) = stack.json("upgrade", str(stack.file), "--check", code=1)
            assert "1 prepared transactions are open" in found["problems"][0]
            assert "upgrade.fallback: needs 3 members" in found["problems"][1]
            session.execute("COMMIT PREPARED 'open'")
            write(stack, 17)
            # A function of a library that the new version does not have.
            session.execute("""
                CREATE FUNCTION gone() RETURNS int LANGUAGE c AS '$libdir/adminpack', 'pg_file_sync'
            """)
            (found,) = stack.json("upgrade", str(stack.file), "--check", code=1)
            assert "adminpack" in found["problems"][0]
            refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
            assert "adminpack" in refused
            assert session.execute("SELECT 1").fetchone() == (1,)  # it never stopped


@pytest.mark.exhaustive
def test_killed_at_any_step_it_is_finished_or_taken_back(both: Path) -> None:
    with lived_in_stack(both, 15) as stack:
        disks = give_wal_its_own_disks(stack)
        before = fill(stack)
        write(stack, 17, parameters=LIMITS)
        with never_copied(stack), writing(stack.dsn()):
            killed = killed_at_every_step(stack, "upgrade")
        assert {"after stop PostgreSQL 15", "after upgrade the data to PostgreSQL 17"} <= killed
        holds_everything(stack, before, 17)
        assert [(data / "pg_wal").readlink() for data in data_folders(stack)] == disks
        checked(stack, lived_in.DATABASE)
        assert stack.plan() == {}


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_spoiled", [False, True])
def test_the_rest_of_an_undone_upgrade_lets_no_stale_member_lead(
    three: Stack, *, is_spoiled: bool
) -> None:
    """A standby takes over if the leader's old data is spoiled. Then the leader changes again."""
    servers, former = members(three), three.leader()

    def fail(_work: Upgrade, _positions: object) -> None:
        if is_spoiled:
            (mark,) = three.machine(former).glob("**/converted")
            mark.with_name("spoiled").touch()
        raise NotReady("no standby can link its files")

    write(three, 17, members=3)
    with writing(three.dsn()) as ledger:
        with (
            patch.dict(os.environ, HOME=str(three.folder / "home")),
            patch.object(Upgrade, "_link", fail),
            patch.object(Upgrade, "clean", side_effect=SystemExit),
            pytest.raises(SystemExit),
        ):
            upgrade(three.file, accept=bool, say=print)
        first = three.leader()
        assert (first != former) == is_spoiled
        heir = former if is_spoiled else min(servers.postgres.keys() - {first})
        leave_behind(three, ledger, first, heir)
        three.run("upgrade", str(three.file), "--back", "--yes")
        ledger.goes_on()


@contextmanager
def always_two_copies(stack: Stack) -> Iterator[None]:
    """Look all the time during the block: two members have all rows of a table, in any version."""
    name, ended, counts = table_file(stack), threading.Event(), set[int]()
    machines = [data.parent for data in data_folders(stack)]

    def has_it(machine: Path) -> bool:
        for folder in ("data", "data.new", "data.old", "data"):  # they are renamed meanwhile
            with suppress(OSError):
                if (machine / folder / name).stat().st_size > 2_000_000:
                    return True
        return False

    def look() -> None:
        while not ended.wait(0.02):
            counts.add(sum(map(has_it, machines)))

    looking = threading.Thread(target=look)
    looking.start()
    try:
        yield
    finally:
        ended.set()
        looking.join()
    assert min(counts) >= 2


@pytest.mark.exhaustive
def test_a_standby_is_copied_only_while_another_has_everything(both: Path) -> None:
    with lived_in_stack(both, 15, members=3) as stack:
        before = fill(stack)
        write(stack, 17, parameters=LIMITS, members=3)
        first, second = (name for name, role in stack.roles().items() if role != "leader")
        small = ask(stack, "SELECT pg_relation_filepath('secrets')", lived_in.DATABASE)
        file, other = (
            stack.machine(one) / "var/lib/postgresql/data" / small for one in (first, second)
        )
        lost = other.with_name("lost")
        wait(lambda: file.exists() and other.exists(), deadline=60, what="the standbys")

        def accept(checked: Checked) -> bool:
            """The question names one standby; then the other loses a file, too."""
            assert any(f"{first} cannot link its files" in one for one in checked.notes)
            other.rename(lost)
            return True

        for place in places(stack):
            with psycopg.connect(place) as session:
                session.execute("CHECKPOINT")
        file.unlink()
        with (
            always_two_copies(stack),
            patch.dict(os.environ, HOME=str(stack.folder / "home")),
            pooled_clients_only_wait(stack, 15),
            pytest.raises(NotReady, match=f"15 as before.*{other} is missing.*too few standbys"),
        ):
            upgrade(stack.file, accept=accept, say=print)
        (found,) = stack.json("upgrade", str(stack.file), "--check", code=1)
        assert [one.split()[0] for one in found["problems"]] == [first, second]

        lost.rename(other)
        with always_two_copies(stack), writing(stack.dsn()):
            said = stack.run("upgrade", str(stack.file), "--yes").stderr
        assert f"have {first} copy all data" in said
        assert f"have {second} copy" not in said
        holds_everything(stack, before, 17)


FALLBACK: dict[str, Any] = {"members": 3, "upgrade": {"fallback": "1d"}}
ODD = "Shop's ä=b"


@pytest.fixture
def three(both: Path) -> Iterator[Stack]:
    """Three members with PostgreSQL 15."""
    with stack_in(both, "t-way-back", deadline=1200) as made:
        write(made, 15, members=3)
        made.up()
        add_tables(made)
        yield made


def add_tables(stack: Stack) -> None:
    ask(stack, TABLES)
    ask(stack, f'CREATE DATABASE "{ODD}"')
    ask(stack, """CREATE TABLE "o'%s" (id serial PRIMARY KEY)""", ODD)


def ask(stack: Stack, sql: str, database: str = "app") -> Any:
    """The first value of the answer, if there is one."""
    with psycopg.connect(stack.dsn("--admin"), dbname=database, autocommit=True) as session:
        answer = session.execute(sql.encode())
        return answer.fetchall()[0][0] if answer.description else None


def way_back(stack: Stack) -> str:
    return "".join(stack.status()["upgrade"])


def await_following(stack: Stack) -> None:
    wait(
        lambda: "is possible until" in way_back(stack),
        deadline=120,
        what="the old version to follow",
        error=lambda: way_back(stack),
        interval=SLOWLY,
    )


@contextmanager
def catalog_rows_removed(stack: Stack) -> Iterator[None]:
    """Whichever member leads drops temporary tables, and vacuums their rows away at once."""
    ended, dsn = threading.Event(), stack.dsn("--admin", "--database", "app")
    servers = members(stack)

    def report_xmin(interval: str) -> None:
        """A standby's report would otherwise keep the rows for ten seconds."""
        for name in servers.postgres:
            servers.execute(name, f"ALTER SYSTEM SET wal_receiver_status_interval = {interval}")
            servers.execute(name, "SELECT pg_reload_conf()")

    def remove() -> None:
        while not ended.wait(0.5):
            with (
                suppress(psycopg.OperationalError),
                psycopg.connect(dsn, autocommit=True) as client,
            ):
                client.execute("CREATE TEMP TABLE mine (id serial PRIMARY KEY)")
                client.execute("DROP TABLE mine")
                client.execute("VACUUM pg_class")

    report_xmin("1")
    with ThreadPoolExecutor() as threads:
        removing = threads.submit(remove)
        try:
            yield
        finally:
            ended.set()
        removing.result()
    report_xmin("DEFAULT")


def leaves_nothing(stack: Stack) -> None:
    assert way_back(stack) == ""
    assert stack.plan() == {}
    assert ask(stack, "SELECT relreplident FROM pg_class WHERE relname = 'kept'") == "d"
    assert ask(stack, "SELECT to_regnamespace('pgstead_way_back')") is None
    assert ask(stack, "SELECT to_regrole('pgstead_way_back')") is None
    for catalog in ("pg_publication", "pg_subscription", "pg_event_trigger"):
        assert ask(stack, f"SELECT count(*) FROM {catalog}") == 0
    assert not list(stack.root.glob("machines/*/var/lib/postgresql/data.way-back*"))
    stack.becomes_whole()


@pytest.mark.exhaustive
def test_a_fallback_keeps_every_row(three: Stack) -> None:
    ask(three, "CREATE DATABASE tuned")
    ask(three, 'CREATE TABLE "Łódź" (id serial); CREATE TABLE filled (id int)', "tuned")
    # PostgreSQL's own connection for a subscription takes no options.
    bearable = {"local_preload_libraries": "DEFAULT", "statement_timeout": "10000"}
    bearable |= {"idle_session_timeout": "10000", "lock_timeout": "10000"}
    admin = three.dsn("--admin")
    with awkward_settings(admin, "tuned", **bearable), rolled_back_with_every_row(three):
        ask(
            three,
            "BEGIN READ WRITE; SET ROLE NONE; INSERT INTO public.filled VALUES (1); END",
            "tuned",
        )
        three.run("upgrade", str(three.file), "--back", "--yes")
    assert ask(three, "SELECT count(*) FROM filled", "tuned") == 1


@pytest.mark.exhaustive
def test_after_a_rollback_no_other_is_made_that_would_lose_something(three: Stack) -> None:
    with rolled_back_with_every_row(three):
        three.run("upgrade", str(three.file), "--back", "--yes")
    write(three, 17, **FALLBACK)
    no_rollback_is_made_that_would_lose_something(three)


@pytest.mark.exhaustive
def test_a_fallback_keeps_every_row_although_it_is_killed_at_every_step(three: Stack) -> None:
    with rolled_back_with_every_row(three):
        killed = killed_at_every_step(three, "upgrade", "--back")
    assert {"after carry the sequences over", "after start PostgreSQL 15"} <= killed


@contextmanager
def rolled_back_with_every_row(
    stack: Stack, old: int = 15, new: int = 17, *, pooled: bool = False, **others: Any
) -> Iterator[None]:
    """Upgrade and change rows; the block rolls back while a client writes; no row may be lost."""
    file = str(stack.file)
    another = """INSERT INTO "o'%s" DEFAULT VALUES RETURNING id"""
    write(stack, new, **FALLBACK, **others)
    with writing(stack.dsn()), pooled_clients_only_wait(stack, old) if pooled else nullcontext():
        (done,) = stack.json("upgrade", file, "--yes")
        assert "is possible until" in done["way_back"]
        assert stack.plan() == {}
        ask(stack, "UPDATE kept SET text = 'new' WHERE id < 4; DELETE FROM kept WHERE id = 7")
        with catalog_rows_removed(stack):
            stack.run("switchover", file, "--yes")
            stack.becomes_whole()
        assert ask(stack, another, ODD) == 1
        await_following(stack)
        ((version, *rows),) = sums(stack)
        assert version == new
        yield
    assert sums(stack) == {(old, *rows)}
    assert ask(stack, another, ODD) > 1
    assert ask(stack, """SELECT count(*) FROM "o'%s\"""", ODD) == 2
    assert ask(stack, "SELECT count(*) FROM passing") == 0
    checked(stack)
    write(stack, old, **FALLBACK, **others)
    leaves_nothing(stack)


@contextmanager
def standbys_start_after(stack: Stack, source: str) -> Iterator[None]:
    """A rollback must start no standby before `source` runs: Patroni would fail over to it."""
    servers = members(stack)

    def start(session: Session, machine: str, service: str) -> None:
        assert machine == source or servers.one(source, "SELECT true")
        start_servers(session, machine, service)

    with patch("pgstead.operations.upgrades.fallback.start_servers", start):
        yield


def no_rollback_is_made_that_would_lose_something(stack: Stack) -> None:
    file = str(stack.file)
    assert "no old version" in stack.run("upgrade", file, "--back", "--yes", code=1).stderr
    ask(stack, "CREATE TABLE documents (body json)")
    (found,) = stack.json("upgrade", file, "--check", code=1)
    assert "need a primary key (app: public.documents)" in found["problems"][0]
    assert any("without a primary key" in one and "public.kept" in one for one in found["notes"])
    ask(stack, "DROP TABLE documents")
    stack.run("upgrade", file, "--yes")

    source = stack.leader()
    (data,) = stack.root.glob("machines/*/var/lib/postgresql/data.way-back")
    _, _, _, port, sockets, *_ = (data / "postmaster.pid").read_text().splitlines()
    with closing(psycopg.connect(host=sockets, port=port, user="postgres", dbname="app")) as old:

        def accept(*_: object) -> bool:
            """At the last moment, a row is written that the old version cannot take yet."""
            old.execute("LOCK TABLE kept")
            ask(stack, "INSERT INTO kept VALUES (0, 'last')")
            return True

        with (
            patch.dict(os.environ, HOME=str(stack.folder / "home")),
            standbys_start_after(stack, source),
            pytest.raises(NotReady, match=r"17 as before.*lacks 1 transactions of database app"),
        ):
            back(stack.file, accept=accept, say=print)
    assert ask(stack, "SELECT text FROM kept WHERE id = 0") == "last"
    assert stack.leader() == source  # no other member has the slots
    await_following(stack)

    ask(stack, "SELECT lo_put(4711, 0, 'L')")
    assert "large objects of database app were changed" in way_back(stack)
    ask(stack, "CREATE TABLE later AS SELECT 1 AS id; UPDATE later SET id = 2")
    refused = stack.run("upgrade", file, "--back", "--yes", code=1).stderr
    assert "the schema of database app was changed (CREATE TABLE AS)" in refused
    slots = "SELECT count(*) = 0 FROM pg_replication_slots WHERE slot_type = 'logical'"
    wait(
        lambda: ask(stack, slots),
        deadline=120,
        what="the slots to go by themselves",
        interval=SLOWLY,
    )
    with patch.dict(os.environ, HOME=str(stack.folder / "home")), open_session(stack.file) as seen:
        view = View(watched(seen.stack, seen.file, seen.machines), seen.platform)
        assert "rollback to PostgreSQL 15 is no longer possible" in str(
            of_conditions(view, Filling())
        )

    write(stack, 17, members=3)
    assert "--finish` first" in stack.run("up", file, "--yes", code=1).stderr
    write(stack, 17, **FALLBACK)
    stack.run("upgrade", file, "--finish", "--yes")
    leaves_nothing(stack)


def upgrade_slowly(stack: Stack) -> None:
    """It outlasts a pause that is not renewed. The limits for clients are off only meanwhile."""
    (server,) = members(stack).groups.standalone.values()

    def limits() -> list[float]:
        (settings,) = settings_of(server).values()
        assert settings is not None
        return [float(settings[name]) for name in ("query_wait_timeout", "client_login_timeout")]

    def say(title: str) -> None:
        if title.startswith("upgrade the data"):
            time.sleep(1.5 * PAUSE_SECONDS)  # the time of a large schema
            during[:] = limits()

    before, during = limits(), list[float]()
    with patch.dict(os.environ, HOME=str(stack.folder / "home")):
        upgrade(stack.file, accept=lambda _: True, say=say)
    assert during == [0, 0]
    eventually(lambda: limits() == before, 3 * PAUSE_SECONDS)


@pytest.mark.exhaustive
def test_a_lone_members_pooled_clients_wait_for_its_restart(both: Path) -> None:
    with lived_in_stack(both, 15, members=1) as stack, session_of(stack) as session:
        provider = session.providers["machine"]
        assert isinstance(provider, MachineProvider)
        restart = partial(session.platform.restart, "postgres-1", "patroni")
        started = members(stack).started()
        with pooled_clients_only_wait(stack, 15):
            for step in provider.disturbed("postgres-1", iter([Step("", restart, "patroni")])):
                step.run()
        assert members(stack).started() != started


@pytest.mark.exhaustive
def test_a_server_of_its_own(both: Path) -> None:
    """Debian 12's pgBackRest does not know PostgreSQL 17: better no upgrade than no backups."""
    server: dict[str, Any] = {
        "source": "postgres-server",
        "name": "db",
        "ca": "own",
        "key_length": None,
        "certificate_validity_period": 8760,
        "certificate_early_renewal": 720,
        "pooler": {},
        "roles": {"app": {}},
        "databases": {"app": {}},
    }
    newer = {"pgbouncer": str(debian.pgbouncer("trixie", both))}
    with stack_in(both, "t-alone", deadline=600) as stack:

        def write(version: int, **others: Any) -> None:
            others |= {"certificate_authorities": {"own": {}}, "platform": platform(stack)}
            others["platform"]["binaries"] |= newer
            stack.write(modules={"db": {**server, "version": version}}, **others)

        (both / "backups").mkdir()
        (both / "backups").chmod(0o777)
        backup = {"verify": False, "repository": {"folder": str(both / "backups")}}
        write(15, backup=backup)
        stack.up()
        write(17, backup=backup)
        refused = stack.run("upgrade", str(stack.file), "--yes", code=1).stderr
        assert "is too old for PostgreSQL 17, 2.53.1 or newer is needed" in refused
        write(15)
        stack.up()
        (disk,) = give_wal_its_own_disks(stack)
        before = fill(stack, tablespaces=True)
        clients = partial(pooled_clients_only_wait, stack, prepared=True, kinds=("pgbench", "idle"))
        server["postgres_params"] = "-c max_connections=120"
        write(15)
        with clients(15):
            stack.up()
        assert ask(stack, "SHOW max_connections") == "120"
        write(17)
        with clients(17):
            upgrade_slowly(stack)
        admin = stack.dsn("--admin", "--with-password")
        assert differences(before, contents(admin)) == []
        assert (data_folders(stack)[0] / "pg_wal").readlink() == disk
        assert [one.name[:5] for one in stack.folder.glob("*/PG_*")] == ["PG_17", "PG_17"]
        assert stack.plan() == {}
        stack.becomes_whole()
