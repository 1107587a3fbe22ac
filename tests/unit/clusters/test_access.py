"""Which line of pg_hba.conf decides."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgstead.clients.postgres import AccessLine
from pgstead.clusters.postgres.hba import Attempt, by_host_name, decisive
from pgstead.modules.base import Facts
from pgstead.modules.parts.hba import hba_lines
from pgstead.spec import parse
from pgstead.spec.access import AccessRule, Rule
from pgstead.spec.source import SourceMap

NETMASKS = {"8": "255.0.0.0", "24": "255.255.255.0", "32": "255.255.255.255", "0": "0.0.0.0"}


def read(text: str, number: int) -> AccessLine | None:
    """A line as PostgreSQL reports it; None for one that is not for IPv4."""
    kind, databases, roles, *rest = text.replace('"', "").split()
    if kind == "local" or ":" in rest[0]:
        return None
    address, _, length = rest[0].partition("/")
    mask = NETMASKS[length] if length else None
    words = tuple(databases.split(",")), tuple(roles.split(","))
    return AccessLine(number, kind, *words, address, mask, rest[-1])


def rule(**given: object) -> Rule:
    return parse(AccessRule, given, SourceMap("test", Path()))


RULES = (
    rule(roles=["shop"], databases="shop", **{"from": "10.0.0.0/8"}),
    rule(roles=["Ada", "ops"], by="certificate", **{"from": ["10.1.2.3/32"]}),
)


@pytest.mark.parametrize(
    ("role", "database", "address", "method"),
    [
        ("shop", "shop", "10.9.9.9", "scram-sha-256"),
        ("shop", "other", "10.9.9.9", "reject"),
        ("shop", "shop", "192.0.2.7", "reject"),
        ("shop", "shop", "10.200.0.9", "scram-sha-256"),  # through a load balancer
        ("Ada", "shop", "10.1.2.3", "cert"),
        ("somebody", "shop", "10.1.2.3", "reject"),
        ("replicator", "shop", "10.1.2.3", "reject"),
        ("postgres", "postgres", "192.0.2.7", "scram-sha-256"),
        ("pgbouncer", "shop", "10.200.0.9", "scram-sha-256"),
    ],
)
def test_rules_let_in_whom_they_name_and_what_the_cluster_needs(
    role: str, database: str, address: str, method: str
) -> None:
    texts = hba_lines(
        Facts("libvirt"),
        None,
        replication="replicator",
        rewind="rewind",
        members=("10.0.0.5",),
        rules=RULES,
        balancers=["10.200.0.9"],
        pooled=True,
    )
    assert 'hostssl all "Ada",ops 10.1.2.3/32 cert' in texts
    lines = [one for number, text in enumerate(texts) if (one := read(text, number))]
    found = decisive(lines, Attempt(role, database, address, (role,)))
    assert found is not None
    assert found.method == method


@pytest.mark.parametrize(
    ("databases", "roles", "holds"),
    [
        (("sameuser",), ("+team",), False),
        (("samerole",), ("+team",), True),
        (("/^te",), ("/^a",), True),
        (("team",), ("+other",), False),
    ],
)
def test_words_with_a_meaning(
    databases: tuple[str, ...], roles: tuple[str, ...], *, holds: bool
) -> None:
    line = AccessLine(1, "hostssl", databases, roles, "all", None, "scram-sha-256")
    attempt = Attempt("ada", "team", "192.0.2.1", ("ada", "team"))
    assert (decisive([line], attempt) is line) is holds


def test_lines_that_name_hosts_are_left_to_the_server() -> None:
    texts = (
        "hostssl all other web.example.org cert",
        "hostssl all shop samenet scram-sha-256",
        "host all all all reject",
    )
    lines = [one for number, text in enumerate(texts) if (one := read(text, number))]
    attempt = Attempt("shop", "shop", "10.1.2.3")
    assert (by_host_name(lines, attempt), decisive(lines, attempt)) == ([lines[1]], lines[2])
