"""Each driver's string, read by that driver's own parser."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import dj_database_url
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import create_engine

from pgstead.connection import Connection, Endpoint
from pgstead.drivers import Driver, advice, connection_string, variables
from pgstead.operations.connect.client_files import _quoted

ODD = ("app", "Kunden Daten", "a+b", "50%25", "ä/ö?x=1&y#2", 'it\'s "$so`"', "a@b:c,d", "\\x")
ONE, THREE = [("10.0.0.1", 5000)], [(f"10.0.0.{n}", 5000) for n in (1, 2, 3)]
MIXED = [("10.0.0.1", 5000), ("10.0.0.2", 6000)]
SIX = [("2001:db8::11", 5000), ("db2.example.org", 5000), ("2001:db8::13", 5000)]

Hosts = list[tuple[str, int]]


def connection(hosts: Hosts, odd: str = "app", **options: str) -> Connection:
    endpoint = Endpoint(hosts, options=tuple(options.items()))
    return Connection(endpoint, odd, odd, Path(f"/{odd}/ca.crt"), Path(f"/{odd}/pass"), odd)


def for_libpq(made: Connection, driver: Driver) -> dict[str, str]:
    """What arrives at libpq."""
    text = connection_string(made, driver, with_password=True)
    if driver is Driver.SQLALCHEMY:
        engine = create_engine(text)
        found = dict(engine.dialect.create_connect_args(engine.url)[1])
    elif driver is Driver.DJANGO:
        read = dj_database_url.parse(text)
        names = {key.lower(): read[key] for key in ("USER", "PASSWORD", "HOST", "PORT")}
        found = {**names, "dbname": read["NAME"], **read["OPTIONS"]}
    else:
        found = dict(conninfo_to_dict(text))
    return {key: str(value) for key, value in found.items()}


@pytest.mark.parametrize("driver", [Driver.LIBPQ, Driver.SQLALCHEMY, Driver.DJANGO])
@pytest.mark.parametrize("hosts", [ONE, THREE, MIXED, SIX, SIX[:1]])
def test_libpq_gets_every_part_and_the_timeouts(driver: Driver, hosts: Hosts) -> None:
    for odd in ODD:
        got = for_libpq(connection(hosts, odd), driver)
        assert (got["user"], got["password"], got["dbname"]) == (odd, odd, odd)
        assert (got["sslmode"], got["sslrootcert"]) == ("verify-full", f"/{odd}/ca.crt")
        assert got["host"].split(",") == [host for host, _ in hosts]
        ports = [str(port) for _, port in hosts]
        assert ports in (got["port"].split(","), [got["port"]] * len(hosts))
        assert (got["connect_timeout"], got["tcp_user_timeout"]) == ("2", "1000")


def test_the_stack_files_timeouts_win_but_never_cut_a_load() -> None:
    made = connection(THREE, connect_timeout="7", tcp_user_timeout="9000")
    assert for_libpq(made, Driver.LIBPQ)["tcp_user_timeout"] == "9000"
    assert for_libpq(made, Driver.DUMP)["connect_timeout"] == "7"
    assert "tcp_user_timeout" not in for_libpq(made, Driver.DUMP)
    assert "&connectTimeout=7&" in connection_string(made, Driver.JDBC, with_password=False)
    assert "timeout" not in connection_string(made, Driver.ASYNCPG, with_password=False)


@pytest.mark.parametrize("driver", Driver)
def test_no_password_unless_asked_for(driver: Driver) -> None:
    made = replace(connection(THREE), password="sesame:")
    said = (
        connection_string(made, driver, with_password=False),
        *advice(made, driver, with_password=False),
    )
    assert "sesame" not in str(said)
    needs_help = driver in (Driver.JDBC, Driver.NODE, Driver.ASYNCPG)
    assert ("--with-password" in str(said)) == needs_help


def test_an_ipv6_address_has_brackets_in_urls_and_escaped_colons_in_a_passfile() -> None:
    made = connection(SIX[:1])
    for driver in (Driver.JDBC, Driver.NODE, Driver.ASYNCPG):
        assert "[2001:db8::11]:5000/app" in connection_string(made, driver, with_password=False)
    assert variables(made, Driver.LIBPQ)["PGHOST"] == "2001:db8::11"
    assert made.passfile_lines() == "2001\\:db8\\:\\:11:5000:*:app:app\n"


def test_node_gets_one_host_and_is_told_what_to_set_up() -> None:
    assert variables(connection(THREE), Driver.NODE)["PGHOST"] == "10.0.0.1"
    assert "@10.0.0.1:5000/app?" in variables(connection(THREE), Driver.NODE)["DATABASE_URL"]
    assert "virtual_ip" in str(list(advice(connection(THREE), Driver.NODE, with_password=True)))
    assert "virtual_ip" not in str(list(advice(connection(ONE), Driver.NODE, with_password=True)))


def test_without_a_load_balancer_the_driver_looks_for_the_leader() -> None:
    made = replace(connection(THREE), endpoint=Endpoint(THREE, "primary"))
    assert "targetServerType=primary" in connection_string(made, Driver.JDBC, with_password=False)
    assert variables(made, Driver.LIBPQ)["PGTARGETSESSIONATTRS"] == "primary"


@pytest.mark.parametrize("odd", ODD)
def test_a_shell_reads_the_environment_file_as_it_was_meant(odd: str) -> None:
    script = f'value={_quoted(odd)}\nprintf %s "$value"'
    assert subprocess.check_output(["sh", "-c", script], text=True) == odd


def test_a_login_at_the_only_pooler_outlasts_a_pause() -> None:
    def timeout(hosts: Hosts, **options: str) -> str:
        made = connection(hosts, **options)
        pooled = replace(made, endpoint=replace(made.endpoint, pooled=True))
        return for_libpq(pooled, Driver.LIBPQ)["connect_timeout"]

    assert (timeout(ONE), timeout(THREE), timeout(ONE, connect_timeout="7")) == ("120", "2", "7")
