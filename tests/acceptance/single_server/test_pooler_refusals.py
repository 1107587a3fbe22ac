"""A login that the pooler refuses is counted with those that the server refuses."""

import json
import shutil
from pathlib import Path

import psycopg
import pytest
from psycopg import sql

from pgstead.agent.health.queries import REFUSALS_FILE
from pgstead.agent.postgres.refused_logins import RefusedLogins
from support.members import eventually
from support.stack import Stack

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(300),
    pytest.mark.skipif(shutil.which("pgbouncer", path="/usr/sbin") is None, reason="no pgbouncer"),
]

TENANT = 'Zoë\'s $$ "shop" @/%:x\\'


def test_wrong_passwords_at_the_pooler_reach_the_agent(stack: Stack, tmp_path: Path) -> None:
    pooled, log = stack.dsn("--pooled", "--role=mart"), stack.machine("db") / "log/postgres.log"
    logins = RefusedLogins(str(tmp_path), str(tmp_path), file=str(log))

    def noted() -> dict[str, int]:
        logins.update(0.0)
        note = tmp_path / REFUSALS_FILE
        series = json.loads(note.read_bytes()) if note.exists() else ()
        return {one["name"]: one["count"] for one in series}

    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as admin:
        role = sql.Identifier(TENANT)
        admin.execute(sql.SQL("create role {} login password 'right'").format(role))
        for name in ("a-password-as-the-name", "two\nlines", TENANT) * 3:
            with pytest.raises(psycopg.OperationalError):
                psycopg.connect(pooled, user=name, password="wrong")
        eventually(lambda: noted() == {TENANT: 3}, 60)
        admin.execute(sql.SQL("drop role {}").format(role))
    assert "a-password-as-the-name" not in log.read_text()
