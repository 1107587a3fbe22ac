"""Which slots are in the way of a stack file, and which settings for slots stay."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from pgstead.agent.patroni import lost_slots
from pgstead.clients.postgres import LogicalSlot
from pgstead.clusters.patroni import settings, slots
from pgstead.clusters.postgres import provider
from pgstead.membership import PostgresAccess, Slot

CDC = LogicalSlot("cdc", "shop", active=True, retained=0)


def test_own_slots_and_those_of_a_first_copy_are_left_alone() -> None:
    names = ("pgstead_back", "pg_16394_sync_16385_7301", "cdc")
    server = Mock(logical_slots=lambda: [replace(CDC, name=name) for name in names])
    assert slots.of_subscribers(server) == (CDC,)


@pytest.mark.parametrize(
    ("declared", "logical", "words"),
    [
        ((), False, "needs wal_level logical"),
        ((Slot("cdc", "shop", "wal2json"),), True, "cannot change"),
        ((Slot("cdc", "", "", drop=True),), True, "its subscriber is connected"),
    ],
)
def test_what_would_harm_a_slot_is_refused(
    declared: tuple[Slot, ...], *, logical: bool, words: str
) -> None:
    (said,) = slots.refusals([CDC], PostgresAccess((), slots=declared), logical=logical)
    assert words in said


@pytest.mark.parametrize(
    ("has", "wanted", "refused"),
    [
        ("-1", "2GB", True),
        ("8192", "2GB", True),
        ("2048", "2GB", False),
        ("-1", "4GB", False),
        ("2048", "-1", False),
        ("2048", None, False),
    ],
)
def test_a_lower_limit_does_not_cost_a_subscriber_its_slot(
    has: str, wanted: str | None, *, refused: bool
) -> None:
    behind = LogicalSlot("cdc", "shop", active=False, retained=3 << 30)
    said = "".join(slots.beyond_limit([behind], PostgresAccess(()), has, wanted))
    assert ("cdc needs 3 GB of WAL" in said) == refused


def test_a_slot_that_leaves_the_file_stays() -> None:
    there = {"slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}}}
    assert settings.difference(there, {}, settings.flatten(there)) == {}


def test_what_failover_slots_need_stays_while_there_can_be_any() -> None:
    wanted = settings.with_parameters({}, {"wal_level": "logical"})
    there = settings.with_parameters({}, {"wal_level": "logical", **slots.SYNCING})
    assert slots.without_syncing(there, wanted) == wanted
    assert slots.without_syncing(there, {}) == there


def test_a_lost_slot_is_neither_listed_for_patroni_nor_drift() -> None:
    logical = {"type": "logical", "database": "shop", "plugin": "pgoutput"}
    wanted = {"slots": {"cdc": logical}}
    ignored = [{"name": "cdc"}, {"name": "pgstead_way_back_1"}]
    config = {"slots": {"cdc": logical, "standby": {"type": "physical"}}, "ignore_slots": ignored}
    assert (slots.unguarded(wanted), slots.unguarded(config)) == (["cdc"], [])
    after = lost_slots.given_up(config, ["unlisted"], "a restore")
    assert (list(after["slots"]), after["ignore_slots"]) == (["standby"], ignored[1:])
    assert lost_slots.noted(after) == {"cdc": "a restore", "unlisted": "a restore"}
    assert settings.difference(slots.with_lost(after, wanted), wanted) == {}
    assert lost_slots.given_up({"ttl": 20}, [], "a restore") == {"ttl": 20}


def test_a_lower_limit_does_not_cost_a_standby_its_copy_of_a_slot() -> None:
    target = provider.Target("postgres.shop", PostgresAccess(()), {}, {slots.KEPT_WAL: "1GB"})
    running = Mock(parameters={slots.KEPT_WAL: Mock(value="-1")})

    def refused(retained: int) -> str:
        copy = LogicalSlot("cdc", "shop", active=False, retained=retained)
        seen = {"postgres-2": provider.Looked({}, running, slots=[copy])}
        return str(provider._slots_beyond_limit(target, running, seen).get(slots.BEYOND_LIMIT, ""))

    assert refused(3 << 30).startswith("on postgres-2, replication slot cdc needs 3 GB of WAL")
    assert refused(1 << 20) == ""
