"""A log is searched for why a server ended, or did not take a setting."""

from __future__ import annotations

import pytest

from pgstead.clusters.postgres import server_log

STAMP = "2026-03-04 05:06:07.089 UTC [17]"


def test_why_a_server_ended_with_what_led_to_it() -> None:
    log = [
        f'{STAMP} LOG:  invalid value for parameter "TimeZone": "Europe/Berln"',
        f'{STAMP} FATAL:  configuration file "/x/postgresql.conf" contains errors',
        "2026-03-04 05:06:08 ERROR: postmaster is not running",
        f'{STAMP} FATAL:  password authentication failed for user "app"',
    ]
    assert server_log.why_it_ended(log) == (
        'invalid value for parameter "TimeZone": "Europe/Berln"',
        'configuration file "/x/postgresql.conf" contains errors',
    )


def test_postgresqls_hint_is_told_as_well() -> None:
    log = [
        f"{STAMP} FATAL:  could not map anonymous shared memory: Cannot allocate memory",
        f"{STAMP} HINT:  This error usually means that there is not enough memory.",
        f"{STAMP} LOG:  database system is shut down",
    ]
    assert server_log.why_it_ended(log) == (
        "could not map anonymous shared memory: Cannot allocate memory",
        "This error usually means that there is not enough memory.",
    )


@pytest.mark.parametrize(
    "words",
    [
        "the database system is starting up",
        "terminating connection due to administrator command",
        'no pg_hba.conf entry for host "127.0.0.1", user "x", database "y", no encryption',
        "sorry, too many clients already",
        'role "x" does not exist',
    ],
)
def test_what_ended_a_session_is_no_reason(words: str) -> None:
    assert server_log.why_it_ended([f"{STAMP} FATAL:  {words}"]) == ()


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("work_mem", "Removing integer parameter=work_mem from the config due to the invalid"),
        ("jot", "Removing invalid parameter `jot` from postgresql.parameters"),
        ("timezone", 'invalid value for parameter "TimeZone": "Europe/Berln"'),
        ("max_wal_senders", "Value=1 of parameter=max_wal_senders is too low, increasing to 3"),
    ],
)
def test_what_was_said_against_a_parameter(name: str, said: str) -> None:
    log = [
        f"2026-03-04 05:06:07,089 WARNING: {said}",
        f'{STAMP} LOG:  parameter "{name}" removed from configuration file, reset to default',
    ]
    assert server_log.objection_to(log, name) == said
    assert server_log.objection_to(log, "other") == ""
