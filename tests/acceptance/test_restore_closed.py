"""New machines admit no application until a restore has brought their data."""

import shutil
from datetime import datetime
from typing import Any

import psutil
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.agent.common.pgdata import read_postmaster
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.patroni.steps import patch, switch_over
from pgstead.clusters.patroni.succession import give_leader_key
from pgstead.engine.resource import Data
from pgstead.waiting import wait
from support.backups import backed_up, execute, now
from support.closed import trying
from support.ledger import writing
from support.members import eventually, members, power_off, session_of
from support.memory import beside_file, stack_in_memory
from support.stack import SMALL, Stack
from support.stale_member import leave_behind
from support.webhook import webhook

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

CONTENT = {"slots": {"cdc": {"database": "postgres"}}, "roles": {"ada": {}}}
SERVER = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
LAYOUTS = {
    "cluster": {
        "cluster": {
            **SMALL,
            "postgres": {**SMALL["postgres"], **CONTENT},
            "load_balancer": {"members": 1, "pooler": {}},
        }
    },
    "standalone": {
        "certificate_authorities": {"own": {}},
        "modules": {"db": {**SERVER, "postgres_user": "shop", **CONTENT, "pooler": {}}},
    },
}
HAS_DATA = "SELECT to_regrole('witness') IS NOT NULL"


@pytest.mark.parametrize("layout", LAYOUTS)
def test_it_stays_closed_through_a_failure_an_up_a_restart_and_a_kill(layout: str) -> None:
    with stack_in_memory("t-closed") as stack, webhook() as hook:
        given: dict[str, Any] = {**LAYOUTS[layout], "alerts": {"heartbeat": hook.url}}
        stack.write(**given, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        backed_up(stack)
        login = ("--role", "ada")
        ways = (("--admin",), ("--admin", "--direct"), login, (*login, "--pooled"))
        uris = [stack.dsn(*way, "--with-password") for way in ways]
        (before,) = execute(uris[0], "SELECT now()")
        execute(uris[0], "CREATE ROLE witness")
        stack.run("destroy", "--yes", "--delete-data")
        hook.called.clear()

        with trying(HAS_DATA, *uris) as seen:
            failed = stack.run("restore", "--to-point", "nowhere", "--yes", code=1)
            assert "stay closed" in " ".join(failed.stderr.split())
            assert "closed to applications" in str(stack.up()["left_to_do"])
            stack.run("stop", "--yes")
            stack.run("start")
            assert "applications cannot log in" in str(stack.status()["problems"])
            assert stack.dsn("--admin", "--with-password") == uris[0]
            assert not list(stack.root.glob("machines/**/pg_replslot/cdc"))
            kill_at(stack, "recover to", "--latest", "--yes")
            assert seen == {"refused"}
            assert not hook.called
            kill_at(stack, "open ", "--latest", "--yes")
            done = stack.json("restore")
        assert False not in seen
        assert datetime.fromisoformat(done["reached"]) > before
        assert done["lost_slots"] == ["cdc"]
        assert [execute(uri, HAS_DATA) for uri in uris] == [[True]] * len(uris)
        assert stack.plan() == {}
        wait(lambda: hook.called, deadline=90, what="a heartbeat")


def test_a_server_that_is_not_named_does_not_come_back_empty() -> None:
    with stack_in_memory("t-closed") as stack:
        modules = {name: {**SERVER, "name": name} for name in ("db", "other")}
        given = {**LAYOUTS["standalone"], "modules": modules}
        stack.write(**given, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        stack.run("backup")
        with session_of(stack) as session:
            logins = [superuser_login(session.machine(name).membership) for name in modules]
        uris = [
            make_conninfo(host=login.host, user=login.user, password=login.password)
            for login in logins
        ]
        moment = now()
        for uri in uris:
            execute(uri, "CREATE ROLE witness")
        stack.run("destroy", "--yes", "--delete-data")
        assert "in the future" in stack.run("restore", "--to=2999-01-01", "--yes", code=2).stderr
        assert (
            "before its first backup" in stack.run("restore", "--to=2020-01-01", code=None).stderr
        )
        with trying(HAS_DATA, uris[1]) as seen:
            stack.run("restore", "--server", "db", "--to", moment, "--yes")
        assert False not in seen
        assert [execute(uri, HAS_DATA) for uri in uris] == [[False], [True]]


def test_neither_destroy_nor_the_rest_of_a_restore_loses_a_commit() -> None:
    with stack_in_memory("t-closed") as stack:
        cluster = {**SMALL, "postgres": {"members": 3}}
        stack.write(cluster, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        backed_up(stack)
        with writing(stack.dsn("--with-password")) as ledger:
            ledger.goes_on()
            stack.run("destroy", "--yes", "--delete-data")
            kill_at(stack, "wait until all are healthy", "--latest", "--yes")
            ledger.goes_on()
            assert "does not have all of its data" not in str(stack.status())
            servers, first = members(stack), stack.leader()
            servers.api(first).switchover(first)
            eventually(lambda: servers.up("primary") - {first} != set(), 60)
            ledger.goes_on()
            leader = stack.leader()
            timeline = servers.timeline(leader)
            kill_at(stack, "wait until all are healthy")
            ledger.goes_on()
            assert (stack.leader(), servers.timeline(leader)) == (leader, timeline)
            switch_over(*servers.groups.patroni.values(), leader, first)
            leave_behind(stack, ledger, first, leader)
            stack.run("restore")
            ledger.goes_on()


def all_crash(stack: Stack) -> None:
    power_off(stack, *(machine.name for machine in stack.root.glob("machines/*")))


def is_stopped(stack: Stack) -> None:
    stack.run("stop", "--yes")


def is_removed_with_its_data_kept(stack: Stack) -> None:
    stack.run("destroy", "--yes")


def the_leaders_disk_is_lost_and_one_standby_lags(stack: Stack) -> None:
    leader = stack.leader()
    power_off(stack, min(members(stack).postgres.keys() - {leader}))
    execute(stack.dsn(), "CREATE TABLE last AS SELECT generate_series(1, 1000)")
    power_off(stack, leader)
    shutil.rmtree(stack.machine(leader) / "var/lib/postgresql/data")


def patroni_is_paused_and_the_leader_frozen(stack: Stack) -> None:
    leader, servers = stack.leader(), members(stack)
    patch(*servers.groups.patroni.values(), {"pause": True})
    psutil.Process(int(read_postmaster(servers.setting(leader, "data_directory")).pid)).suspend()


FAULTS = (all_crash, is_stopped, is_removed_with_its_data_kept)
OF_A_CLUSTER = (
    the_leaders_disk_is_lost_and_one_standby_lags,
    patroni_is_paused_and_the_leader_frozen,
)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_destroy_archives_every_commit_although_no_leader_answers(layout: str) -> None:
    given: dict[str, Any] = {"cluster": {**SMALL, "postgres": {"members": 3}}}
    if layout == "standalone":
        given = {**LAYOUTS[layout], "modules": {"db": SERVER}}
    with stack_in_memory("t-closed") as stack:
        stack.write(**given, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        backed_up(stack)
        with writing(stack.dsn("--with-password")) as ledger:
            for fault in (*OF_A_CLUSTER * (layout == "cluster"), *FAULTS):
                ledger.goes_on(rows=20)
                fault(stack)
                assert "may lack" not in stack.run("destroy", "--yes", "--delete-data").stderr
                stack.run("restore", "--latest", "--yes")
                assert not ledger.lost(), fault.__name__


@pytest.mark.parametrize("way", ["--as", "--from"])
def test_an_interrupted_restore_takes_a_corrected_target(way: str) -> None:
    with stack_in_memory("t-closed") as stack:
        stack.write(SMALL, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        backed_up(stack)
        moments, rows = [], "SELECT count(*) FROM rows"
        for statement in ("CREATE TABLE rows ()", *["INSERT INTO rows DEFAULT VALUES"] * 2):
            execute(stack.dsn(), statement)
            moments.append(now())
        name = f"{stack.name}-copy"
        where, file = (str(stack.file), way, name), stack.file.with_name(f"{name}.yaml")
        if way == "--from":
            where, file = (str(stack.file), way, str(stack.root / "backups")), stack.file
            stack.run("destroy", "--yes", "--delete-data")
        try:
            kill_at(stack, "machine.", *where, "--latest", "--yes")
            kill_at(stack, "stop PostgreSQL", *where, "--to", moments[0], "--yes")
            kill_at(stack, "have the others", *where, "--to", moments[1], "--yes")
            too_late = stack.run("restore", *where, "--latest", "--yes", code=1).stderr
            assert "has already brought" in too_late
            stack.run("restore", str(file))
            assert execute(stack.run("dsn", str(file)).stdout.strip(), rows) == [1]
            status = stack.json("status", str(file), code=None)
            assert not any(member["discarded_wal"] for member in status["members"])
        finally:
            stack.run("destroy", str(file), "--yes", "--delete-data", "--delete-backups")


def test_a_restore_ends_although_standbys_cannot_start_or_machines_are_lost() -> None:
    with stack_in_memory("t-closed") as stack:

        def up(**parameters: int) -> None:
            cluster = {**SMALL, "etcd": {"members": 3}}
            cluster["postgres"] = {"members": 3, "parameters": parameters}
            stack.write(cluster, platform=beside_file(stack), backup={"verify": False})
            stack.up()

        up(max_prepared_transactions=10)
        backed_up(stack)
        prepare = "BEGIN; CREATE TABLE kept AS SELECT 1; PREPARE TRANSACTION 'x'"
        execute(stack.dsn(), prepare, "COMMIT PREPARED 'x'")
        moment = now()
        execute(stack.dsn(), "DROP TABLE kept")
        up()
        kill_at(stack, "put the restored data", "--to", moment, "--yes")
        all_crash(stack)
        assert "was interrupted" in stack.run("start", code=1).stderr
        stack.run("restore")
        execute(stack.dsn(), "INSERT INTO kept VALUES (2)")

        standbys = members(stack).postgres.keys() - {stack.leader()}
        kill_at(stack, "have the others", "--latest", "--yes")
        with session_of(stack) as session:
            for name in ("etcd-2", "etcd-3", *standbys):
                recorded = session.state.recorded()[f"machine.{name}"]
                for step in session.platform.delete(recorded, data=Data.DELETE):
                    step.run()
        if stack.json("etcd", "recover", "--yes")["leaderless"]:
            stack.run("failover", "--yes", "--accept-loss")
        stack.up()
        stack.run("restore")
        assert execute(stack.dsn(), "TABLE kept") == [1, 2]
        stack.becomes_whole()


def test_a_resumed_restore_chooses_the_leader_only_until_its_data_has_led() -> None:
    with stack_in_memory("t-closed") as stack:
        cluster = {**SMALL, "postgres": {"members": 3}}
        stack.write(cluster, platform=beside_file(stack), backup={"verify": False})
        stack.up()
        backed_up(stack)
        moment, first, dsn = now(), stack.leader(), stack.dsn("--admin", "--with-password")
        execute(dsn, "CREATE ROLE witness")
        servers = members(stack)
        standbys = sorted(servers.postgres.keys() - {first})
        kill_at(stack, "prepare the members", "--to", moment, "--yes")
        with session_of(stack) as session:  # as if their hosts had booted
            (scope,) = session.groups.patroni.values()
            for name in standbys:
                session.platform.start(name)
            give_leader_key(servers.etcd, scope, standbys[0], 0, accept_loss=True)
        eventually(lambda: any(servers.api(name).leads() for name in standbys), 120)
        kill_at(stack, "wait until all")
        eventually(lambda: servers.up("primary") == {first}, 60)
        assert execute(dsn, HAS_DATA) == [False]

        with writing(stack.dsn()) as ledger:
            with session_of(stack) as session:  # earlier releases do not write it
                session.journal.restored_leads.clear()
            leave_behind(stack, ledger, first, standbys[0])
            stack.run("restore")
            ledger.goes_on()


def kill_at(stack: Stack, step: str, *words: str) -> None:
    process = stack.start("restore", *words)
    assert process.stderr is not None
    lines = []
    for line in process.stderr:
        lines.append(line)
        if line.startswith(step):
            break
    process.kill()
    process.communicate()
    assert lines[-1].startswith(step), "".join(lines)
