"""A Patroni member whose etcd belongs to another stack, as with the Terraform modules."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from pgstead.certificates import make_authority
from support.backups import backed_up
from support.stack import stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


def test_it_is_restored_or_refused_before_anything_stops(own_folder: Path) -> None:
    authority = make_authority("own", "tests", now=datetime.now(UTC))
    shared = {"own": {"certificate": authority.certificate, "key": authority.key}}
    for name in ("keys", "db"):
        (own_folder / name).mkdir()
    with stack_in(own_folder / "keys", "t-keys") as keys, stack_in(own_folder / "db", "t-db") as db:
        members = [{"name": "keys", "ip": "${modules.keys.ip}"}]
        etcd = {
            "source": "etcd-server",
            "name": "keys",
            "ca": "own",
            "authentication_bootstrap": {"bootstrap": True, "root_password": "made-up"},
            "cluster": {"initial_token": "keys", "initial_members": members},
        }
        keys.write(certificate_authorities=shared, modules={"keys": etcd})
        keys.up()
        (member,) = keys.status()["members"]
        login = {"username": "root", "password": "made-up"}
        patroni = {
            "source": "patroni-server",
            "name": "db",
            "ca": "own",
            "etcd": {"endpoints": [member["address"]], **login},
            "postgres": {"superuser_password": "made-up", "replicator_password": "made-up too"},
            "patroni": {"scope": "db", "is_synchronous": False},
        }
        db.write(certificate_authorities=shared, modules={"db": patroni}, backup={"verify": False})
        db.up()
        backed_up(db)
        admin, file = db.dsn("--admin"), str(db.file)
        db.run("restore-point", file, "before")
        with psycopg.connect(admin, autocommit=True) as session:
            session.execute("CREATE TABLE later ()")
        db.run("restore", file, "--to-point", "before", "--yes")
        with psycopg.connect(admin, autocommit=True) as session:
            assert session.execute("SELECT to_regclass('later')").fetchone() == (None,)

        keys.run("stop", str(keys.file), "--yes")
        said = db.run("restore", file, "--to-point", "before", "--yes", code=1).stderr
        assert "a restore of db needs its etcd" in said
        assert "stop PostgreSQL" not in said
