"""A staging copy in all that can go wrong with it. The production scenario has the usual way."""

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

import pgstead
from support import traps
from support.backups import execute
from support.production import reconnecting
from support.stack import Stack
from support.staging import StagingCopy, unmade_copy

pytestmark = [pytest.mark.real, pytest.mark.timeout(1200)]

PEOPLE = (
    "CREATE TABLE people (id int PRIMARY KEY, name text)",
    "INSERT INTO people SELECT n, 'real ' || n % 3 FROM generate_series(1, 30) n",
    "CREATE TABLE notes (person int REFERENCES people ON DELETE CASCADE)",
    "INSERT INTO notes VALUES (1)",
    "CREATE TABLE emptied AS TABLE people",
    "CREATE TABLE audit (name text)",
    """CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO audit VALUES (OLD.name); RETURN NEW; END'""",
    "CREATE TRIGGER audited AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION audited()",
    "CREATE MATERIALIZED VIEW stale AS SELECT count(*) FROM people",
    "CREATE MATERIALIZED VIEW renewed AS SELECT name FROM people",
    "ANALYZE people, emptied",
    "CREATE POLICY few ON people USING (id < 3)",
    "ALTER TABLE people ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
)
OF_THE_SUPERUSER = (
    "CREATE ROLE by_hand LOGIN PASSWORD 'of production'",
    "CREATE FOREIGN DATA WRAPPER wrapper",
    "CREATE SERVER billing FOREIGN DATA WRAPPER wrapper",
    "CREATE USER MAPPING FOR by_hand SERVER billing OPTIONS (user 'u', password 'of production')",
    "CREATE SUBSCRIPTION news CONNECTION 'host=/nowhere' PUBLICATION news WITH (connect = false)",
)
CLEANING = (
    "ALTER SUBSCRIPTION news SET (slot_name = NONE)",
    "DROP SUBSCRIPTION news",
    "DROP FOREIGN DATA WRAPPER wrapper CASCADE",
    "DROP ROLE by_hand",
    "ALTER DATABASE app RESET search_path",
    "DROP SCHEMA traps CASCADE",
    "DROP TABLE people, notes, emptied, audit CASCADE",
    "DROP FUNCTION audited",
)
MASK = """UPDATE people SET name = 'Größe';
DELETE FROM people WHERE id = 1;
TRUNCATE emptied;
REFRESH MATERIALIZED VIEW renewed;
UPDATE traps.guarded SET n = 1;
"""
NAMES = "SELECT DISTINCT name FROM public.people"


def test_what_would_prevent_a_copy_is_said_before_a_file_is_written(stack: Stack) -> None:
    (stack.folder / "mask.sql").write_text("SELECT 1")
    with unmade_copy(stack) as copy:
        for options, words in {
            "--mask=missing.sql": "missing.sql: cannot read the mask",
            "--mask=nowhere=mask.sql": "has no database nowhere",
            "--mask=postgres=mask.sql": "would run as a superuser",
            "--host=db1": "--host is for the platform hosts",
        }.items():
            assert words in copy.run(*copy.restore_words, options, code=2).stderr
        asked = ("--mask=mask.sql", "--mask-role=postgres")
        assert "a superuser's rights" in copy.run(*copy.restore_words[:-1], *asked, code=2).stderr
        assert not list(stack.folder.rglob(f"{copy.name}*"))


@pytest.mark.exhaustive
def test_no_unmasked_row_is_ever_served(
    stack: Stack, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = make_conninfo(stack.dsn("--admin"), dbname="app")
    execute(uri, *PEOPLE)
    execute(admin, *OF_THE_SUPERUSER)
    with psycopg.connect(admin) as session:
        traps.lay(session, "app")
    try:
        with unmade_copy(stack) as copy:
            a_failed_mask_leaves_it_closed(copy)
            the_corrected_mask_opens_it(copy)
            it_has_no_credentials_of_the_original(copy)
            a_failed_refresh_leaves_the_masked_data(copy)
            execute(admin, "INSERT INTO public.people VALUES (31, 'real')")
            a_killed_refresh_goes_on(copy)
            monkeypatch.setenv("HOME", str(stack.folder / "home"))
            the_library_refreshes_it(copy)
        assert not copy.processes()
        assert len(execute(admin, NAMES)) == 4
    finally:
        execute(admin, *CLEANING)


def admin_of(copy: Stack) -> str:
    return make_conninfo(copy.dsn("--admin"), dbname="app")


def a_failed_mask_leaves_it_closed(copy: StagingCopy) -> None:
    said = copy.make(masks={"app": "SELECT 1;\nUPDATE peopel SET name = '';\n"}, code=1).stderr
    assert f'{copy.mask_file("app").name}:2: relation "peopel" does not exist' in said
    assert "stays closed" in said
    copy.up()
    for dsn in (copy.dsn(), admin_of(copy)):
        with pytest.raises(psycopg.OperationalError):
            execute(dsn, "SELECT 1")
    assert not list(copy.root.rglob("*.restoring"))
    assert any("does not have all of its data" in one for one in copy.status()["problems"])


def the_corrected_mask_opens_it(copy: StagingCopy) -> None:
    copy.mask_file("app").write_text(MASK, encoding="utf-16", newline="\r\n")
    said = " ".join(copy.run(*copy.restore_words, "--staging").stderr.split())
    assert "REFRESH MATERIALIZED VIEW: app.public.stale, app.traps.summed" in said
    assert "lists them in `roles`: by_hand" in said
    admin = admin_of(copy)
    assert execute(admin, NAMES) == ["Größe"]
    assert execute(admin, "TABLE public.audit") == execute(admin, "TABLE public.notes") == []
    assert execute(admin, "SELECT attname FROM pg_stats s WHERE s::text LIKE '%real %'") == []
    triggers = "SELECT tgenabled FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1"
    assert execute(admin, triggers) == ["A", "O"]
    assert execute(copy.dsn(), "SELECT id FROM people") == [2]  # row security holds again
    assert copy.status("--wait", "60", code=0)["problems"] == []
    assert copy.plan() == {}
    assert "--refresh" in copy.make(code=2).stderr
    assert "staging copy" in copy.run("restore", str(copy.file), "--latest", code=2).stderr


def it_has_no_credentials_of_the_original(copy: StagingCopy) -> None:
    admin = admin_of(copy)
    verifiers = "SELECT rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL"
    assert set(execute(admin, verifiers)).isdisjoint(execute(admin_of(copy.original), verifiers))
    password = conninfo_to_dict(copy.original.dsn("--with-password"))["password"]
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        execute(make_conninfo(copy.dsn(), password=password), "SELECT 1")
    assert execute(admin, "SELECT umoptions FROM pg_user_mapping") == [["user=u"]]
    assert execute(admin, "TABLE pg_subscription") == []
    assert not list(copy.root.rglob("notes/source*"))


def a_failed_refresh_leaves_the_masked_data(copy: StagingCopy) -> None:
    for text, words in {
        f"BEGIN;\n{MASK}": "without COMMIT",
        "\\set ON_ERROR_STOP off\nUPDATE people SET id = NULL;": ".sql:2: null value",
    }.items():
        copy.mask_file("app").write_text(text)
        said = " ".join(copy.refresh(code=1).stderr.split())
        assert words in said
        assert "real " not in said
        assert execute(admin_of(copy), NAMES) == ["Größe"]


def a_killed_refresh_goes_on(copy: StagingCopy) -> None:
    """The mask changes after the first kill, when the data has been masked but is not in place."""
    admin = admin_of(copy)
    for step, name in (("stop PostgreSQL", "first"), ("start postgres-1", "Müller")):
        copy.mask_file("app").write_text(f"UPDATE people SET name = '{name}'", encoding="latin-1")
        process = copy.start(*copy.restore_words, "--refresh")
        assert process.stderr is not None
        assert any(line.startswith(step) for line in process.stderr)
        process.kill()
        process.communicate()
    copy.run("restore", str(copy.file))
    assert reconnecting(lambda: execute(admin, NAMES)) == ["Müller"]
    assert execute(admin, "SELECT max(id) FROM public.people") == [31]


def the_library_refreshes_it(copy: StagingCopy) -> None:
    dsn, mask = copy.dsn("--with-password"), copy.mask_file("app")
    mask.write_text("UPDATE people SET name = 'last'")
    original = pgstead.open(copy.original.file)
    assert original.restore_as(copy.name, latest=True, mask=mask, refresh=True).file == copy.file
    assert execute(dsn, NAMES) == ["last"]
    assert copy.json(*copy.restore_words, "--refresh")["file"] == str(copy.file)
    assert copy.plan() == {}
