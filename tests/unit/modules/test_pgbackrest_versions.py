"""Where pgBackRest comes from, which release a server needs, and how it logs in to S3."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.storage import open_storage, repository_options, signed_headers
from pgstead.errors import SpecError
from pgstead.machine import Software, binary
from pgstead.modules.backups import versions
from pgstead.modules.backups.bucket import curl_files
from pgstead.modules.backups.pgbackrest import (
    CONFIGURATION,
    FROM_POSTGRESQL,
    Server,
    backup_software,
)
from pgstead.modules.base import Backups, Context, Facts
from pgstead.spec import backup
from pgstead.spec.backup import Backup
from support.materials import FakeMaterials

S3 = {"bucket": "shop", "endpoint": "s3.example.org", "key": "a", "secret": "b"}


def software(platform: str, s3: dict[str, Any] = S3, **given: Any) -> Software:
    backups = Backups(Backup.model_validate({"repository": {"s3": s3}}), "/pgstead/shop")
    context = Context(Facts(platform), FakeMaterials(), backups=backups)
    server = Server("main", "/data", "/run", "postgres", "secret", "/tls")
    return backup_software(context, server, **{"install": True, **given})


def setup(platform: str, **given: Any) -> list[str]:
    return [one.name for one in software(platform, **given).setup]


def test_it_comes_from_where_postgresql_comes_from() -> None:
    newer: dict[str, Any] = {"source": "postgresql", "major": "17"}
    assert setup("hosts", **newer) == [FROM_POSTGRESQL, "postgresql-repository"]
    assert setup("libvirt", **newer) == [
        FROM_POSTGRESQL,
        "postgresql-repository",
        "check-pgbackrest",
    ]
    assert setup("libvirt", **newer, install=False) == ["check-pgbackrest"]
    assert setup("local", **newer) == []
    assert setup("libvirt", major="15") == []


@pytest.mark.parametrize(
    ("bucket", "release", "words"),
    [
        ("shop", "2.53", "pgBackRest 2.53 is too old for PostgreSQL 17, 2.53.1 or newer is needed"),
        ("shop", "2.53.1", ""),
        ("shop.example.org", "2.55.1", "too old for a bucket with dots in its name, 2.58 or"),
        ("shop.example.org", "2.58.0", ""),
    ],
)
def test_a_virtual_machine_checks_its_release(
    tmp_path: Path, bucket: str, release: str, words: str
) -> None:
    program, done = tmp_path / "pgbackrest", tmp_path / "done"
    program.write_text(f"#!/bin/sh\necho pgBackRest {release}\n")
    program.chmod(0o755)
    files = software("libvirt", {**S3, "bucket": bucket}, major="17").files
    (check,) = (one.content for one in files if one.path.endswith("/check-pgbackrest"))
    argv = ["sh", "-c", check.replace(binary("pgbackrest"), str(program)), "check", str(done)]
    ended = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert words in ended.stderr
    assert done.exists() == (ended.returncode == 0) == (not words)


def test_no_release_takes_dots_in_a_host_name() -> None:
    with pytest.raises(SpecError, match=r"bucket a\.b\.org with `path_style: false`"):
        software("hosts", {**S3, "bucket": "a.b.org", "path_style": False})


def options(s3: dict[str, Any]) -> dict[str, str]:
    (conf,) = (one for one in software("hosts", s3).files if one.path == CONFIGURATION)
    return repository_options(conf.content)


def test_a_session_token_is_signed_and_sent() -> None:
    temporary = {**S3, "token": "of the session"}
    headers = signed_headers(options(temporary), ("GET", "s3.example.org", "/", ""), b"", 0)
    assert headers["x-amz-security-token"] == options(temporary)["s3-token"] == "of the session"
    assert "x-amz-date;x-amz-security-token," in headers["authorization"]
    (of_etcd,) = curl_files(backup.S3.model_validate(temporary), "/s3", owner="etcd")
    assert 'header = "x-amz-security-token: of the session"' in of_etcd.content


def test_an_instance_role_is_for_postgresql_on_hosts() -> None:
    role = {"bucket": "shop", "endpoint": "s3.example.org", "instance_role": True}
    assert {k: v for k, v in options(role).items() if "s3-key" in k} == {"s3-key-type": "auto"}
    with pytest.raises(Failure, match="only the hosts have the instance role"):
        open_storage(options(role))
    with pytest.raises(SpecError, match="platform local have no instance role"):
        software("local", role)
    with pytest.raises(SpecError, match="etcd cannot be stored with an instance role"):
        list(curl_files(backup.S3.model_validate(role), "/s3", owner="etcd"))


def test_by_default_only_what_no_old_pgbackrest_could_restore_has_block_increments() -> None:
    assert versions.blocks_from(Backup(), is_new=True) == 17
    assert not versions.blocks_from(Backup(), is_new=False)
    assert not versions.blocks_from(Backup(block_increments=False), is_new=True)
    asked = Backup(block_increments=True)
    assert versions.blocks_from(asked, is_new=False) == 1
    assert versions.needs(asked, "15") == [versions.BLOCKS]
