"""The parser of URLs reads what users write, and shows no password, however it is misspelled."""

import base64

import pytest

from pgstead.agent.common.urls import parse_url, safe_url, url_secrets


def test_a_url_is_taken_apart() -> None:
    url = parse_url("HTTPS://me%40corp:p%21@ss@Hooks.example.org:8443/a@b/c?key=1#top")
    assert (url.scheme, url.host, url.port) == ("https", "Hooks.example.org", 8443)
    assert (url.user, url.password) == ("me@corp", "p!@ss")
    assert url.without_login == "https://Hooks.example.org:8443/a@b/c?key=1"
    assert url.basic_authorization == f"Basic {base64.b64encode(b'me@corp:p!@ss').decode()}"


def test_a_url_without_a_login_has_no_secret() -> None:
    url = parse_url("http://[2001:db8::1]:3128")
    assert (url.host, url.port, url.basic_authorization) == ("2001:db8::1", 3128, None)
    assert url_secrets("http://[2001:db8::1]:3128") == []


def test_a_url_of_postgresql_is_read_as_libpq_reads_it() -> None:
    url = parse_url("postgresql://app:a#b?c@db1:5433,[::1],db3/shop?sslmode=require")
    assert (url.password, url.host, url.port) == ("a#b?c", "db1", 5433)
    assert safe_url("postgresql://app:a#b?c@db1,db2/shop") == "postgresql://***@db1,db2/shop"


@pytest.mark.parametrize("scheme", ["https://", "postgresql://", "https:/", ""])
@pytest.mark.parametrize(
    "rest",
    [
        *(f"me:4711{sign}4712@server/x" for sign in [*"@/#?%[] \n\udcff:,", "@/", "@#", "@?"]),
        *(f"me:a4711{sign}4712@server/x" for sign in "@/#?"),
        "me@corp:a4711@server/x",
        "a4711@server/x",
        "me:a4711@server:port/x",
        "me:a4711@server:99999/x",
        "me:a4711@[::1/x",
        "me:a4711",
        "server/x?password=4711&sslmode=require",
    ],
)
def test_neither_the_safe_form_nor_an_error_has_the_password(scheme: str, rest: str) -> None:
    try:
        shown = f"{parse_url(scheme + rest)}"
    except ValueError as error:
        shown = str(error)
    assert "471" not in shown + safe_url(scheme + rest)


@pytest.mark.parametrize(
    ("url", "secrets"),
    [
        ("http://me:p%21ss@proxy:3128", {"p%21ss", "p!ss", "bWU6cCFzcw=="}),
        ("http://me:pa/ss@proxy:3128", {"pa/ss"}),
        ("https://token@index/simple", {"token"}),
        ("postgresql://db/shop?sslpassword=a%20b&password=c", {"a%20b", "a b", "c"}),
    ],
)
def test_the_secrets_of_a_url_are_found_in_each_form(url: str, secrets: set[str]) -> None:
    assert secrets <= set(url_secrets(url))
