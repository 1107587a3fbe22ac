"""What depends on a collation whose version has changed, on a PostgreSQL without a stack."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.health.queries import CollationReader, SqlAsker
from pgstead.clusters.postgres import collations
from pgstead.clusters.postgres.provider import Target, connected
from pgstead.errors import Refused
from pgstead.membership import PostgresAccess, Role
from support.libc import install_libc
from support.outside import HOST, Outside, debian_style

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(300)]

SCHEMA = """
CREATE EXTENSION btree_gist;
CREATE COLLATION "Own; one" (provider = icu, locale = 'de');
CREATE DOMAIN word AS text COLLATE "sv-x-icu";
CREATE TYPE pair AS (n int, word word);
CREATE TYPE span AS RANGE (subtype = text, collation = "sv-x-icu");
CREATE TABLE words (
  n int PRIMARY KEY, plain text COLLATE "C" UNIQUE, word word UNIQUE, pairs pair[] UNIQUE,
  span span UNIQUE, own text COLLATE "Own; one", CONSTRAINT apart EXCLUDE USING gist (own WITH =),
  CONSTRAINT filled CHECK (own <> ''), CONSTRAINT early CHECK (word < 'z'));
CREATE INDEX by_expression ON words ((plain COLLATE "sv-x-icu" < 'm'));
CREATE INDEX partial ON words (n) WHERE word > 'm';
CREATE INDEX by_row ON words (n) WHERE (n, word) > (1, 'm');
CREATE INDEX including ON words (n) INCLUDE (plain);
CREATE TABLE parts (word word PRIMARY KEY) PARTITION BY RANGE (word);
CREATE TABLE part PARTITION OF parts FOR VALUES FROM ('a') TO ('m');
CREATE TABLE untouched (word text COLLATE "da-x-icu" PRIMARY KEY);
INSERT INTO words (n, word, own) VALUES (1, 'a', 'a'), (2, 'b', 'b');
"""
SWEDISH = [
    *("by_expression", "by_row", "part_pkey", "partial"),
    *("words_pairs_key", "words_span_key", "words_word_key"),
]


def programs_of(major: int) -> Any:
    marks = () if major == 17 else pytest.mark.exhaustive
    return pytest.param(Path(sys.prefix) / f"postgresql-{major}/bin", marks=marks, id=str(major))


@pytest.fixture(
    scope="module",
    params=[pytest.param(None, marks=pytest.mark.exhaustive), *map(programs_of, (17, 18))],
)
def outside(request: pytest.FixtureRequest) -> Iterator[Outside]:
    if request.param and not request.param.is_dir():
        pytest.skip(f"needs {request.param.parent.name}")
    with debian_style(request.param) as running:
        yield running


class Shop:
    def __init__(self, outside: Outside) -> None:
        self.outside, self.reader = outside, CollationReader()
        access = PostgresAccess((Role("admin", outside.password, superuser=True),), ())
        servers = {"db": (HOST, outside.port, outside.authority.read_text())}
        self.target = Target("postgres.db", access, servers, {})

    def sql(self, *statements: str) -> list[tuple[Any, ...]]:
        return self.outside.sql(*statements, database="shop")

    def age(self, *names: str) -> None:
        aged = ", ".join(f"'{name}'" for name in names)
        self.sql(f"UPDATE pg_collation SET collversion = '1' WHERE collname IN ({aged})")

    def look(self) -> dict[str, Any]:
        @contextmanager
        def opener(database: str) -> Iterator[SqlAsker]:
            with connected(self.target, "db", lambda _: (), 30, database=database) as client:
                yield client.last_value

        return self.reader.look(opener)

    def indexes(self) -> dict[str, list[str]]:
        found = self.look()["differing"].get("shop", ())
        return {one["name"]: [index["name"] for index in one["indexes"]] for one in found}

    def reindex(self, said: list[str]) -> list[str]:
        found = list(collations.outdated(self.target, lambda _: ()))
        return [why for one in found for why in collations.rebuild(one, lambda _: (), said.append)]


@pytest.fixture
def shop(outside: Outside) -> Iterator[Shop]:
    outside.sql("CREATE DATABASE shop")
    yield Shop(outside)
    outside.sql("DROP DATABASE shop")


def test_every_dependent_index_is_found_and_rebuilt(shop: Shop) -> None:
    shop.sql(SCHEMA)
    shop.age("sv-x-icu", "Own; one", "fi-x-icu")
    assert shop.indexes() == {'"sv-x-icu"': SWEDISH, 'public."Own; one"': ["apart"]}
    assert [one["rules"] for one in shop.look()["differing"]["shop"]] == [
        ["constraint early of public.words", "the partitions of public.parts"],
        [],
    ]
    files = "SELECT relname::text, relfilenode FROM pg_class WHERE oid >= 16384"
    before, said = set(shop.sql(files)), []
    assert shop.reindex(said) == []
    assert sorted(name for name, _ in set(shop.sql(files)) - before) == ["apart", *SWEDISH]
    assert "database shop: index public.apart, which blocks its table meanwhile" in said
    assert "the partitions of public.parts" in said[-1]
    assert shop.indexes() == {}, "a reader that was kept notices the new versions"
    assert not shop.sql("SELECT 1 FROM pg_collation WHERE collversion = '1' AND collprovider = 'i'")


def test_duplicates_are_named_and_keep_their_collation_outdated(shop: Shop) -> None:
    unique = "UPDATE pg_index SET indisunique = true WHERE indexrelid = 'twice'::regclass"
    shop.sql(
        'CREATE TABLE words (word text COLLATE "sv-x-icu", other text COLLATE "da-x-icu" UNIQUE)',
        "INSERT INTO words VALUES ('same'), ('same'); CREATE INDEX twice ON words (word)",
        unique,
    )
    shop.age("sv-x-icu", "da-x-icu")
    assert shop.reindex([]) == [
        "database shop: index public.twice: Key (word)=(same) is duplicated."
    ]
    assert shop.sql("SELECT indexrelid FROM pg_index WHERE NOT indisvalid") == []
    (left,) = shop.look()["differing"]["shop"]
    assert left["recorded"] == f"1+{left['actual']}", "it fits no member"
    shop.sql("DELETE FROM words WHERE ctid = '(0,1)'")
    assert shop.reindex([]) == []
    assert shop.indexes() == {}


def test_a_default_collation_counts_also_in_a_template_and_inside_jsonb(outside: Outside) -> None:
    shop = Shop(outside)
    assert not shop.look()["in_use"]
    outside.sql("CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv'")
    try:
        shop.sql("CREATE TABLE docs (n int UNIQUE, doc jsonb UNIQUE, word text UNIQUE)")
        shop.sql("CREATE INDEX ON docs USING gin (doc)", "ALTER DATABASE shop IS_TEMPLATE true")
        assert (shop.look()["in_use"], shop.indexes()) == (True, {})
        shop.sql("UPDATE pg_database SET datcollversion = '1' WHERE datname = 'shop'")
        assert shop.indexes() == {"": ["docs_doc_key", "docs_word_key"]}
        assert shop.reindex([]) == []
        assert shop.indexes() == {}
    finally:
        outside.sql("ALTER DATABASE shop IS_TEMPLATE false", "DROP DATABASE shop")


def test_a_new_libc_counts_at_once_but_is_recorded_only_after_a_restart(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    locale = open_folder / "en_GB.UTF-8"
    subprocess.run(["localedef", "-f", "UTF-8", "-i", "C", locale], check=True)
    install_libc("2.98", str(open_folder))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(open_folder))
    monkeypatch.setenv("LOCPATH", f"{open_folder}:/usr/lib/locale")
    with debian_style() as outside:
        shop = Shop(outside)
        outside.sql("CREATE DATABASE shop")
        shop.sql(f"CREATE COLLATION english (locale = '{locale.name}')")
        shop.sql("CREATE TABLE words (word text COLLATE english PRIMARY KEY)")
        assert shop.indexes() == {}
        install_libc("2.99", str(open_folder))
        assert shop.indexes() == {"public.english": ["words_pkey"]}
        with pytest.raises(Refused, match=r"started with libc 2\.98, and has 2\.99 now"):
            shop.reindex([])
        outside.stop()
        outside.start()
        assert shop.indexes() == {"public.english": ["words_pkey"]}
        assert shop.reindex([]) == []
        assert shop.sql("SELECT collversion FROM pg_collation WHERE oid >= 16384") == [("2.99",)]
