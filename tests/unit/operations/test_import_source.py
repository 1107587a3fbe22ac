"""The source's URL, as people keep it."""

from __future__ import annotations

import random
import re
from pathlib import Path

import psycopg
import pytest
from cryptography.hazmat.primitives import serialization

from pgstead import redaction
from pgstead.certificates import make_authority
from pgstead.clients.postgres.bounded import BoundedConnection
from pgstead.clusters.imports.sides import source_of
from pgstead.clusters.source.server import session
from pgstead.errors import PgsteadError, SpecError
from pgstead.operations.imports.ends import _decrypted, given_url, refuse_url
from pgstead.spec.source_url import libpq_parameters, parse_url

URL = "postgresql://admin:s3cret%40@old:5433/shop"

FORMS = (
    "postgresql://{user}:{password}@old:5433/shop?sslmode=require",
    "postgis://{user}:{password}@old",
    "postgresql://{user}%3A{password}@old/shop",
    "postgresql://{user}@old/shop?password={password}",
    "postgresql://{user}@old/shop&password={password}",
    "jdbc:postgresql://old/shop?user={user}&password={password}&ssl=true",
    "host=old user={user} password={password} dbname=shop",
    "Host=old;Username={user};Password={password};Database=shop",
    "psql postgresql://{user}:{password}@old/shop",
    "PGPASSWORD={password} psql -h old -U {user} shop",
)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        f"{URL}\r\n",
        f"# the old server\nexport PGSTEAD_SOURCE='{URL}'\n",
        f'DATABASE_URL = "{URL}"',
        URL.replace("postgresql", "postgresql+psycopg2"),
        "jdbc:postgresql://old:5433/shop?user=admin&password=s3cret%40",
        "host=old port=5433\nuser=admin password='s3cret@' dbname=shop\n",
        f"psql '{URL}'",
        URL.replace("postgresql", "postgis"),
        f"{URL}?schema=public&connection_limit=5",
        "PGPASSWORD=s3cret@ psql -h old -p5433 --username=admin shop",
        "export PGHOST=old\nPGPORT=5433\nPGUSER=admin\nPGPASSWORD='s3cret@'\nPGDATABASE=shop",
        "Host=old;Port=5433;Username=admin;Password=s3cret@;Database=shop;Maximum Pool Size=9;",
        "DB=\"Server=old:5433; User Id=admin; Password='s3cret@'; Database=shop\"",
        "DRIVER={PostgreSQL Unicode};SERVER=old;PORT=5433;UID=admin;PWD={s3cret@};DATABASE=shop",
        "pgsql:host=old;port=5433;dbname=shop;user=admin;password=s3cret@",
        'PG:"host=old port=5433 user=admin password=s3cret@ dbname=shop"',
    ],
)
def test_each_spelling_names_the_same_source(tmp_path: Path, text: str, encoding: str) -> None:
    (tmp_path / "url").write_text(text, encoding)
    found = source_of(given_url(tmp_path / "url") or "")
    login = {"user": "admin", "password": "s3cret@", "dbname": "shop"}
    assert found.parameters == {"host": "old", "port": "5433", **login}


@pytest.mark.parametrize(
    ("url", "words"),
    [
        (f"{URL}?sslmode=require&sslfactory=own", "has sslfactory,"),
        ("host=old user= password=s3cret", "a part of another value"),
        ("Host=old;Username=admin;Password=a;s3cret=b", "has a parameter,"),
        ("postgresql://admin:s3cret@x@old/shop", "cannot be read"),
        ("postgresql://admin@old:s3cret@old/shop", "cannot be read"),
        ("postgresql://admin:s3cret/shop", "cannot be read"),
        ("postgresql://admin:a@s3cret/x@old/shop", "cannot be read"),
        ("postgresql://admin:s3cret/x@old/shop", "cannot be read"),
        ("postgresql://admin:s3cret%@old/shop", "cannot be read"),
        ("postgresql://old/shop", "names no user"),
    ],
)
def test_an_error_does_not_quote_the_password(url: str, words: str) -> None:
    with pytest.raises(SpecError, match=words) as raised:
        source_of(url)
    assert "s3cret" not in f"{raised.value.message} {raised.value.hint}"


def test_what_other_drivers_say_about_tls_is_kept() -> None:
    text = (
        """Host=a:1,b;Port=2;Username=me;Password="x;""y";SSL Mode=VerifyFull;Root Certificate=ca"""
    )
    assert libpq_parameters(text) == {
        "host": "a,b",
        "port": "1,2",
        "user": "me",
        "password": 'x;"y',
        "sslmode": "verify-full",
        "sslrootcert": "ca",
    }


@pytest.mark.parametrize("form", FORMS)
def test_no_error_holds_a_part_of_any_password(form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The parts are too short to be redacted. A failed login quotes all that it was given."""

    def refuse(**given: object) -> None:
        raise psycopg.OperationalError(str({**given, "password": ""}))

    def by_import(text: str) -> None:
        side = source_of(text)
        with side.database(side.parameters.get("dbname", "postgres")):
            pass

    def by_follow(text: str) -> None:
        with session(parse_url(text)):
            pass

    monkeypatch.setattr(psycopg, "connect", refuse)
    monkeypatch.setattr(BoundedConnection, "connect", refuse)
    monkeypatch.setattr(redaction, "remember", lambda _: None)
    draw = random.Random(form)
    for _ in range(500):
        parts = [draw.choice([*"@@//::?&=;#%, '\"\\[]{}$-", "zq", "zq", "97"]) for _ in range(6)]
        password = "zq".join(["", *parts[: draw.randint(1, 6)], ""])[draw.choice((0, 2)) :]
        text = form.format(user=draw.choice(["me", "me@corp", ""]), password=password)
        for read in (by_import, by_follow):
            with pytest.raises((PgsteadError, ValueError)) as raised:
                read(text)
            said = f"{raised.value} {getattr(raised.value, 'hint', '')}"
            assert not re.search("zq|97", said), text


@pytest.mark.parametrize("text", [URL, f"psql '{URL}'", "Host=old;Password=s3cret"])
def test_a_url_is_no_argument(text: str) -> None:
    with pytest.raises(SpecError, match="must not be an argument"):
        refuse_url(Path(text))
    refuse_url(Path("postgres/pgstead.yaml"))


def test_several_hosts_are_shown_with_their_ports() -> None:
    assert str(source_of("postgresql://admin@a:1,b:2/shop")) == "a:1,b:2"


def test_the_members_get_a_key_that_needs_no_password() -> None:
    plain = make_authority("client", "test").key or ""
    locked = serialization.load_pem_private_key(plain.encode(), None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"s3cret"),
    )
    assert _decrypted(locked.decode(), "s3cret") == _decrypted(plain, "s3cret") == plain
    with pytest.raises(SpecError, match="does not open its sslkey"):
        _decrypted(locked.decode(), "another")
