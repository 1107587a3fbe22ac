"""A cluster that nobody touches for three years serves, and `up` repairs one that has expired."""

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pytest

from support import back_then
from support.back_then import YEAR
from support.members import eventually
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

SERVERS = ["etcd-1", "postgres-1", "postgres-2", "load-balancer-1"]


def left(stack: Stack) -> dict[str, timedelta]:
    """How long the certificates are still valid, by `status`."""
    ends = {one["machine"]: one["certificate_expires"] for one in stack.status()["members"]}
    now = datetime.now(UTC)
    return {name: datetime.fromisoformat(end) - now for name, end in ends.items() if end}


def takes_writes(*dsns: str) -> None:
    for dsn in dsns:
        with psycopg.connect(dsn, autocommit=True) as session:
            session.execute("CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (1)")


def test_three_years_without_up_and_then_too_many(stack: Stack) -> None:
    back_then.run(stack, 3 * YEAR, back_then.certificates)
    dsns = stack.dsn(), stack.dsn("--pooled")
    it_serves_and_status_shows_what_is_presented(stack, dsns)
    expired_certificates_are_told(stack, dsns[0])
    up_repairs_it(stack, dsns)


def it_serves_and_status_shows_what_is_presented(stack: Stack, dsns: tuple[str, ...]) -> None:
    eventually(lambda: max(left(stack).values()) < YEAR, 90)  # each server reloads in its own time
    stack.becomes_whole()
    takes_writes(*dsns)
    found = left(stack)
    assert sorted(found) == sorted(SERVERS)
    assert all(0.9 * YEAR < one < YEAR for one in found.values()), found
    plan = stack.plan()
    assert {plan[f"machine.{one}"]["effect"] for one in SERVERS} == {"reload"}


def expired_certificates_are_told(stack: Stack, dsn: str) -> None:
    back_then.run(stack, 4.5 * YEAR, back_then.certificates)
    eventually(lambda: sum(one < timedelta() for one in left(stack).values()) == len(SERVERS), 90)
    with pytest.raises(psycopg.OperationalError):
        takes_writes(dsn)
    told = stack.run("status", str(stack.file), code=1).stdout
    assert re.search(r"a\s+certificate\s+expired\s+on\s+\S+\s+`pgstead\s+up", told), told
    assert len(re.findall(r" expired *$", told, re.MULTILINE)) >= len(SERVERS), told


def up_repairs_it(stack: Stack, dsns: tuple[str, ...]) -> None:
    stack.up()
    stack.becomes_whole(120)
    takes_writes(*dsns)
    assert all(one > 3.9 * YEAR for one in left(stack).values())
    assert stack.plan() == {}


@pytest.mark.parametrize("ended", ["certificates", "authority"])
def test_up_repairs_what_was_restarted_after_it_expired(folder: Path, ended: str) -> None:
    cluster = {**SMALL, "postgres": {"members": 3}, "etcd": {"members": 3}}
    with stack_in(folder, "t-expired", deadline=480) as stack:
        stack.write(cluster)
        back_then.run(stack, 5 * YEAR, back_then.authority)
        stack.up()
        takes_writes(stack.dsn())
        if ended == "authority":
            stack.write(cluster, certificate_authorities={stack.name: {"generation": 2}})
            back_then.run(stack, 11 * YEAR, back_then.other_authority)
            stack.write(cluster, certificate_authorities={stack.name: {"generation": 3}})
        else:
            back_then.run(stack, 4.5 * YEAR, back_then.certificates)
        stack.run(program=back_then.power_cut)  # connections outlive their certificates
        if ended == "authority":
            stack.run("up", str(stack.file), "--yes", program=back_then.cut_short, code=130)
        stack.up()
        stack.becomes_whole(120)
        takes_writes(stack.dsn())
        with psycopg.connect(stack.dsn()) as session:
            assert session.execute("SELECT count(*) FROM t").fetchone() == (2,)
        assert stack.plan() == {}
