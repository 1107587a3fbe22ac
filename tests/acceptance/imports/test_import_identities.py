"""Tables without a primary key are followed by a unique index, where they have one that serves."""

from __future__ import annotations

import pytest

from support.imports import NEEDS_SERVERS, Sides, importing, sql, the_copy
from support.lived_in import DATABASE

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), NEEDS_SERVERS]

# The worker cannot compare json, so it finds such rows by an index or not at all.
SCHEMA = """
CREATE TABLE plain (id int NOT NULL, n int, body json DEFAULT '{}');
CREATE UNIQUE INDEX "Plain id" ON plain (id) INCLUDE (n);
CREATE TABLE computed (id int NOT NULL UNIQUE, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
CREATE TABLE whole (id int NOT NULL UNIQUE, n int);
ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE TABLE without (id int NOT NULL UNIQUE, n int);
ALTER TABLE without REPLICA IDENTITY NOTHING;
CREATE TABLE chosen (id int NOT NULL UNIQUE, n int);
ALTER TABLE chosen REPLICA IDENTITY USING INDEX chosen_id_key;
CREATE TABLE parted (id int NOT NULL UNIQUE, n int) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (50);
CREATE TABLE high PARTITION OF parted DEFAULT;

CREATE TABLE unfit (id int NOT NULL UNIQUE DEFERRABLE, n int UNIQUE);
CREATE UNIQUE INDEX ON unfit (id) WHERE id > 5;
CREATE UNIQUE INDEX ON unfit ((id + 1));

CREATE TABLE filtered (id int NOT NULL UNIQUE, n int);
ALTER TABLE filtered REPLICA IDENTITY FULL;
CREATE PUBLICATION rows_of_it FOR TABLE filtered WHERE (n > 5);
CREATE TABLE listed (id int NOT NULL UNIQUE, n int);
CREATE PUBLICATION columns_of_it FOR TABLE listed (n) WITH (publish = 'insert')"""

TABLES = (
    "plain",
    "computed",
    "whole",
    "without",
    "chosen",
    "parted",
    "unfit",
    "filtered",
    "listed",
)

IDENTITIES = """
SELECT json_object_agg(relname, relreplident) FROM pg_class
WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace"""


def each(statements: str) -> str:
    return ";".join(statements.format(table) for table in TABLES)


@pytest.mark.guards_data
def test_a_unique_index_is_the_identity_of_the_copy_until_the_cut_over(sides: Sides) -> None:
    old, stack = sides.source.uri(), sides.stack
    sides.create(f"{SCHEMA}; {each('INSERT INTO {} SELECT n, n FROM generate_series(1, 99) n')}")
    before = sql(old, IDENTITIES)
    said = importing(stack)
    assert "without a key: public.unfit " in said
    assert 'public.plain ("Plain id")' in said
    assert "not followed" not in said
    assert sql(old, IDENTITIES) == dict.fromkeys(before, "f") | {"chosen": "i"}
    following = dict.fromkeys(before, "i") | {"unfit": "f", "filtered": "f"}
    assert sql(sides.admin, IDENTITIES, the_copy(stack)) == following

    sql(old, each("UPDATE {0} SET id = id + 100, n = -n WHERE id % 3 = 0"))
    sql(old, each("DELETE FROM {} WHERE id % 7 = 0"))
    importing(stack, "--cut-over")
    assert sql(sides.admin, "SELECT twice FROM computed WHERE id = 103") == -6
    assert sql(sides.admin, IDENTITIES) == before
    sql(old, f"ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true", "postgres")
    assert sql(old, IDENTITIES) == before


@pytest.mark.exhaustive
def test_the_index_can_be_dropped_in_the_source_and_the_import_given_up(sides: Sides) -> None:
    old, stack = sides.source.uri(), sides.stack
    sides.create(f"{SCHEMA}; {each('INSERT INTO {} VALUES (1, 1)')}")
    before = sql(old, IDENTITIES)
    importing(stack)
    sql(old, 'DROP INDEX "Plain id"')
    assert sql(old, "UPDATE plain SET n = 2 RETURNING n") == 2
    assert "index public" in importing(stack, "--cut-over", code=1)
    sql(old, "ALTER TABLE listed REPLICA IDENTITY USING INDEX listed_id_key")
    importing(stack, "--back")
    assert sql(old, IDENTITIES) == before | {"listed": "i"}
