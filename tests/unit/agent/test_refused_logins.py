"""Which of PostgreSQL's FATAL lines stand for a login that has failed."""

import json
from pathlib import Path

import pytest

from pgstead.agent.health.queries import REFUSALS_FILE
from pgstead.agent.postgres.refused_logins import RefusedLogins

FAILED_LOGINS = (
    "this database is closed for maintenance",
    "client connection refused: change your password",
    'relation "connection_log" does not exist',
    'could not access file "gone": No such file or directory',
    'unrecognized configuration parameter "serach_path"',
)

OTHERS = (
    "terminating connection due to idle-session timeout",
    "connection to client lost",
    "canceling authentication due to timeout",
    "the database system is starting up",
    "sorry, too many clients already",
    "unsupported frontend protocol 65363.19778: server supports 3.0 to 3.0",
    "no PostgreSQL user name specified in startup packet",
    "expected SASL response, got message type 88",
    "malformed SCRAM message",
    "insufficient data left in message",
    'Peer authentication failed for user "root"',
    'role "root" does not exist',
    'no pg_hba.conf entry for host "10.0.0.7", user "shop", database "shop", no encryption',
    "could not receive data from WAL stream: SSL connection has been closed unexpectedly",
    "could not send end-of-streaming message to primary: no COPY in progress",
    'could not connect to the primary server: connection failed: FATAL:  role "x" is unknown',
    "highest timeline 1 of the primary is behind recovery timeline 2",
    "archive command failed with exit code 126",
)


@pytest.mark.parametrize("code", ["", "XX000: "], ids=["default", "verbose"])
def test_only_failed_logins_are_counted(tmp_path: Path, code: str) -> None:
    log, note = tmp_path / "log", tmp_path / REFUSALS_FILE
    logins = RefusedLogins(str(tmp_path), str(tmp_path), file=str(log))

    def counted(text: str) -> int:
        with log.open("a") as file:
            file.write(f"2027-01-05 17:00:00.123 UTC [7] shop@shop FATAL:  {code}{text}\n")
        logins.update(0.0)
        return sum(series["count"] for series in json.loads(note.read_text()))

    for count, text in enumerate(FAILED_LOGINS, start=1):
        assert counted(text) == count, text
    for text in OTHERS:
        assert counted(text) == len(FAILED_LOGINS), text
