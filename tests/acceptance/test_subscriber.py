"""A real subscriber acknowledges no commit, misses none in silence, and holds up nothing."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path

import psutil
import psycopg
import pytest

from pgstead.drills.table import TABLE
from support.ledger import Ledger, writing
from support.members import Members, eventually, kill, mains, members, power_off
from support.other_receivers import (
    FLOOD_THE_LOG,
    assert_namesakes_acknowledge_nothing,
    counted_names,
    namesake,
)
from support.released_backups import released_command
from support.stack import UNTUNED, Stack, stack_in
from support.subscriber import SLOT, Subscriber, subscribing

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1200)]

OF_SLOT = f"FROM pg_replication_slots WHERE slot_name = '{SLOT}'"
SKIPPED = "may have skipped rows in a failover"


@dataclass
class Publisher:
    stack: Stack
    servers: Members
    ledger: Ledger
    subscriber: Subscriber

    def await_copies(self) -> str:
        """Returns the leader of the healthy cluster."""

        def are_copied() -> bool:
            with suppress(psycopg.OperationalError):
                ask = f"SELECT count(*) {OF_SLOT}"
                return all(self.servers.one(name, ask) for name in self.servers.postgres)
            return False

        eventually(are_copied, 120)
        self.stack.becomes_whole(180)
        return self.stack.leader()

    def restart(self, member: str) -> None:
        self.stack.run("start", str(self.stack.file), member)


@contextmanager
def publishing(
    folder: Path, version: int | None, release: Sequence[str] | None = None, *, alike: bool = False
) -> Iterator[Publisher]:
    """The subscriber has the system's PostgreSQL, unless the two are `alike`."""
    platform: dict[str, object] = {"kind": "local"}
    if version:
        programs = Path(sys.prefix, f"postgresql-{version}/bin")
        if not programs.is_dir():
            pytest.skip(f"PostgreSQL {version} is not installed")
        platform["binaries"] = {"postgresql": str(programs)}
    postgres = {"members": 3, "slots": {SLOT: {"database": "app"}}}
    with stack_in(folder, "t-publisher") as stack:
        stack.write(
            {**UNTUNED, "postgres": postgres}, platform=platform, sentinel={"enabled": False}
        )
        stack.run("up", "--yes", command=release)
        admin = stack.dsn("--admin", "--database", "app", "--with-password")
        with writing(stack.dsn()) as ledger:
            ledger.goes_on()  # the slot has changes that are older than the publication
            with subscribing(admin, programs if alike else None) as subscriber:
                subscriber.assert_agrees(ledger)
                yield Publisher(stack, members(stack), ledger, subscriber)


def lose_a_leader_that_only_the_subscriber_hears(cluster: Publisher) -> str:
    """A large commit waits meanwhile, also once Patroni has given up both standbys."""
    servers, leader = cluster.servers, cluster.await_copies()
    standbys = servers.postgres.keys() - {leader}
    receivers = [
        psutil.Process(servers.one(name, "SELECT pid FROM pg_stat_wal_receiver"))
        for name in standbys
    ]
    for receiver in receivers:
        receiver.suspend()
    everyone = 'ANY 1 ("postgres-1","postgres-2","postgres-3")'
    eventually(lambda: servers.setting(leader, "synchronous_standby_names") == everyone, 60)
    large = f"INSERT INTO {TABLE} SELECT -generate_series(1, 2000)"
    waits = (
        f"SELECT count(*) FROM pg_stat_activity WHERE query = '{large}' AND wait_event = 'SyncRep'"
    )
    has_all_it_gets = (
        "SELECT bool_and(wait_event = 'WaitForStandbyConfirmation' OR flush_lsn >= '{}') FROM"
        f" pg_stat_replication JOIN pg_stat_activity a USING (pid)"
        f" WHERE a.application_name = '{SLOT}'"
    )
    client = psycopg.connect(cluster.ledger.dsn, autocommit=True)
    client.pgconn.send_query(large.encode())
    eventually(lambda: servers.one(leader, waits) == 1)
    end = servers.one(leader, "SELECT pg_current_wal_flush_lsn()")
    eventually(lambda: bool(servers.one(leader, has_all_it_gets.format(end))), 60)
    assert servers.one(leader, waits) == 1
    kill(cluster.stack, leader)
    client.close()
    for receiver in receivers:
        receiver.resume()

    def is_replaced() -> bool:
        """Without a synchronous standby Patroni may elect nobody. On hosts, the agents do this."""
        cluster.stack.run("failover", str(cluster.stack.file), "--yes", code=None)
        return any(servers.api(name).leads() for name in standbys)

    eventually(is_replaced, 120)
    cluster.ledger.goes_on()
    return leader


def a_dead_standby_does_not_stall_it(cluster: Publisher) -> None:
    standby = min(cluster.servers.postgres.keys() - {cluster.await_copies()})
    kill(cluster.stack, standby)
    cluster.subscriber.assert_agrees(cluster.ledger)
    cluster.restart(standby)


def a_silent_subscriber_keeps_its_session_but_delays_no_stop(cluster: Publisher) -> None:
    servers, leader = cluster.servers, cluster.await_copies()
    with cluster.subscriber.frozen():
        silent = "SELECT count(*) FROM pg_stat_replication WHERE reply_time < now() - interval '7s'"
        eventually(lambda: servers.one(leader, silent) == 1, 30)
        sender = psutil.Process(servers.one(leader, f"SELECT active_pid {OF_SLOT}"))
        servers.api(leader).restart(timeout=60)
        log = cluster.stack.run("logs", str(cluster.stack.file), leader, "--lines=2000").stdout
        (end,) = (
            line for line in log.splitlines() if f"[{sender.pid}]" in line and "terminat" in line
        )
        assert "administrator command" in end
    cluster.subscriber.assert_agrees(cluster.ledger)


def a_subscriber_that_keeps_failing_is_a_problem(cluster: Publisher) -> None:
    server = cluster.subscriber.server
    server.sql(f"ALTER TABLE {TABLE} ADD CONSTRAINT never CHECK (false) NOT VALID")
    eventually(lambda: "keeps failing" in str(cluster.stack.status()["problems"]), 150)
    server.sql(f"ALTER TABLE {TABLE} DROP CONSTRAINT never")
    cluster.subscriber.assert_agrees(cluster.ledger)
    cluster.stack.becomes_whole(120)


def a_subscriber_with_a_members_name_goes_on_but_does_not_count(cluster: Publisher) -> None:
    servers, leader = cluster.servers, cluster.await_copies()
    standby, other = sorted(servers.postgres.keys() - {leader})
    server, own = cluster.subscriber.server, cluster.subscriber.connection
    borrowed = f"{own[:-1]} application_name={standby.upper()}'"
    server.sql(f"ALTER SUBSCRIPTION {SLOT} CONNECTION {borrowed}")
    eventually(lambda: f"has the name of the member {standby}" in str(cluster.stack.status()), 60)
    eventually(lambda: counted_names(servers, leader) == {f"{standby}$member", other})
    cluster.subscriber.assert_agrees(cluster.ledger)
    with namesake(servers, leader, other), namesake(servers, leader, leader):
        assert_namesakes_acknowledge_nothing(servers, leader, 2)
    kill(cluster.stack, other)
    cluster.ledger.goes_on(30)
    cluster.restart(other)
    cluster.stack.becomes_whole(180)
    cluster.stack.run("switchover", str(cluster.stack.file), "--to", other, "--yes")
    cluster.stack.up()
    cluster.subscriber.assert_agrees(cluster.ledger)
    eventually(lambda: counted_names(servers, other) == {f"{standby}$member", f"{leader}$member"})
    log = cluster.stack.run("logs", str(cluster.stack.file), other, "--lines=5000").stdout
    assert "disconnected a namesake" not in log, "it has never counted for the new leader"
    kill(cluster.stack, other)
    cluster.ledger.goes_on()
    cluster.restart(other)
    server.sql(f"ALTER SUBSCRIPTION {SLOT} CONNECTION {own}")
    members_get_their_names_back_when_the_leader_forgets(cluster)


def members_get_their_names_back_when_the_leader_forgets(cluster: Publisher) -> None:
    servers, leader = cluster.servers, cluster.await_copies()
    cluster.subscriber.assert_agrees(cluster.ledger)
    (patroni,) = mains(cluster.stack, leader, "patroni")
    standbys = servers.postgres.keys() - {leader}
    frozen = [psutil.Process(*mains(cluster.stack, name, "patroni")) for name in standbys]
    forgotten = "SELECT current_setting('pgstead.namesakes', true) = '' IS NOT FALSE"
    with ExitStack() as thaw:  # meanwhile they keep their aliases, and still acknowledge
        for process in frozen:
            process.suspend()
            thaw.callback(process.resume)
        psutil.Process(patroni).kill()
        eventually(lambda: servers.one(leader, forgotten), 60)
        cluster.ledger.goes_on(30, rows=20)
    eventually(lambda: counted_names(servers, leader) == servers.postgres.keys() - {leader}, 60)
    cluster.ledger.goes_on()
    cluster.stack.becomes_whole(180)


def alter_system_does_not_lift_the_guarantee(cluster: Publisher) -> None:
    stack, servers, leader = cluster.stack, cluster.servers, cluster.await_copies()
    owned = ("synchronous_standby_names", "synchronized_standby_slots")
    for change in (*(f"{name} = ''" for name in owned), "synchronous_commit = local"):
        servers.execute(leader, f"ALTER SYSTEM SET {change}")
    servers.execute(leader, "SELECT pg_reload_conf()")
    overrides = "SELECT count(*) FROM pg_file_settings WHERE sourcefile LIKE '%.auto.conf'"
    eventually(lambda: servers.one(leader, overrides) == 1, 60)
    eventually(lambda: all(servers.setting(leader, name) for name in owned))
    assert "has set synchronous_commit = local" in str(stack.status(code=1)["problems"])
    stack.up()
    stack.becomes_whole(120)


def the_slot_of_a_tables_first_copy_stays(cluster: Publisher) -> None:
    """It is inactive during the copy. Patroni looks for unknown slots after a restart."""
    servers, leader, slot = cluster.servers, cluster.await_copies(), "pg_1_sync_2_3"
    for name in (slot, "pgstead_unknown"):
        servers.execute(leader, f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")
    servers.api(leader).restart(timeout=60)
    has = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '{}'"
    eventually(lambda: not servers.one(leader, has.format("pgstead_unknown")), 60)
    servers.execute(leader, f"SELECT pg_drop_replication_slot('{slot}')")


def a_standby_that_lacks_the_slots_wal_keeps_running(cluster: Publisher) -> None:
    """A long transaction keeps the slot's start where it is, although the subscriber reads on."""
    stack, servers, leader = cluster.stack, cluster.servers, cluster.await_copies()
    standby = min(servers.postgres.keys() - {leader})

    def failed_advances() -> int:
        log = stack.run("logs", str(stack.file), standby, "patroni", "--lines=5000").stdout
        return log.count("Failed to advance")

    with psycopg.connect(cluster.ledger.dsn) as long:
        long.execute("CREATE TABLE unfinished ()")
        servers.execute(leader, "SELECT pg_switch_wal()")
        stack.run("rebuild", str(stack.file), standby, "--yes")
        cluster.await_copies()
        started, failed = last_restart(cluster, standby)[0], failed_advances()
        eventually(lambda: failed_advances() > failed + 4, 120)
        assert last_restart(cluster, standby)[0] == started
        for _ in range(6):  # Patroni tries the copy again in every other round
            told = str(stack.status())
            assert "lacks WAL" in told
            assert "does not stream" not in told
    eventually(lambda: "lacks WAL" not in str(stack.status()), 180)


def last_restart(cluster: Publisher, standby: str) -> tuple[datetime, datetime]:
    """When its server started, and when that began to stream."""
    streams = "SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'walreceiver'"
    ask = partial(cluster.servers.one, standby)
    return ask("SELECT pg_postmaster_start_time()"), ask(streams)


def a_slot_that_the_subscriber_made_is_held_too(cluster: Publisher) -> None:
    servers, leader = cluster.servers, cluster.await_copies()
    servers.execute(leader, "SELECT pg_create_logical_replication_slot('own', 'pgoutput')")
    cluster.stack.up()
    first, second = sorted(
        last_restart(cluster, name) for name in servers.postgres if name != leader
    )
    assert first[1] < second[0], "both standbys were down at once"
    is_held = "SELECT failover FROM pg_replication_slots WHERE slot_name = 'own'"
    eventually(lambda: servers.one(leader, is_held) is True)
    assert cluster.stack.plan() == {}


@pytest.mark.parametrize("version", [17, 18])
def test_a_subscriber_is_held_behind_the_standbys(own_folder: Path, version: int) -> None:
    with publishing(own_folder, version) as cluster:
        former = lose_a_leader_that_only_the_subscriber_hears(cluster)
        cluster.subscriber.assert_agrees(cluster.ledger)
        cluster.restart(former)
        a_dead_standby_does_not_stall_it(cluster)
        a_silent_subscriber_keeps_its_session_but_delays_no_stop(cluster)
        a_subscriber_that_keeps_failing_is_a_problem(cluster)


def test_mistakes_do_not_void_the_guarantee_in_silence(own_folder: Path) -> None:
    with publishing(own_folder, 17) as cluster:
        a_subscriber_with_a_members_name_goes_on_but_does_not_count(cluster)
        alter_system_does_not_lift_the_guarantee(cluster)
        the_slot_of_a_tables_first_copy_stays(cluster)
        cluster.subscriber.assert_agrees(cluster.ledger)


@contextmanager
def catching_up(cluster: Publisher, table: str) -> Iterator[str]:
    """The subscriber has copied row 1 of that new table, and waits amid row 2. Gives the slot."""
    server, publisher = cluster.subscriber.server, cluster.subscriber.publisher
    server.sql(
        f"CREATE TABLE {table} (id int)",
        "CREATE OR REPLACE FUNCTION waiting() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN PERFORM pg_advisory_xact_lock(NEW.id); RETURN NEW; END'",
        f"CREATE TRIGGER waiting BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION waiting()",
        f"ALTER TABLE {table} ENABLE ALWAYS TRIGGER waiting",
    )

    def waits_for(row: int) -> bool:
        return bool(server.sql(f"SELECT 1 FROM pg_locks WHERE NOT granted AND objid = {row}"))

    with psycopg.connect(server.url) as locks:
        locks.execute("SELECT pg_advisory_lock(1), pg_advisory_lock(2)")
        with psycopg.connect(publisher, autocommit=True) as session:
            session.execute(f"CREATE TABLE {table} AS SELECT 1 AS id".encode())
            session.execute(f"ALTER PUBLICATION {SLOT} ADD TABLE {table}".encode())
            server.sql(f"ALTER SUBSCRIPTION {SLOT} REFRESH PUBLICATION")
            eventually(lambda: waits_for(1), 60)
            session.execute(f"INSERT INTO {table} VALUES (2)".encode())
            cluster.subscriber.assert_agrees(cluster.ledger)  # so the table is behind the others
            locks.execute("SELECT pg_advisory_unlock(1)")
            eventually(lambda: waits_for(2), 60)
            slots = "SELECT slot_name, failover FROM pg_replication_slots WHERE slot_name ~ 'sync'"
            ((slot, is_held),) = session.execute(slots).fetchall()
            assert is_held
        yield slot


def assert_table_follows(cluster: Publisher, table: str) -> None:
    with psycopg.connect(cluster.subscriber.publisher) as session:
        session.execute(f"INSERT INTO {table} VALUES (3)".encode())
    rows = f"SELECT id FROM {table} ORDER BY id"
    eventually(lambda: cluster.subscriber.server.sql(rows) == [(1,), (2,), (3,)], 60)


def a_switchover_waits_for_a_table_that_catches_up(cluster: Publisher) -> None:
    stack, leader = cluster.stack, cluster.await_copies()
    with catching_up(cluster, "patient") as slot:
        refusal = stack.run("switchover", str(stack.file), "--yes", code=1).stderr
        assert f"only the leader has replication slot {slot}" in " ".join(refusal.split())
        assert stack.leader() == leader
    stack.run("switchover", str(stack.file), "--yes")
    assert_table_follows(cluster, "patient")


def a_table_that_a_failover_strands_is_a_problem(cluster: Publisher) -> None:
    stack, server, leader = cluster.stack, cluster.subscriber.server, cluster.await_copies()
    with catching_up(cluster, "stranded") as slot:
        kill(stack, leader)
        server.sql("SELECT pg_terminate_backend(pid, 5000) FROM pg_locks WHERE NOT granted")
    cluster.ledger.goes_on()
    cluster.restart(leader)
    eventually(lambda: slot in str(stack.status()["problems"]), 60)
    server.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = '30min'", "SELECT pg_reload_conf()")
    cluster.servers.execute(stack.leader(), FLOOD_THE_LOG)
    (problem,) = (text for text in stack.status(code=1)["problems"] if slot in text)
    assert server.sql(problem.split("`")[1]) == [("stranded",)]
    assert server.sql("TABLE stranded") == [(1,)]
    server.sql("ALTER SYSTEM RESET wal_retrieve_retry_interval", "SELECT pg_reload_conf()")
    cluster.subscriber.copy_table_again("stranded")
    assert_table_follows(cluster, "stranded")
    stack.becomes_whole(180)


def test_no_change_of_leader_strands_a_new_table_in_silence(own_folder: Path) -> None:
    with publishing(own_folder, 17, alike=True) as cluster:
        a_switchover_waits_for_a_table_that_catches_up(cluster)
        a_table_that_a_failover_strands_is_a_problem(cluster)
        cluster.subscriber.assert_agrees(cluster.ledger)


def test_copies_of_slots_restart_one_standby_at_a_time_and_none_in_vain(own_folder: Path) -> None:
    with publishing(own_folder, 17) as cluster:
        a_standby_that_lacks_the_slots_wal_keeps_running(cluster)
        a_slot_that_the_subscriber_made_is_held_too(cluster)


@contextmanager
def paused_amid_transactions(cluster: Publisher, leader: str) -> Iterator[None]:
    """To decode every commit from such a position, a server needs the snapshot of that position."""
    servers, connect = cluster.servers, partial(psycopg.connect, cluster.ledger.dsn)
    with connect() as second:
        with connect() as first:
            first.execute("CREATE TABLE first ()")
            earliest = servers.one(leader, "SELECT pg_current_wal_insert_lsn()")
            servers.execute(leader, "CHECKPOINT")  # it logs which transactions are running
            second.execute("CREATE TABLE second ()")

        def has_moved() -> bool:
            servers.execute(leader, "CHECKPOINT")
            cluster.ledger.goes_on()
            ask = f"SELECT restart_lsn >= '{earliest}' {OF_SLOT}"
            return all(servers.one(name, ask) for name in servers.postgres)

        eventually(has_moved, 120)
        cluster.subscriber.server.stop()
        cluster.ledger.goes_on()
    yield
    cluster.subscriber.server.start()


def test_a_rewound_member_has_every_row_for_a_subscriber_that_is_away(own_folder: Path) -> None:
    with publishing(own_folder, 17) as cluster:
        stack, servers, former = cluster.stack, cluster.servers, cluster.await_copies()
        usual = servers.setting(former, "wal_keep_size")
        with paused_amid_transactions(cluster, former):
            for _ in range(12):  # more than `wal_keep_size`
                cluster.ledger.goes_on()
                servers.execute(former, "SELECT pg_switch_wal()")
            servers.execute(former, "CHECKPOINT")  # from which pg_rewind reads
            cluster.ledger.goes_on()
            for pid in servers.one(former, "SELECT array_agg(pid) FROM pg_stat_replication"):
                psutil.Process(pid).suspend()
            servers.execute(former, "SELECT pg_create_restore_point('unsent'), pg_switch_wal()")
            kill(stack, former)
            cluster.ledger.goes_on()
            cluster.restart(former)
            cluster.await_copies()
            log = stack.run("logs", str(stack.file), former, "--lines=5000").stdout
            assert "pg_rewind exit code=0" in log
            assert "lacks WAL" not in str(stack.status())
            stack.run("switchover", str(stack.file), "--to", former, "--yes")
        cluster.subscriber.assert_agrees(cluster.ledger)
        assert servers.setting(former, "wal_keep_size") == usual


def test_an_accepted_loss_puts_a_held_subscriber_in_doubt(own_folder: Path) -> None:
    with publishing(own_folder, 17) as cluster:
        stack, leader = cluster.stack, cluster.await_copies()
        standby = min(cluster.servers.postgres.keys() - {leader})
        with cluster.subscriber.paused():
            power_off(stack, standby)  # the supervisor would restart what is merely killed
            cluster.ledger.goes_on()
            power_off(stack, leader)
            eventually(lambda: "no leader" in str(stack.status()["problems"]), 90)
            stack.run("failover", str(stack.file), "--yes", "--accept-loss")
            eventually(lambda: SKIPPED in str(stack.status()["problems"]), 60)
        cluster.restart(standby)
        cluster.subscriber.assert_agrees(cluster.ledger)
        assert SKIPPED not in str(stack.status())


def test_a_standalone_server_does_not_wait_for_it(own_folder: Path) -> None:
    server = {
        "source": "postgres-server",
        "name": "db",
        "ca": "own",
        "key_length": None,
        "certificate_validity_period": 8760,
        "certificate_early_renewal": 720,
        "slots": {SLOT: {"database": "postgres"}},
    }
    with stack_in(own_folder, "t-publisher") as stack:
        stack.write(certificate_authorities={"own": {}}, modules={"db": server})
        stack.up()
        admin = stack.dsn("--admin", "--database=postgres", "--with-password")
        with writing(admin) as ledger, subscribing(admin) as subscriber:
            subscriber.assert_agrees(ledger)
            with subscriber.frozen():
                ledger.goes_on()
                stack.run("stop", str(stack.file), "--yes")
            stack.run("start", str(stack.file))
            log = stack.run("logs", str(stack.file), "--lines=2000").stdout
            assert "database system is shut down" in log
            assert "replication timeout" not in log
            subscriber.assert_agrees(ledger)


def test_before_17_only_a_failover_that_skips_rows_is_a_problem(own_folder: Path) -> None:
    with publishing(own_folder, None) as cluster:
        stack, servers, leader = cluster.stack, cluster.servers, cluster.await_copies()
        if int(str(servers.setting(leader, "server_version_num"))) >= 170000:
            pytest.skip("this system's PostgreSQL is not older than 17")
        assert "may skip rows in a failover" in " ".join(stack.run("plan").stderr.split())
        stack.run("switchover", str(stack.file), "--yes")
        leader = cluster.await_copies()
        with cluster.subscriber.paused():
            cluster.ledger.goes_on()
            kill(stack, leader)
            cluster.ledger.goes_on()
            assert SKIPPED in str(stack.status()["problems"])
        cluster.subscriber.assert_agrees(cluster.ledger)
        assert SKIPPED not in str(stack.status())
        cluster.restart(leader)

        lose_a_leader_that_only_the_subscriber_hears(cluster)
        assert cluster.subscriber.missing(cluster.ledger)
        (problem,) = (text for text in stack.status(code=1)["problems"] if SKIPPED in text)
        servers.execute(stack.leader(), problem.split("`")[1])
        assert SKIPPED not in str(stack.status())


def test_a_stack_of_0_4_0_gets_the_same_by_one_rolling_restart(own_folder: Path) -> None:
    if (old := released_command(own_folder, "85d1c211")) is None:
        pytest.skip("this needs the project's history")
    own_folder.chmod(0o755)  # the servers' user runs that release's code
    with publishing(own_folder, 17, old) as cluster:
        stack, servers, leader = cluster.stack, cluster.servers, cluster.await_copies()
        standbys = sorted(servers.postgres.keys() - {leader})
        for standby in standbys:
            kill(stack, standby)
        eventually(lambda: "any receiver of WAL" in str(stack.status()["problems"]), 90)
        stack.run("start", str(stack.file))
        cluster.await_copies()
        assert "restart" in str(stack.plan()[f"machine.{leader}"])
        stack.up()
        assert stack.plan() == {}
        leader = cluster.await_copies()
        eventually(lambda: servers.one(leader, f"SELECT failover {OF_SLOT}") is True, 60)
        cluster.subscriber.assert_agrees(cluster.ledger)
        lose_a_leader_that_only_the_subscriber_hears(cluster)
        cluster.subscriber.assert_agrees(cluster.ledger)
