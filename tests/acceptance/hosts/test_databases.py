"""Databases that take a package, and a locale that Debian does not have at first."""

from __future__ import annotations

import psycopg
import pytest

from support.hosts.stacks import editing
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.mark.harmless
def test_the_first_up_brings_an_extension_and_a_locale(stack: Stack) -> None:
    with psycopg.connect(stack.dsn("--admin", "--database", "archive")) as client:
        ordered = client.execute("select * from (values ('ö'), ('z')) as v(word) order by 1")
        assert ordered.fetchall() == [("z",), ("ö",)]
        assert client.execute("select count(*) from hypopg()").fetchone() == (0,)


@pytest.mark.exhaustive
def test_a_misspelt_extension_is_refused(stack: Stack) -> None:
    with editing(stack) as document:
        document["cluster"]["postgres"]["databases"]["app"] = {"extensions": ["pg_tgrm"]}
    message = stack.run("plan", code=1).stderr
    with editing(stack) as document:
        del document["cluster"]["postgres"]["databases"]["app"]
    assert "has no extension pg_tgrm; did you mean pg_trgm?" in message


@pytest.mark.exhaustive
def test_a_running_cluster_gets_extensions_and_a_locale(stack: Stack, jobs: str) -> None:
    assert stack.plan() == {}
    with psycopg.connect(jobs) as client:
        assert client.execute("select 'aa' > 'z'").fetchone() == (True,)
        assert client.execute("select count(*) > 0 from pg_stat_statements").fetchone() == (True,)
