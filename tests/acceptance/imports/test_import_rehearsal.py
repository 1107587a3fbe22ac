"""What `import --check` accepts can be imported, and its advice leads somewhere."""

from __future__ import annotations

import pytest

from support.imports import LEFT_IN_SOURCE, NEEDS_SERVERS, Sides, importing, sql
from support.lived_in import DATABASE
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), NEEDS_SERVERS]

THINGS = """
SELECT ARRAY(SELECT datname FROM pg_database UNION ALL SELECT rolname FROM pg_roles ORDER BY 1)"""

# PostgreSQL 16 renamed the setting, and 17 the view's column.
TOO_OLD = """
CREATE ROLE author;
CREATE FUNCTION careful() RETURNS int LANGUAGE sql SET force_parallel_mode = off AS 'SELECT 1';
CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter;
CREATE TABLE texts AS SELECT to_tsvector('some words') AS words;
CREATE MATERIALIZED VIEW lexemes AS SELECT word FROM ts_stat('SELECT words FROM texts');
ALTER TABLE texts OWNER TO author"""

OVERLOADED = """
CREATE EXTENSION citext;
CREATE FUNCTION lower(int) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE VIEW same AS SELECT count(*)
FROM (SELECT 'a'::citext AS word) AS one JOIN (SELECT 'A'::citext AS word) AS other USING (word)"""

UNDUMPED = """
CREATE FUNCTION pg_catalog.mine() RETURNS int LANGUAGE sql AS 'SELECT 1';
ALTER TEXT SEARCH CONFIGURATION english ALTER MAPPING FOR word WITH simple"""

# It creates a role if a superuser runs it.
TRAP = """
SET ROLE shopkeeper;
CREATE FUNCTION seize() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
  IF current_setting('is_superuser')::bool AND current_database() ~ 'rehearsal' THEN
    CREATE ROLE seized;
  END IF; RETURN 1; END $$;
CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.seize()';
CREATE TABLE parts (n int) PARTITION BY LIST ((n + one()))"""


@pytest.mark.exhaustive
def test_a_rehearsal_names_what_cannot_be_restored_and_leaves_nothing(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    sides.create(TOO_OLD)
    before = sql(sides.admin, THINGS, "postgres")
    said = importing(stack, "--check", code=1)
    assert '"force_parallel_mode" (at CREATE FUNCTION public.careful)' in said
    assert "does not exist (at CREATE VIEW public.checkpoints AS)" in said
    sql(old.uri(), "DROP VIEW checkpoints; DROP FUNCTION careful")
    said = importing(stack, code=1)
    assert 'materialized view public.lexemes cannot be refreshed: relation "texts"' in said
    assert sql(old.uri(), LEFT_IN_SOURCE) == []
    assert stack.status()["imports"] == []
    sql(old.uri(), f"DROP MATERIALIZED VIEW lexemes; {OVERLOADED}")
    assert "how these compare values: public.same" in importing(stack, "--check", code=1)
    sql(old.uri(), f"DROP VIEW same; {TRAP}")
    assert "was not rehearsed" in stack.run("import", str(stack.file), "--check").stdout
    assert sql(sides.admin, THINGS, "postgres") == before
    sql(old.uri(), UNDUMPED)
    said = importing(stack, "--check")
    assert "uses them: function mine(), text search configuration english" in said
    assert sql(sides.admin, "SELECT to_regrole('seized')", "postgres") == "seized"


LOCALE = "de_LU.ISO-8859-15"

WORDS = """
SET ROLE shopkeeper;
CREATE TABLE words (id serial PRIMARY KEY, word text);
CREATE UNLOGGED TABLE "Größen" (word text);
INSERT INTO words (word) VALUES ('Zebra'), ('Äpfel'), ('apfel')"""

SORTED = """
SELECT string_agg(upper(word), ' ' ORDER BY word)
FROM (SELECT word FROM words UNION ALL TABLE "Größen") AS both_tables"""


@pytest.mark.guards_data
def test_a_database_with_a_locale_that_is_not_utf8_moves_in_and_back(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    old.make_locale(LOCALE)
    sides.create(WORDS, f"TEMPLATE template0 ENCODING LATIN9 LOCALE '{LOCALE}'")
    sql(old.uri(), f"ALTER DATABASE {DATABASE} SET lc_monetary = '{LOCALE}'")
    said = importing(stack, "--check", code=1)
    assert f"lack the locale {LOCALE}: add `{DATABASE}: {{locale: de_LU.UTF-8" in said
    assert f"refuses lc_monetary = {LOCALE}: to install that locale" in said
    sql(old.uri(), f"ALTER DATABASE {DATABASE} RESET lc_monetary")
    listed = {DATABASE: {"locale": "icu:de-LU", "owner": "shopkeeper"}}
    require(stack, postgres={"databases": listed})
    assert "converted from LATIN9 to UTF-8" in importing(stack)
    sql(
        old.application,
        """INSERT INTO words (word) VALUES ('Öl'); INSERT INTO "Größen" VALUES ('Übel')""",
    )
    before = sql(old.application, SORTED)
    assert before == "APFEL ÄPFEL ÖL ÜBEL ZEBRA"
    importing(stack, "--cut-over")
    assert sql(sides.here(), SORTED) == before
    assert stack.plan() == {}
    sql(sides.here(), "INSERT INTO words (word) VALUES ('Öre'), ('円')")
    assert "LATIN9" in importing(stack, "--back", code=1)
    sql(sides.here(), "DELETE FROM words WHERE word = '円'")
    importing(stack, "--back")
    assert sql(old.application, SORTED) == "APFEL ÄPFEL ÖL ÖRE ÜBEL ZEBRA"


@pytest.mark.exhaustive
def test_too_many_tables_are_refused_before_the_dump(sides: Sides) -> None:
    sides.create(
        "CREATE PROCEDURE fill() LANGUAGE plpgsql AS $$ BEGIN FOR n IN 1..12000 LOOP"
        " EXECUTE format('CREATE TABLE t%s ()', n); IF n % 500 = 0 THEN COMMIT; END IF;"
        " END LOOP; END $$"
    )
    sql(sides.source.uri(), "CALL fill()")
    said = importing(sides.stack, code=1)
    assert "the source needs 12,000 locks at once" in said
    assert "raise max_locks_per_transaction to 256 there" in said
    assert sql(sides.source.uri(), LEFT_IN_SOURCE) == []
