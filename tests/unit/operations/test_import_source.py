"""The source's URL, as people keep it."""

from __future__ import annotations

from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from pgstead.certificates import make_authority
from pgstead.clusters.imports.sides import source_of
from pgstead.errors import SpecError
from pgstead.operations.imports.ends import _decrypted, given_url, refuse_url

URL = "postgresql://admin:s3cret%40@old:5433/shop"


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
        (f"{URL}?sslmode=require&schema=public", "has schema,"),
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


def test_a_url_is_no_argument() -> None:
    with pytest.raises(SpecError, match="must not be an argument"):
        refuse_url(Path(URL))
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
