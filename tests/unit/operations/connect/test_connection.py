"""The libpq URI that a client is given, read by libpq itself."""

from __future__ import annotations

from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from pgstead.connection import Connection, Endpoint

ODD = ("Kunden Daten", "a+b", "100%", "50%25", "ä/ö?x=1&y#2", 'it\'s "so"', "a@b:c,d", "\\x")
"""Texts that are something else in a URI unless they are escaped."""


def connection(
    options: tuple[tuple[str, str], ...] = (),
    *,
    role: str = "app",
    database: str = "app",
    folder: str = "/x",
    password: str = "secret",
) -> Connection:
    endpoint = Endpoint([("10.0.0.1", 5432)], options=options)
    files = Path(folder, "ca.crt"), Path(folder, "app.pgpass")
    return Connection(endpoint, role, database, *files, password)


def test_nothing_but_what_is_needed_stands_in_it() -> None:
    expected = "postgresql://app@10.0.0.1:5432/app?sslmode=verify-full"
    assert connection().uri() == f"{expected}&sslrootcert=/x/ca.crt&passfile=/x/app.pgpass"


def test_a_clusters_timings_for_clients_are_libpqs_parameters() -> None:
    options = (("connect_timeout", "3"), ("tcp_user_timeout", "8000"))
    assert connection(options).uri().endswith("&connect_timeout=3&tcp_user_timeout=8000")


@pytest.mark.parametrize("odd", ODD)
def test_libpq_reads_every_part_as_it_was_meant(odd: str) -> None:
    made = connection(role=odd, database=odd, folder=f"/home/{odd}", password=odd)
    read = conninfo_to_dict(made.uri())
    assert (read["user"], read["dbname"]) == (odd, odd)
    assert (read["host"], read["port"]) == ("10.0.0.1", "5432")
    assert read["sslrootcert"] == str(made.ca)
    assert read["passfile"] == str(made.passfile)
    assert conninfo_to_dict(made.uri(with_password=True))["password"] == odd
