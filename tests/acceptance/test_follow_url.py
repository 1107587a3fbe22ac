"""A cluster follows a Debian-style server with a lived-in database, and takes its place."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

import pytest

from pgstead.clusters.groups import patch_config
from support import lived_in
from support.members import eventually, members
from support.outside import outside_server
from support.sites import two_stacks
from support.stack import SMALL, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical'"
HAS_PASSWORD = "SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL ORDER BY 1"


def cluster(follow: dict[str, str] | None, **parameters: object) -> dict[str, Any]:
    postgres = {"members": 2, "parameters": {"wal_level": "logical", **parameters}}
    return {**SMALL, "postgres": {**postgres, **({"follow": follow} if follow else {})}}


def test_a_lived_in_server_moves_in(folder: Path) -> None:
    settings = {"max_connections": 230, "timezone": "Europe/Berlin"}
    with (
        TemporaryDirectory(prefix="pgstead-") as other,
        outside_server(Path(other), **settings) as source,
        stack_in(folder, "t-url", environment={"OLD": source.url}) as shop,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("OLD", source.url)
        lived_in.before_backup(source.url)
        source.sql("ALTER SYSTEM SET work_mem = '33MB'", "SELECT pg_reload_conf()")
        source.sql("SET password_encryption = md5", "CREATE ROLE legacy LOGIN PASSWORD 'legacy'")
        follow = {"url": "${env:OLD}", "ca": f"${{file:{source.authority}}}"}
        logins = source.sql(HAS_PASSWORD)

        shop.write(cluster(follow))
        refused = shop.run("up", str(shop.file), "--yes", code=None)
        assert refused.returncode
        assert "max_connections: 230" in refused.stderr, refused.stderr
        shop.write(cluster(follow, max_connections=230))
        planned = shop.run("plan", str(shop.file), code=None)
        said = " ".join((planned.stdout + planned.stderr).split())
        for words in ("Europe/Berlin", "33MB", "md5 password of legacy", "unread", "unlogged"):
            assert words in said, said
        assert source.password not in said + refused.stderr
        assert (source.sql(SLOTS), source.sql(HAS_PASSWORD)) == ([], logins)

        shop.up()
        assert not shop.plan()
        servers = members(shop)
        lived_in.after_backup(source.url)
        before = lived_in.contents(source.url)
        dropped = f"SELECT count(*) = 0 FROM pg_database WHERE datname = '{lived_in.DROPPED}'"
        for name in servers.postgres:
            eventually(lambda name=name: bool(servers.one(name, dropped)), 60)  # type: ignore[misc]
            assert servers.setting(name, "work_mem") != "33MB"

        source.stop()
        shop.run("promote", str(shop.file), "--yes")
        eventually(lambda: bool(servers.up("primary")), 60)
        after = lived_in.contents(shop.dsn("--admin", "--database", "postgres"))
        assert lived_in.differences(before, after, unlogged=False, slots=False) == []
        shop.write(cluster(None, max_connections=230))
        shop.up()
        shop.becomes_whole(120)


def test_without_an_authority_as_postgres_and_destroyed_again(folder: Path) -> None:
    """The URL's first host is down, and the source has the files of a Patroni."""
    with (
        TemporaryDirectory(prefix="pgstead-") as other,
        outside_server(Path(other), ssl="off") as source,
        stack_in(folder, "t-url") as shop,
    ):
        source.sql(f"ALTER ROLE postgres PASSWORD '{source.password}'")
        hosts = f"127.0.0.2:{source.port},127.0.0.1:{source.port}"
        url = f"postgresql://postgres:{source.password}@{hosts}/postgres"
        shop.write(cluster({"url": "${env:OLD}"}))

        def refusal(url: str) -> str:
            shop.environment["OLD"] = url
            done = shop.run("plan", str(shop.file), code=None)
            assert source.password not in done.stderr
            return " ".join(done.stderr.split())

        assert "?sslmode=prefer" in refusal(url)
        slot = f"pgstead_{shop.name.replace('-', '_')}"
        patroni = source.folder / "data/patroni.dynamic.json"
        patroni.write_text('{"ttl": 30}')
        assert f"slots.{slot}.type=physical" in refusal(f"{url}?sslmode=prefer")
        patroni.write_text(f'{{"slots": {{"{slot}": {{"type": "physical"}}}}}}')
        shop.up()
        assert source.sql(f"{SLOTS} AND active") == [(slot,)]
        shop.destroy()
        shop.file.unlink()
        assert source.sql(SLOTS) == []


def test_it_follows_another_patroni_over_a_switchover(folder: Path) -> None:
    with two_stacks(folder, "t-url") as (old, new):
        old.write(SMALL)
        old.up()
        theirs = members(old)
        (scope,) = theirs.groups.patroni.values()
        words = {role.name: role.password for role in scope.access.roles}
        hosts = ",".join(one.address for one in scope.members.values())
        new.environment["OLD"] = f"postgresql://postgres:{quote(words['postgres'], '')}@{hosts}"
        (new.folder / "old.crt").write_text(scope.first.operator.ca)
        following = cluster({"url": "${env:OLD}", "ca": "${file:old.crt}"})
        slot = f"pgstead_{new.name.replace('-', '_')}"

        new.write(following)
        said = " ".join(new.run("plan", str(new.file), code=None).stderr.split())
        assert "replicator has another password" in said
        assert f"slots.{slot}.type=physical" in said
        patch_config(scope, {"slots": {slot: {"type": "physical"}}})
        has_slot = f"SELECT count(*) FROM pg_replication_slots WHERE slot_name = '{slot}'"
        eventually(lambda: all(theirs.one(name, has_slot) for name in scope.members), 60)
        new.write(following, passwords={"replication": {"value": words["replicator"]}})
        eventually(lambda: "drops slots" not in new.run("plan", str(new.file), code=None).stderr)
        new.up()

        old.run("switchover", str(old.file), "--yes")
        theirs.execute(old.leader(), "CREATE TABLE later ()")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("OLD", new.environment["OLD"])
            ours = members(new)
        arrived = "SELECT to_regclass('later') IS NOT NULL"
        eventually(lambda: all(ours.one(name, arrived) for name in ours.postgres), 90)
        new.becomes_whole(60)
