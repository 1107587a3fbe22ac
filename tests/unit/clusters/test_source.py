"""The URL of a source, and what `plan` says about one."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.patroni import first_copy
from pgstead.agent.patroni.first_copy import drop_configuration, rewind_to_any_site
from pgstead.clients import scram
from pgstead.clients.postgres import AccessLine, RoleSeen
from pgstead.clusters.patroni.settings import PRIMARY_FIRST
from pgstead.clusters.source.checks import Follower, Obstacle, findings
from pgstead.clusters.source.server import Setting, Source
from pgstead.membership import Role
from pgstead.spec.source_url import parse_url

SETTINGS = {
    **{name: Setting(str(value)) for name, value in PRIMARY_FIRST.items()},
    "max_replication_slots": Setting("10"),
    "archive_mode": Setting("off"),
    "shared_preload_libraries": Setting(""),
    "data_checksums": Setting("on"),
    "synchronous_standby_names": Setting(""),
}
POSTGRES = RoleSeen("postgres", True, True, True, scram.make("the same", b"salt"))
LINE = AccessLine(1, "host", ("replication",), ("all",), "10.0.0.0", "255.0.0.0", "md5")
FOLLOWER = Follower(
    15, {}, [Role("postgres", "the same", superuser=True)], "s", ["10.0.0.1"], ["de_DE.UTF-8"]
)


def said(settings: dict[str, Setting] | None = None, **other: Any) -> list[str]:
    """Without the slot that `up` creates."""
    source = Source(15, SETTINGS | (settings or {}), {"postgres": POSTGRES}, [LINE])
    found = findings(replace(source, **other), replace(FOLLOWER, libc="2.36", processor="amd64"))
    return [
        f"{'refused' if isinstance(one, Obstacle) else 'warned'}: {one}"
        for one in found
        if not one.startswith("`up` creates the slot")
    ]


def postgres(**other: Any) -> dict[str, Any]:
    return {"roles": {"postgres": replace(POSTGRES, **other)}}


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"major": 14}, "refused: the source runs PostgreSQL 14"),
        ({"settings": {"max_connections": Setting("1000")}}, "refused: a standby needs"),
        ({"settings": {"timezone": Setting("Asia/Tokyo", chosen=True)}}, "warned: the source's"),
        ({"settings": {"shared_preload_libraries": Setting("auto_explain")}}, "warned: the source"),
        ({"extensions": frozenset({"postgis"})}, "refused: the source uses extensions"),
        (postgres(verifier=scram.make("another", b"salt")), "refused: postgres has another"),
        (postgres(verifier=None, md5=True), "refused: postgres has an md5"),
        (postgres(verifier=None), "warned: `up` gives postgres a password"),
        (postgres(login=False), "refused: the members log in as postgres"),
        ({"access": []}, "refused: the source's pg_hba.conf"),
        ({"access": [replace(LINE, address="11.0.0.0")]}, "warned: the source's pg_hba.conf"),
        ({"senders": 9}, "refused: the copy needs two"),
        ({"slots": {"s": True}}, "refused: another server uses"),
        ({"patroni": {}}, "refused: the source's Patroni drops slots"),
        ({"locales": {"de_DE.utf8": "shop"}, "libc": "2.17"}, "refused: the source's glibc 2.17"),
        ({"locales": {"de_DE.utf8": "shop"}, "libc": "2.31"}, "warned: the source has glibc 2.31"),
        ({"locales": {"sv_SE.utf8": "shop"}, "libc": "2.36"}, "refused: database shop needs"),
        ({"without_tls": ["shop"]}, "warned: the cluster refuses clients without TLS"),
        ({"processor": "aarch64"}, "refused: the source runs on aarch64"),
        ({"processor": "x86_64", "unlisted": 1}, "warned: the source has standbys"),
        ({"unlisted": 1}, "warned: the source has standbys"),
        ({"settings": {"synchronous_standby_names": Setting("ANY 1 (*)")}}, "warned: with *"),
        ({"tablespaces": ["fast"]}, "refused: the source has tablespaces"),
    ],
)
def test_each_difference_is_named_once(given: dict[str, Any], words: str) -> None:
    (found,) = said(**given)
    assert found.startswith(words)


def test_what_keeps_a_rewind_from_working_is_named() -> None:
    settings = SETTINGS | {"data_checksums": Setting("off"), "wal_log_hints": Setting("off")}
    source = Source(15, settings, {"rewind": replace(POSTGRES, name="rewind")}, [LINE])
    follower = replace(FOLLOWER, roles=[Role("rewind", "another")], rewinds=True)
    found = [one for one in findings(source, follower) if "a new copy" in one]
    assert [one.split()[0] for one in found] == ["rewind", "turn", "let"]


def test_a_rewind_keeps_the_own_configuration(tmp_path: Path) -> None:
    (tmp_path / "postgresql.conf").write_text("ours")
    script = 'cd "$1"; rm postgresql.conf; echo theirs | tee postgresql.auto.conf > x.conf.backup'
    assert rewind_to_any_site(["sh", "-c", f"{script}; exit 3", "-D", str(tmp_path)]) == 3
    assert {one.read_text() for one in tmp_path.iterdir()} == {"ours", ""}


def test_a_command_is_never_shown() -> None:
    assert said({"archive_command": Setting("push --key secret", chosen=True)}) == []


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("hunter2", "expected a URL"),
        ("postgresql://me:hunter2@/postgres", "expected a user and hosts"),
        ("postgresql://me:a@hunter2@db/postgres", "write @ as %40"),
        ("postgresql://me:a@hunter2/x@db/postgres", "write @ as %40"),
        ("postgresql://me:hunter2/x@db/postgres", "/ as %2F"),
        ("postgresql://me:hunter2@a:5432,b:5433/postgres", "the same port"),
        ("postgresql://me:hunter2@db?sslmode=verify-full", "without `ca`"),
        ("postgresql://me:hunter2@db?sslrootcert=ca.crt", "add ca:"),
    ],
)
def test_a_bad_url_is_explained_without_its_password(url: str, words: str) -> None:
    with pytest.raises(ValueError, match=words) as caught:
        parse_url(url)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(("port", "has_slot"), [(5432, True), (5442, False)])
def test_a_standby_leader_on_the_host_of_the_source_is_copied_without_its_slot(
    port: int, monkeypatch: pytest.MonkeyPatch, *, has_slot: bool
) -> None:
    ran: list[list[str]] = []
    words = ["--programs=/bin", "--source=db1", "--port=5432", "--slot=s", "--datadir=/data"]
    monkeypatch.setattr("sys.argv", ["copy", *words, f"--connstring=host=db1 port={port} user=r"])
    monkeypatch.setattr(first_copy, "run_attached", ran.append)
    first_copy.copy()
    assert ("--slot=s" in ran[0]) == has_slot


def test_the_first_copy_drops_the_configuration_and_follows_no_link(tmp_path: Path) -> None:
    data, theirs = tmp_path / "data", tmp_path / "postgresql.conf"
    data.mkdir()
    theirs.write_text("port = 1")
    (data / "postgresql.conf").symlink_to(theirs)
    for name in ("postgresql.auto.conf", "postgresql.base.conf", "backup_label"):
        (data / name).write_text("theirs")
    drop_configuration(data)
    assert [one.name for one in data.iterdir() if one.read_text()] == ["backup_label"]
    assert theirs.read_text() == "port = 1"
