"""The agent's task that notes whose logins the server or its poolers keep refusing.

Only the log shows that: no statistic counts a refused login. The note has a series of refusals for
each role or database, also of the statements that a pool's spoiled connection refuses.
`health/checks.py` decides which of them matter.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.common.files import write_durably
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.limits import REFUSALS_GAP
from pgstead.agent.health.queries import REFUSALS_FILE
from pgstead.agent.postgres.log_search import LogSearch

_PAUSE, _MOST_SERIES = 30.0, 200

# After "failed: ", libpq quotes another server, for example to a subscription.
_FATAL, _NAME = r"(?<!failed: )FATAL:  (?:\w{5}: )?", '"(.{1,63}?)"'

_NO_FAILED_LOGIN = (
    # A session that has served ends.
    "terminating |canceling |connection to client lost|postmaster exited|lost connection to",
    # Anybody can cause these, without a password (backend_startup.c, auth*.c, pqformat.c).
    r'(?:\w+ )?authentication failed for user "|role "|no pg_hba.conf entry|pg_hba.conf rejects',
    "connection requires a valid|client (?:certificates|selected|uses|requires an) |empty password",
    r"unsupported frontend|no PostgreSQL user name|received unencrypted|expected \w+ response",
    "invalid (?:startup|password) packet|invalid (?:frontend |string in )?message",
    r'invalid value for parameter "replication"|\w+ data left in message|[^"]*SCRAM',
    # Other checks report a server that is down or full, an unusable database, and replication.
    "the database system is|sorry, too many|remaining connection slots|number of requested standby",
    'database "|database locale|cannot connect to invalid database|archive command',
    r'[^"]*(?:WAL|primary server|(?:to|from) primary|system identifier)|\w+ timeline',
    "could not restore file",
    r"conversion between \w+ and MULE_INTERNAL",  # pgstead's own visit of such a database
)
"""How PostgreSQL's other FATAL lines begin. A login trigger may use any single one of the words."""

# A client that is refused without TLS may be one that tries with it next, or has just tried.
_REFUSALS = {
    "password": f"{_FATAL}password authentication failed for user {_NAME}$",
    "expired": f"DETAIL:  User {_NAME} has an expired password[.]$",
    "nologin": f"{_FATAL}role {_NAME} is not permitted to log in$",
    "hba": (
        f'{_FATAL}(?:no pg_hba.conf entry|pg_hba.conf rejects connection) for host "[^"]*",'
        f' user {_NAME}, database ".*", SSL '
        "(?:on|encryption)$"
    ),
    "connect": f"{_FATAL}permission denied for database {_NAME}$",
    "closed": f"{_FATAL}database {_NAME} is not currently accepting connections$",
    "missing": f"{_FATAL}database {_NAME} does not exist$",
    "role_limit": f"{_FATAL}too many connections for role {_NAME}$",
    "database_limit": f"{_FATAL}too many connections for database {_NAME}$",
    # A login trigger, a missing library or an option of the client, in any words.
    "error": rf"{_FATAL}(?!\w{{5}}: |{'|'.join(_NO_FAILED_LOGIN)})()",
    # The first lines of the pooler's queries. They are logged as a STATEMENT only after an error.
    "pooler": (
        r"STATEMENT:  (?:SELECT .* pgbouncer\.secret_of\(\$1\)"
        r"|select encode\(sha256\(convert_to\(\(select coalesce\(string_agg\($)()"
    ),
}

_BY_POOLER = (
    r"LOG:  (?:\w{5}: )?the pooler refused logins: (\d{1,9})"
    f" for (password|expired|nologin|privileged|allow_from), of role {_NAME}$"
)
"""What `pooler/refusals.py` has the server log."""

_ERROR = r"ERROR:  (?:\w{5}: )?"

_SPOILED = {
    "read_only": f"{_ERROR}cannot execute .{{1,63}} in a read-only transaction$",
    "prepared": (
        f"{_ERROR}(?:cached plan must not change result type"
        f"|prepared statement {_NAME} (?:does not exist|already exists))$"
    ),
}
"""What one client leaves on a pool's connection makes the statements of the next ones fail."""

_CLIENT = r"\] (.{1,63}@.{1,63}?) ERROR:  "
"""The role and the database, if `log_line_prefix` has them as in `tuning: auto`."""


@task("refused-logins")
def run_refused_logins(agent: Agent, settings: Mapping[str, Any]) -> None:
    logins = RefusedLogins(agent.member.data, agent.member.sockets, **settings)
    while True:
        agent.pause(_PAUSE)
        try:
            logins.update(time.time())
        except OSError as error:
            agent.report(agent.task, error=f"cannot look for refused logins: {error}")
        else:
            agent.report(agent.task, error=None)


class RefusedLogins:
    """`log` is for `LogSearch`."""

    def __init__(self, data: str, sockets: str, **log: str) -> None:
        patterns = (*_REFUSALS.values(), *_SPOILED.values(), _BY_POOLER)
        self._log = LogSearch("|".join(patterns), data, **log)
        self._standby_signal = f"{data}/standby.signal"
        self._file = f"{sockets}/{REFUSALS_FILE}"
        self._series: dict[tuple[str, str], dict[str, Any]] = {}

    def update(self, now: float) -> None:
        had_any = bool(self._series)
        current = {
            key: series
            for key, series in self._series.items()
            if now - series["last"] < REFUSALS_GAP
        }
        for (cause, name), count in self._new_refusals().items():
            new = {"cause": cause, "name": name, "first": now, "count": 0}
            series = current.setdefault((cause, name), new)
            series.update(last=now, count=series["count"] + count)
        if os.path.exists(self._standby_signal):  # these must not count after its promotion
            current = {key: series for key, series in current.items() if key[0] != "read_only"}
        longest = sorted(current, key=lambda key: -current[key]["count"])[:_MOST_SERIES]
        self._series = {key: current[key] for key in longest}
        if had_any or self._series:
            text = json.dumps(list(self._series.values()), ensure_ascii=False)
            with suppress(OSError):  # the folder goes with the server's unit
                write_durably(self._file, text, only_writer=True, sync=False)

    def _new_refusals(self) -> Counter[tuple[str, str]]:
        """How many there were, by their cause and the role or database."""
        counts: Counter[tuple[str, str]] = Counter()
        for line in self._log.new_lines():
            if match := re.search(_BY_POOLER, line):
                counts[match[2], match[3]] += int(match[1])
                continue
            for cause, pattern in _SPOILED.items():
                if re.search(pattern, line):
                    client = re.search(_CLIENT, line)
                    counts[cause, client[1] if client else ""] += 1
            for cause, pattern in _REFUSALS.items():
                if match := re.search(pattern, line):
                    counts[cause, match[1]] += 1
                    if cause == "expired":  # the line before has called the password wrong
                        counts["password", match[1]] -= 1
                    break
        return +counts
