"""A mistake is undone from the bucket, while the application keeps writing."""

from __future__ import annotations

import time

import psycopg
import pytest

from support import lived_in
from support.backups import catalog
from support.production import LATE, Production, contents_at_rest

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def backup_label(standby: str) -> str:
    """Where its data came from."""
    with psycopg.connect(standby) as session:
        return session.execute("SELECT pg_read_file('backup_label.old')").fetchone()[0]


def test_a_restore_brings_back_all_before_the_moment_and_nothing_after(
    production: Production,
) -> None:
    stack, admin, ledger = production.stack, production.admin, production.ledger
    stack.run("backup")
    earlier = production.expected.durable
    dropped = {key: value for key, value in earlier.items() if lived_in.DROPPED in key}
    assert dropped
    moment = lived_in.after_backup(admin, tablespace=LATE)  # the mistake: it drops a database
    production.expected = contents_at_rest(admin)
    production.expected.durable.update(dropped)
    with psycopg.connect(admin, dbname=lived_in.DATABASE) as session:
        session.execute("DELETE FROM late")
    ledger.goes_on(rows=10)

    began = time.monotonic()
    stack.run("restore", "--to", moment.isoformat(), "--yes")

    ledger.goes_on(rows=10)
    ledger.expect_restore(moment, began)
    standbys = production.await_equal_members()
    rewound = ["pg_rewind" in backup_label(standby) for standby in standbys]
    assert rewound == [True, True], "a standby was copied again"
    assert not catalog(stack)["holes"]
    assert stack.plan() == {}
    production.assert_nothing_is_lost()
