"""Which slots are in the way of a stack file, and which settings for slots stay."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from pgstead.clients.postgres import LogicalSlot
from pgstead.clusters.patroni import settings, slots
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


def test_a_slot_that_leaves_the_file_stays() -> None:
    there = {"slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}}}
    assert settings.difference(there, {}, settings.flatten(there)) == {}


def test_what_failover_slots_need_stays_while_there_can_be_any() -> None:
    wanted = settings.with_parameters({}, {"wal_level": "logical"})
    there = settings.with_parameters({}, {"wal_level": "logical", **slots.SYNCING})
    assert slots.without_syncing(there, wanted) == wanted
    assert slots.without_syncing(there, {}) == there
