"""A cluster follows a server that pgstead does not manage, and takes its place under load."""

import logging
import shutil
import subprocess
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import psycopg
import pytest

from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import patch_config
from pgstead.clusters.patroni import sites
from pgstead.clusters.promotion import wait_leading
from pgstead.errors import Refused
from pgstead.operations.sites.pair import open_pair
from pgstead.operations.sites.promote import Promotion, Wanted
from support import lived_in
from support.backups import backed_up
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY
from support.members import eventually, kill, members, session_of
from support.outside import debian_style
from support.site_ledger import writing_to
from support.sites import two_stacks
from support.stack import FEW_CHECKS, LONG_STALL, SMALL, Stack, stack_in

LOG = logging.getLogger(__name__)

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

URL = {"url": "${env:OLD}"}
FAILOVER = ("--fault", "leader-dead", "--yes", "--assert", "lost == 0")
SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical'"
HAS_PASSWORD = "SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL ORDER BY 1"

DEBIAN = """set -e
export DEBIAN_FRONTEND=noninteractive http_proxy={proxy}
apt-get -qq update
apt-get -qq install postgresql locales
localedef -i en_US -f UTF-8 en_US.UTF-8
pg_dropcluster --stop 15 main
pg_createcluster --locale en_US.UTF-8 15 main
echo "listen_addresses = '*'" > /etc/postgresql/15/main/conf.d/listen.conf
echo "host all,replication all all scram-sha-256" >> /etc/postgresql/15/main/pg_hba.conf
systemctl restart postgresql@15-main
runuser -u postgres -- psql -c "ALTER ROLE postgres PASSWORD '{password}'"
"""


def cluster(follow: dict[str, str] | None, size: int = 2, **parameters: object) -> dict[str, Any]:
    postgres = {"members": size, "parameters": {"wal_level": "logical", **parameters}}
    return {**SMALL, "postgres": {**postgres, **({"follow": follow} if follow else {})}}


def said(stack: Stack, command: str, *words: str, code: int | None = None) -> str:
    done = stack.run(command, str(stack.file), *words, code=code)
    LOG.info("%s%s", done.stdout, done.stderr)
    return " ".join((done.stdout + done.stderr).split())


def holders(secret: str, *folders: Path) -> list[Path]:
    """The files in which the secret stands as it is."""
    files = (one for folder in folders for one in folder.rglob("*") if one.is_file())
    return [one for one in files if "pg_wal" not in one.parts and secret.encode() in _read(one)]


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def was_ended(reader: psycopg.Connection[Any]) -> None:
    """By pgstead: PostgreSQL itself says "conflict with recovery", and half a minute later."""
    with pytest.raises(psycopg.errors.AdminShutdown):
        reader.execute("SELECT")


def is_an_ordinary_stack(shop: Stack) -> None:
    shop.becomes_whole(180)
    assert not shop.plan()
    with psycopg.connect(shop.dsn()) as application:
        application.execute("CREATE TABLE afterwards ()")
    backed_up(shop)
    shop.run("backup", str(shop.file), "--verify")


def another_processor_is_refused(shop: Stack) -> None:
    """As `up` finds after the copy, where the members are new virtual machines."""

    def processor_of(server: PostgresClient) -> str:
        return "x86_64" if server.last_value("SELECT pg_is_in_recovery()") else "aarch64"

    with (
        session_of(shop) as session,
        open_pair(session, "promote") as pair,
        patch.object(sites, "processor_of", processor_of),
        pytest.raises(Refused, match="runs on aarch64, and the members would run on x86_64"),
    ):
        sites.check_processor(pair.here.scope)


def test_a_lived_in_server_moves_in(own_folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        debian_style(max_connections=230, timezone="Europe/Berlin") as source,
        stack_in(own_folder, "t-url") as shop,
    ):
        monkeypatch.setenv("OLD", source.url)
        lived_in.before_backup(source.url)
        source.sql("ALTER SYSTEM SET work_mem = '33MB'", "SELECT pg_reload_conf()")
        source.sql("SET password_encryption = md5", "CREATE ROLE legacy LOGIN PASSWORD 'legacy'")
        follow = {**URL, "ca": f"${{file:{source.authority}}}"}
        logins = source.sql(HAS_PASSWORD)

        shop.write(cluster(follow))
        refused = said(shop, "up", "--yes")
        assert "max_connections: 230" in refused
        shop.write(cluster(follow, max_connections=230), backup={"verify": False})
        planned = said(shop, "plan", "--output", "saved.plan", code=0)
        for words in ("Europe/Berlin", "33MB", "md5 password of legacy", "unread", "unlogged"):
            assert words in planned
        assert source.password not in planned + refused
        assert (source.sql(SLOTS), source.sql(HAS_PASSWORD)) == ([], logins)

        shop.run("up", "saved.plan", "--yes")
        assert not shop.plan()
        another_processor_is_refused(shop)
        servers = members(shop)
        assert all(servers.setting(name, "work_mem") != "33MB" for name in servers.postgres)
        lived_in.after_backup(source.url)
        before, admin = lived_in.contents(source.url), shop.dsn("--admin", "--database", "postgres")
        with writing_to(source.url, admin) as ledger:
            kill(shop, next(k for k, role in shop.roles().items() if role == "standby leader"))
            shop.becomes_whole(120)
            done = shop.json("promote", str(shop.file), "--yes")
            LOG.info(done)
            ledger.goes_on()
            source.start()
            assert source.sql("SELECT pg_is_in_recovery()") == [(True,)]
            ledger.goes_on()
        assert not ledger.lost(admin)
        with psycopg.connect(admin) as session:
            session.execute("DROP TABLE ledger")
        after = lived_in.contents(admin)
        assert lived_in.differences(before, after, unlogged=False, slots=False) == []
        assert holders(source.password, shop.folder, shop.root, source.folder) == []

        shop.write(cluster(None, 3, max_connections=230), backup={"verify": False})
        LOG.info(shop.run("up", str(shop.file), "--yes").stdout)
        is_an_ordinary_stack(shop)
        changed = lived_in.differences(after, lived_in.contents(admin), unlogged=False, slots=False)
        assert [one for one in changed if "was absent" not in one] == []
        said(shop, "drill", *FAILOVER, code=0)


def test_without_tls_as_postgres_and_stopped_by_hand(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The URL's first host is down."""
    with debian_style(ssl="off") as source, stack_in(own_folder, "t-url") as shop:
        source.sql(f"ALTER ROLE postgres PASSWORD '{source.password}'")
        hosts = f"127.0.0.2:{source.port},127.0.0.1:{source.port}"
        url = f"postgresql://postgres:{source.password}@{hosts}/postgres?sslmode=prefer"
        shop.write(cluster(URL))
        monkeypatch.setenv("OLD", url.partition("?")[0])
        assert "?sslmode=prefer" in said(shop, "plan")
        monkeypatch.setenv("OLD", url)
        shop.up()
        assert source.sql(f"{SLOTS} AND active") == [(f"pgstead_{shop.name.replace('-', '_')}",)]
        shop.destroy()
        assert (source.sql(SLOTS), source.sql(HAS_PASSWORD)) == ([], [("admin",), ("postgres",)])

        shop.up()
        for file in holders(source.password, shop.folder, shop.root):
            assert not file.stat().st_mode & 0o007, file
            assert "log" not in file.name
        with debian_style() as stranger:
            monkeypatch.setenv("OLD", stranger.url)
            assert "is not a server that" in said(shop, "promote", "--yes")
            assert stranger.sql("SELECT true")
        monkeypatch.setenv("OLD", url.replace(source.password, "forgotten"))
        with writing_to(url, shop.dsn("--admin", "--database", "postgres")) as ledger:
            with shop.start("promote", str(shop.file), "--yes") as command:
                assert command.stderr is not None
                assert any("until you have stopped" in line for line in command.stderr)
                ledger.goes_on()
                source.stop()
                LOG.info(command.communicate(timeout=120))
            assert command.returncode == 0
            ledger.goes_on()
        assert not ledger.lost(ledger.uris[1])
        shop.up()
        shop.becomes_whole(120)


def test_it_follows_a_failover_that_loses_writes(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An earlier copy of the source's data stands for its standby that was behind."""
    with debian_style(wal_log_hints="on") as source, stack_in(own_folder, "t-url") as shop:
        monkeypatch.setenv("OLD", source.url.replace("@", f"@127.0.0.2:{source.port},"))
        source.sql("ALTER SYSTEM SET work_mem = '33MB'", "CREATE TABLE t AS SELECT 'kept' AS what")
        shop.write(cluster(URL))
        shop.up()
        servers, data, behind = members(shop), source.folder / "data", source.folder / "behind"

        def have(rows: str) -> bool:
            query = "SELECT string_agg(what, ' ' ORDER BY what) FROM t"
            with suppress(psycopg.OperationalError):
                return all(servers.one(name, query) == rows for name in servers.postgres)
            return False

        source.stop()
        subprocess.run(["cp", "-a", data, behind], check=True)
        source.start()
        source.sql("INSERT INTO t VALUES ('lost')")
        eventually(lambda: have("kept lost"), 60)
        source.control("stop", "-m", "immediate")
        shutil.rmtree(data)
        (behind.rename(data) / "standby.signal").touch()
        source.start()
        source.control("promote")
        source.sql("INSERT INTO t VALUES ('new')", "CHECKPOINT")
        eventually(lambda: have("kept new"), 120, seen=shop.status)
        shop.becomes_whole(60)
        assert all(servers.setting(name, "work_mem") != "33MB" for name in servers.postgres)
        saved = "SELECT pg_read_file('patroni.dynamic.json')::jsonb ? 'standby_cluster'"
        assert all(servers.one(name, saved) for name in servers.postgres)
        assert not shop.plan()
        shop.destroy()
        shop.file.unlink()
        assert source.sql(HAS_PASSWORD) == [("admin",)]
        assert source.sql("SELECT to_regrole('rewind'), to_regrole('replicator')") == [(None, None)]


def test_a_copy_is_tried_while_the_source_runs_on(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(follow: dict[str, str] | None) -> None:
        given = cluster(follow)
        shop.write(given | {"postgres": given["postgres"] | {"extensions": ["pg_cron"]}})

    with (
        debian_style(shared_preload_libraries="pg_cron") as source,
        debian_style(wal_level="logical") as publisher,
        stack_in(own_folder, "t-url") as shop,
    ):
        monkeypatch.setenv("OLD", source.url)
        publisher.sql("CREATE TABLE fed (id int)", "CREATE PUBLICATION feed FOR TABLE fed")
        source.sql(
            "CREATE TABLE fed (id int)",
            f"CREATE SUBSCRIPTION feed CONNECTION '{publisher.url}' PUBLICATION feed",
            "CREATE EXTENSION pg_cron",
            "SELECT cron.schedule('* * * * *', 'SELECT')",
        )
        write(URL)
        shop.up()
        assert "follows the source at 127.0.0.1" in said(shop, "status", code=0)
        write(None)
        assert "pg_drop_replication_slot" in said(shop, "up", "--yes", code=0)
        assert "--accept-loss" in said(shop, "promote", "--yes", code=1)
        source.stop()  # the copy could take its slot at the publisher now
        publisher.sql("INSERT INTO fed VALUES (1)")
        with session_of(shop) as session, open_pair(session, "promote") as pair:
            work = Promotion(pair, Wanted(accept_loss=True))
            assert "subscription feed in postgres, 1 of the jobs" in str(work.plan().warnings)
            for step in islice(work.steps(), 2):  # then it is killed
                step.run()
            wait_leading(pair.here)
        assert "enable these" in said(shop, "promote", "--yes", "--accept-loss", code=0)
        assert "has no second site" in said(shop, "promote", "--yes", "--accept-loss")
        shop.up()
        assert not shop.plan()
        state = """SELECT (SELECT count(*) FROM fed), (SELECT bool_or(active) FROM cron.job),
          (SELECT bool_or(subenabled) FROM pg_subscription),
          current_setting('max_logical_replication_workers') <> '0',
          current_setting('shared_preload_libraries') ~ 'pg_cron'"""
        with psycopg.connect(shop.dsn("--admin", "--database", "postgres")) as copy:
            assert copy.execute(state).fetchall() == [(0, False, False, True, True)]
        source.start()
        eventually(lambda: source.sql("TABLE fed") == [(1,)], 60)
        with psycopg.connect(shop.dsn()) as application:
            application.execute("CREATE TABLE tried ()")
        source.sql("CREATE TABLE goes_on ()")
        verifies = "SELECT current_setting('primary_conninfo') ~ 'verify-full'"
        standby = next(name for name, role in shop.roles().items() if role != "leader")
        eventually(lambda: bool(members(shop).one(standby, verifies)), 30)


def test_an_interrupted_promotion_continues(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source is stopped by then, and something starts it again."""
    password = """p@ss:w/ö'r"d\\ $x#%"""
    with debian_style() as source, stack_in(own_folder, "t-url") as shop:
        source.sql(f"ALTER ROLE postgres PASSWORD $word${password}$word$")
        url = f"postgres://postgres:{quote(password, '')}@127.0.0.1:{source.port}?connect_timeout=3"
        monkeypatch.setenv("OLD", url)
        shop.write(cluster(URL))
        shop.up()
        with writing_to(url, shop.dsn("--admin", "--database", "postgres")) as ledger:
            with session_of(shop) as session, open_pair(session, "promote") as pair:
                work = Promotion(pair)
                assert work.plan().stops == ("127.0.0.1",)
                for step in islice(work.steps(), 2):
                    step.run()
            eventually(lambda: not (source.folder / "data/postmaster.pid").exists())
            source.start()
            said(shop, "promote", "--yes", code=0)
            ledger.goes_on()
        assert not ledger.lost(ledger.uris[1])


def test_another_patroni_moves_in(own_folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with two_stacks(own_folder, "t-url") as (old, new):
        old.write(SMALL)
        old.up()
        theirs = members(old)
        (scope,) = theirs.groups.patroni.values()
        words = {role.name: role.password for role in scope.access.roles}
        hosts = ",".join(one.address for one in scope.members.values())
        url = f"postgresql://postgres:{quote(words['postgres'], '')}@{hosts}/postgres"
        monkeypatch.setenv("OLD", url)
        (new.folder / "old.crt").write_text(scope.first.operator.ca)
        following = cluster({**URL, "ca": "${file:old.crt}"})
        slot = f"pgstead_{new.name.replace('-', '_')}"

        new.write(following)
        refused = said(new, "plan")
        assert "replicator has another password" in refused
        assert f"slots.{slot}.type=physical" in refused
        patch_config(scope, {"slots": {slot: {"type": "physical"}}})
        has_slot = f"SELECT count(*) FROM pg_replication_slots WHERE slot_name = '{slot}'"
        eventually(lambda: all(theirs.one(name, has_slot) for name in scope.members), 60)
        new.write(following, passwords={"replication": {"value": words["replicator"]}})
        eventually(lambda: "drops slots" not in said(new, "plan"))
        new.up()

        ours, admin = members(new), new.dsn("--admin", "--database", "postgres")
        with writing_to(f"{url}?target_session_attrs=read-write", admin) as ledger:
            old.run("switchover", str(old.file), "--yes")
            theirs.execute(leader := old.leader(), "CREATE TABLE later ()")
            arrived = "SELECT to_regclass('later') IS NOT NULL"
            eventually(lambda: all(ours.one(name, arrived) for name in ours.postgres), 90)
            new.becomes_whole(60)
            assert "patronictl pause" in said(new, "promote", "--yes")
            patch_config(scope, {"pause": True})
            saved = "SELECT pg_read_file('patroni.dynamic.json')::jsonb ? 'pause'"
            eventually(lambda: all(theirs.one(name, saved) for name in scope.members), 60)
            with ExitStack() as readers:
                for name in ours.postgres:
                    reader = readers.enter_context(ours.connection(name))
                    reader.execute("BEGIN; TABLE later")
                    readers.callback(was_ended, reader)
                theirs.execute(leader, "DROP TABLE later")
                done = new.json("promote", str(new.file), "--yes")
            LOG.info(done)
            assert any("never resume" in one for one in done["warnings"])
            ledger.goes_on()
            new.write(cluster(None))
            new.up()
            new.becomes_whole(120)
            ledger.goes_on()
        assert not ledger.lost(admin)
        for name in scope.members:
            with pytest.raises(psycopg.OperationalError):
                theirs.one(name, "SELECT true")


def test_debians_server_moves_to_three_hosts(
    own_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        hosts(dict.fromkeys(("old", "db1", "db2", "db3"), "bookworm")) as lab,
        lab.inside(),
        stack_in(own_folder, "t-url", deadline=1200) as shop,
    ):
        old, password = lab.hosts["old"], f"secret-of-{shop.name}"
        old.run("sh", given=DEBIAN.format(proxy=PROXY, password=password))
        url = f"postgresql://postgres:{password}@{old.address}/postgres"
        monkeypatch.setenv("OLD", url)
        lived_in.before_backup(url, slot=False)
        places = {name: one.address for name, one in lab.hosts.items() if one != old}

        def write(**postgres: object) -> None:
            platform = {"kind": "hosts", "hosts": places, "http_proxy": PROXY}
            given = {"postgres": postgres, "timings": FEW_CHECKS | LONG_STALL}
            shop.write(given, platform=platform)

        write(follow=URL)
        LOG.info(shop.run("up", str(shop.file), "--yes").stderr)
        before, admin = lived_in.contents(url), shop.dsn("--admin", "--database", "postgres")
        with writing_to(url, admin) as ledger:
            LOG.info(shop.json("promote", str(shop.file), "--yes"))
            ledger.goes_on()
            old.power_off()
            old.power_on()
            old.wait_until_up()
            recovers = ("runuser", "-u", "postgres", "--", "psql", "-Atc", "SHOW in_hot_standby")
            eventually(lambda: old.run(*recovers, code=None).stdout == "on\n", 60)
        assert not ledger.lost(admin)
        with psycopg.connect(admin) as session:
            session.execute("DROP TABLE ledger")
        after = lived_in.contents(admin)
        assert lived_in.differences(before, after, unlogged=False, slots=False) == []
        for name in places:
            readable = ("find", "/etc", "/var/lib", "/var/log", "-type", "f", "-perm", "-o=r")
            search = (*readable, "-exec", "grep", "-lF", password, "{}", "+")
            assert not lab.hosts[name].run(*search, code=None).stdout
            assert password not in lab.hosts[name].run("journalctl").stdout

        write()
        shop.up()
        shop.becomes_whole(180)
        assert not shop.plan()
        said(shop, "drill", *FAILOVER, code=0)
