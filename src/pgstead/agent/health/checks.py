"""Whether a PostgreSQL server that runs also serves its applications.

This is the one list for `status`, the console, alerts and `pgstead-host`. A check is a pure
function of the facts of `queries.py`. Its limits are in `limits.py`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.common.units import counted, format_size, rough_span, some
from pgstead.agent.health.finding import (
    AGENT_CHECK,
    NOTICE,
    PASSWORD,
    PROBLEM,
    UNCHECKED,
    WARNING,
    Finding,
)
from pgstead.agent.health.limits import (
    A_DAY,
    BLOCKED_SECONDS,
    FORGOTTEN_SECONDS,
    LASTING_REFUSALS,
    LEAST_TEMPORARY,
    MANY_LOCKS,
    MANY_MEMBERS,
    MANY_REFUSALS,
    MUCH_TEMPORARY,
    NEARLY_ALL,
    OLD_IDS,
    OLD_TRANSACTION,
    PASSWORD_NOTICE,
    POOLER_SECONDS,
    READER_FAILING,
    READER_GONE,
    READER_RETRY,
    STANDBY_LAG,
)
from pgstead.agent.health.problems import copied_table, how_to_drop, is_subscribers, slot_findings
from pgstead.agent.postgres.lock_table import lock_capacity, locks_to_set
from pgstead.agent.postgres.standby_settings import ALIAS

Row = Mapping[str, Any]

ALL_IDS = 2**31 - 3_000_000
"""The age of transaction or multixact ids at which writes end."""

_OLD_HOLDER = 50_000_000
"""What has seen fewer transactions begin does not keep vacuum from freezing."""

_ALL_MEMBER_FILES = 82040
"""Files in pg_multixact/members for 2^32 members (multixact.c)."""

_NO_WORKER = "cannot connect or keeps failing, and its publisher keeps WAL for it"
_NO_TIME = "it is locked, or there was no time"
_UNREPLICATED = ("off", "local", "false", "no", "0")
"""Values of synchronous_commit that wait for no standby."""
_INVALID_DATABASE = -2
"""In pg_database.datconnlimit."""

LOGINS = "logins"

COLLATIONS, UNSEEN_COLLATIONS = "collations", "unseen collations"
"""Keys: a server sorts differently from the indexes; not all of its databases were asked."""

_SORTS_DIFFERENTLY = "it sorts text differently from the indexes, so queries may miss rows"

_REFUSALS = {
    "password": ("of role", "the password is wrong"),
    "no_password": ("of role", "it has no password"),
    "md5": ("of role", "the password is wrong, or is stored as MD5 and must be set again"),
    "nologin": ("of role", "it has NOLOGIN"),
    "hba": ("of role", "pg_hba.conf does not allow them"),
    "allow_from": ("of role", "the pooler's allow_from does not include the client"),
    "privileged": ("of role", "the pooler takes no role with SUPERUSER or REPLICATION"),
    "role_limit": ("of role", "it has CONNECTION LIMIT 0"),
    "connect": ("to database", "the role lacks CONNECT"),
    "closed": ("to database", "it has ALLOW_CONNECTIONS false"),
    "missing": ("to database", "it does not exist"),
    "database_limit": ("to database", "it has CONNECTION LIMIT 0"),
}
"""Whose logins they are, and why they are refused, by the causes of `refused_logins.py`."""

_SPOILED = {
    "read_only": ("writes", "their transactions were read-only", "a client's SET"),
    "prepared": ("prepared statements", "they were outdated or mixed up", "a prepared statement"),
}
"""What fails, why, and what may have stayed on the pooler's connections, by the other causes."""


@dataclass(frozen=True)
class CheckedServer:
    """`file` is the stack file, for next steps. `free` are the bytes left on its fullest disk."""

    machine: str
    facts: Row
    file: object
    free: int | None = None

    def inspect(self, what: str, options: str = "") -> str:
        return f"`pgstead inspect {what} {self.file} {options}".rstrip() + "`"

    def end(self, pid: int, how: str = "terminate") -> str:
        options = f"--machine {self.machine} --{how} {pid}"
        return f"{self.inspect('activity', options)} ends it"

    def session(self, pid: int) -> str:
        """Who that is, in words."""
        one = next((one for one in self.facts["sessions"] if one["pid"] == pid), None)
        if one is None:
            return f"process {pid}"
        names = (
            f"{key} {shown_name(one[key])}"
            for key in ("role", "database", "application")
            if one[key]
        )
        kind = "session" if one["client"] else one["kind"]
        return f"{kind} {pid} ({', '.join((*names, one['state'] or 'running'))})"


def harmless(text: str) -> str:
    """Users' text without what a terminal or a chat would act on."""
    return "".join(one if one.isprintable() and one not in "`<>" else "?" for one in text)


def shown_name(name: str) -> str:
    """A user's name of something, quoted as in SQL unless it is a plain word."""
    plain = name.isidentifier() and name.isascii() and name.islower()
    return name if plain else quote_ident(harmless(name))


def _is_on(setting: str | None) -> bool:
    """In any of PostgreSQL's spellings."""
    return (setting or "").lower().startswith(("on", "t", "y", "1"))


def _check_connections(server: CheckedServer) -> Iterator[Finding]:
    settings, users = server.facts["settings"], server.facts["users"]
    reserved = sum(int(settings[f"{one}reserved_connections"]) for one in ("", "superuser_"))
    used, most = sum(one["count"] for one in users), int(settings["max_connections"]) - reserved
    if used >= NEARLY_ALL * most:
        top = max(users, key=lambda one: one["count"])
        level = f"all {most}" if used >= most else f"{used} of {most}"
        yield Finding(
            f"{level} connections are in use, {top['count']} of them by role"
            f" {shown_name(top['role'] or '')} ({top['idle']} idle)",
            "connections",
            f"{server.inspect('activity')} lists them: make the applications' pools smaller, or"
            " raise max_connections",
        )
    elif used + (logins := server.facts.get("logins", 0)) >= NEARLY_ALL * most:
        yield Finding(
            f"{logins} of {most} connections are held by clients that have not completed a login",
            "connections",
            "`ps -f -C postgres` on its machine shows their addresses: stop those clients",
        )


def _check_connection_limits(server: CheckedServer) -> Iterator[Finding]:
    for kind in ("role", "database"):
        used: Counter[str] = Counter()
        for one in server.facts["users"]:
            used[one[kind]] += one["count"]
        for one in server.facts[f"{kind}s"]:
            count, most = used[one["name"]], one["most"]
            if most > 0 and count >= NEARLY_ALL * most:
                # A limit of one is there to keep a job from running twice.
                yield Finding(
                    f"{kind} {shown_name(one['name'])} uses {count} of the"
                    f" {counted(most, 'connection')} that it may have, and more are refused",
                    "connection_limit",
                    "raise its connection limit, or make the applications' pools smaller",
                    key=f"limit of {kind} {shown_name(one['name'])}",
                    severity=PROBLEM if count >= most > 1 else NOTICE,
                )


def _check_locks(server: CheckedServer) -> Iterator[Finding]:
    """Some waits are normal: for advisory locks, and those of CREATE INDEX CONCURRENTLY."""
    waits = {one["pid"]: one for one in server.facts["waits"]}
    long = [one for one in waits.values() if one["seconds"] >= BLOCKED_SECONDS]
    stuck = [
        one
        for one in long
        if one["locktype"] not in ("advisory", "virtualxid")
        and one["mode"] != "ShareUpdateExclusiveLock"
    ]
    if not long:
        return
    told = stuck or long
    roots = Counter(root for one in told for root in sorted(_root_blockers(one["pid"], waits)))
    by, step = "", f"{server.inspect('activity')} shows why"
    for root, _ in roots.most_common(1):
        if root:
            by, step = f" by {server.session(root)}", server.end(root)
        else:  # as pg_blocking_pids() calls it
            by = " by a prepared transaction"
            step = "find it in pg_prepared_xacts, and commit it or roll it back"
    longest = rough_span(max(one["seconds"] for one in told))
    who = f"{len(told)} sessions are" if told[1:] else f"session {told[0]['pid']} is"
    if logins := sum(one["login"] for one in told):
        by += f", {logins} of them" if told[1:] else ","
        by += " while logging in"
    words = f"{who} blocked for {'up to ' if told[1:] else ''}{longest}{by}"
    yield Finding(words, "locks", step, severity=PROBLEM if stuck else NOTICE)


def _root_blockers(pid: int, waits: Mapping[int, Row]) -> set[int]:
    """Those at the head of a session's queue, which wait for nobody themselves."""
    seen, ahead = {pid}, [pid]
    while ahead:
        new = set(waits.get(ahead.pop(), {}).get("blockers") or ()) - seen
        seen |= new
        ahead += new
    return {one for one in seen - {pid} if not waits.get(one, {}).get("blockers")}


def _check_commits(server: CheckedServer) -> Iterator[Finding]:
    waiting = [one["since"] for one in server.facts["sessions"] if one["wait_event"] == "SyncRep"]
    if waiting and max(waiting) >= BLOCKED_SECONDS:
        yield Finding(
            f"commits wait for a synchronous standby, the oldest for {rough_span(max(waiting))}",
            "commits",
            "bring a standby back, or see to its disk and network",
        )
    if server.facts.get("anyone_acknowledges"):  # its Patroni lacks patroni/standby_names.py
        yield Finding(
            "any receiver of WAL may acknowledge commits, which a failover would lose",
            "commits",
            f"bring a standby back, then run `pgstead up {server.file}` and restart each Patroni",
            key="acknowledgements",
        )
    if overrides := server.facts.get("unsafe_overrides"):
        yield Finding(
            f"ALTER SYSTEM has set {', '.join(overrides)}, so acknowledged commits can be lost",
            "commits",
            f"`pgstead up {server.file}` undoes that",
            key="overrides",
        )
    if overrides := server.facts.get("archive_overrides"):
        yield Finding(
            f"{' and '.join(overrides)} was changed by hand, so WAL from this server does not reach"
            " the backups, and its commits cannot be restored",
            "commits",
            f"`pgstead up {server.file}` undoes that; then run `pgstead backup {server.file}`",
            key="archive overrides",
        )
    for name in server.facts.get("namesakes", ()):
        yield Finding(
            f"another receiver of WAL has the name of the member {name}, which therefore has the"
            f" alias {name}{ALIAS}",
            "commits",
            "give it another application_name, which by default is a subscription's name; this"
            " ends an hour later",
            key=f"namesake {name}",
            severity=WARNING,
        )


def _check_transactions(server: CheckedServer) -> Iterator[Finding]:
    """The first session of a parallel pg_dump is idle for as long as the others work."""
    sessions = [one for one in server.facts["sessions"] if one["client"] and one["open"]]
    sessions.sort(key=lambda one: -one["open"])
    idle = [
        one
        for one in sessions
        if one["state"] == "idle in transaction" and one["application"] != "pg_dump"
    ]
    forgotten = [
        one for one in idle if one["open"] >= OLD_TRANSACTION and one["since"] >= FORGOTTEN_SECONDS
    ]
    told = (
        forgotten
        or [one for one in idle if one["since"] >= BLOCKED_SECONDS]
        or [one for one in sessions if one["open"] >= OLD_TRANSACTION]
    )
    if told:
        pid, others = told[0]["pid"], f", as do {len(told) - 1} more" if told[1:] else ""
        yield Finding(
            f"{server.session(pid)} keeps a transaction open for {rough_span(told[0]['open'])}"
            f"{others}, which holds its locks and holds vacuum back",
            "transactions",
            server.end(pid),
            severity=PROBLEM if forgotten else NOTICE,
        )


def _check_prepared(server: CheckedServer) -> Iterator[Finding]:
    old = [one for one in server.facts["prepared"] if one["seconds"] >= BLOCKED_SECONDS]
    if old:
        first, others = old[0], f", as are {len(old) - 1} more" if old[1:] else ""
        yield Finding(
            f"a transaction is prepared for {rough_span(first['seconds'])}{others}, which holds"
            " its locks and holds vacuum back",
            "prepared",
            _end_prepared(first),
            severity=PROBLEM if first["seconds"] >= FORGOTTEN_SECONDS else NOTICE,
        )


def _end_prepared(one: Row) -> str:
    name = quote_literal(harmless(one["gid"]))
    return f"run COMMIT or ROLLBACK PREPARED {name} in database {shown_name(one['database'])}"


def _check_wraparound(server: CheckedServer) -> Iterator[Finding]:
    """Autovacuum lets ids get as old as its settings say, which may be more than `OLD_IDS`."""
    facts = server.facts
    valid = [one for one in facts["databases"] if one["most"] != _INVALID_DATABASE]
    for key, ids, setting in (
        ("age", "transaction", "autovacuum_freeze_max_age"),
        ("mxid_age", "multixact", "autovacuum_multixact_freeze_max_age"),
    ):
        age, name = max((one[key], one["name"]) for one in valid)
        usual = int(facts["settings"][setting])
        is_problem = age >= min(max(OLD_IDS, 1.2 * usual), 0.95 * ALL_IDS)
        if is_problem or age >= max(OLD_IDS / 2, 1.2 * usual):
            end = "refuses writes" if age >= ALL_IDS else "will refuse writes at 100 %"
            yield Finding(
                f"database {shown_name(name)} has used {min(age * 100 // ALL_IDS, 100)} % of its"
                f" {ids} ids, and PostgreSQL {end} to avoid wraparound",
                "wraparound",
                _to_freeze(server),
                key=f"{ids} ids",
                severity=PROBLEM if is_problem else NOTICE,
            )
    share = facts["member_files"] / _ALL_MEMBER_FILES
    if share >= MANY_MEMBERS:
        yield Finding(
            f"multixacts use {share * 100:.0f} % of the space for their members, and at 100 %"
            " PostgreSQL refuses to lock rows",
            "wraparound",
            _to_freeze(server),
            key="multixact members",
        )


def _to_freeze(server: CheckedServer) -> str:
    """What holds vacuum back, and the next step."""
    facts = server.facts
    holders = [
        *(
            (one["age"], server.session(one["pid"]), server.end(one["pid"]))
            for one in facts["sessions"]
        ),
        *((one["age"], "a prepared transaction", _end_prepared(one)) for one in facts["prepared"]),
        *(
            (one["age"], f"replication slot {one['name']}", _release_slot(one))
            for one in facts["slots"]
        ),
    ]
    age, who, step = max(holders, default=(0, "", ""))
    vacuum = "run VACUUM as the superuser in each database"
    return f"{who} holds vacuum back: {step}; then {vacuum}" if age >= _OLD_HOLDER else vacuum


def _release_slot(slot: Row) -> str:
    if slot["logical"]:
        return f"let its subscriber catch up, or {how_to_drop(slot['name'])}"
    return "end the old transactions on its standby, or drop the slot"


def _check_settings(server: CheckedServer) -> Iterator[Finding]:
    facts = server.facts
    if _is_on(facts["read_only"]):
        yield Finding(
            "writes fail, since default_transaction_read_only is on",
            "read_only",
            f"take it out of `parameters`, if it is there, and run `pgstead up {server.file}`",
            key="read-only",
        )
    databases = (one for one in facts["databases"] if one["used"] and _is_on(one["read_only"]))
    if names := [shown_name(one["name"]) for one in databases]:
        yield Finding(
            f"writes to database {some(names, 3)} fail, since default_transaction_read_only is"
            " set for it or its owner",
            "read_only",
            "ALTER DATABASE or ALTER ROLE ... RESET ends that",
            key="read-only databases",
            severity=NOTICE,
        )
    for name in ("autovacuum", "track_counts"):
        if not _is_on(facts["settings"][name]):
            words = f"{name} is off, so tables grow and plans get worse"
            yield Finding(words, name, "turn it on in `parameters`", severity=NOTICE)


def _check_passwords(server: CheckedServer) -> Iterator[Finding]:
    """Letting a password expire is also a way to close an account, so the role must be in use."""
    facts = server.facts
    used = {series["name"] for series in _lasting_refusals(server) if series["cause"] == "expired"}
    if not facts["standby"]:
        used.update(one["role"] for one in facts["users"])
        used.update(one["owner"] for one in facts["databases"])
    for role in facts["roles"]:
        left, name = role["valid"], shown_name(role["name"])
        if left is not None and left < PASSWORD_NOTICE and role["name"] in used:
            when = f"expires in {rough_span(left)}" if left > 0 else "has expired"
            yield Finding(
                f"the password of role {name} {when}",
                PASSWORD,
                f"ALTER ROLE {name} VALID UNTIL extends it",
                key=f"password of {name}",
                severity=NOTICE if left > 0 else PROBLEM,
            )


def _lasting_refusals(server: CheckedServer) -> list[Row]:
    return [
        series
        for series in server.facts.get("refusals", ())
        if series["count"] >= MANY_REFUSALS and series["seconds"] >= LASTING_REFUSALS
    ]


def _check_refusals(server: CheckedServer) -> Iterator[Finding]:
    """If the role has just got a session, only some clients are refused.

    Of several causes for one name, the most frequent of those that refuse all is told.
    """
    log = f"`pgstead logs {server.file} {server.machine}`"
    by_key: dict[str, Finding] = {}
    for series in sorted(_lasting_refusals(server), key=lambda series: series["admitted"]):
        span = rough_span(series["seconds"])
        if series["cause"] == "pooler":
            yield Finding(
                f"the pooler has failed to read the roles' passwords for {span}, so it refuses"
                " logins or misses new passwords",
                LOGINS,
                f"`pgstead up {server.file}` restores its rights, and {log} shows the error",
                key="pooler logins",
            )
        elif series["cause"] == "error":
            yield Finding(  # without the error's words, which may hold a user's data
                f"{series['count']} sessions failed in {span}, as they do if a login trigger, a"
                " library or a setting fails at the login",
                LOGINS,
                f"the FATAL lines in {log} say why",
                key="failed sessions",
            )
        elif series["cause"] not in ("expired", *_SPOILED):  # other checks report those
            whose, why = _REFUSALS[series["cause"]]
            key = f"logins {whose} {shown_name(series['name'])}"
            finding = Finding(
                f"{series['count']} {key} were refused in {span}, since {why}",
                LOGINS,
                f"{log} shows them: let that client in, or correct or stop it",
                key=key,
                severity=NOTICE if series["admitted"] else PROBLEM,
            )
            by_key.setdefault(key, finding)
    yield from by_key.values()


def _check_spoiled_pools(server: CheckedServer) -> Iterator[Finding]:
    for series in _lasting_refusals(server):
        cause, client = series["cause"], harmless(series["name"])
        if cause not in _SPOILED or (cause == "read_only" and _is_on(server.facts["read_only"])):
            continue
        what, why, left = _SPOILED[cause]
        key = f"{what} of {client}" if client else what
        yield Finding(
            f"{series['count']} {key} failed in {rough_span(series['seconds'])}, since {why}",
            "statements",
            f"{left} may have stayed on the pooler's connections: end the role's sessions with"
            " pg_terminate_backend, or correct the statements that"
            f" `pgstead logs {server.file} {server.machine}` shows",
            key=key,
        )


def invalid_database(name: str) -> Finding:
    """The problem of a database that is neither there nor gone."""
    key = f"database {shown_name(name)}"
    text = f"{key} is invalid, since a DROP DATABASE was interrupted"
    return Finding(text, "database", "drop it again", key=key)


def _check_databases(server: CheckedServer) -> Iterator[Finding]:
    for one in server.facts["databases"]:
        if one["most"] == _INVALID_DATABASE:
            yield invalid_database(one["name"])
    contents, unusable = server.facts["contents"], server.facts.get("unusable", {})
    for name, why in unusable.items():
        key = f"database {shown_name(name)}"
        hint = "`pgstead plan` shows what is missing, if pgstead has installed it"
        yield Finding(f"{key} cannot be used: {harmless(why)}", "database", hint, key=key)
    unvisited = (name for name, one in contents.items() if one is None and name not in unusable)
    if unseen := [shown_name(name) for name in unvisited]:
        words = f"tables, indexes and sequences were not checked in database {some(unseen, 3)}"
        yield Finding(f"{words}: {_NO_TIME}", UNCHECKED, key="contents", severity=NOTICE)
    if ages := server.facts.get("ages", {}):
        text = (
            f"tables, indexes and sequences of {counted(len(ages), 'database')} are as the agent"
            f" saw them, up to {rough_span(max(ages.values()))} ago"
        )
        yield Finding(text, AGENT_CHECK, key="contents by the agent", severity=NOTICE)
    for name, seen in contents.items():
        for finding in () if seen is None else _check_contents(shown_name(name), seen):
            yield finding.aged(ages.get(name))


def _check_contents(database: str, contents: Row) -> Iterator[Finding]:
    """REINDEX would fail for the same reason as the build, and leave a second invalid index."""
    if indexes := [harmless(one) for one in contents["indexes"]]:
        yield Finding(
            f"database {database} has {counted(len(indexes), 'invalid index', 'es')}, which no"
            f" query uses: {some(indexes, 3)}",
            "indexes",
            "run DROP INDEX CONCURRENTLY, and create again what is needed (for a unique one, remove"
            " the duplicates first)",
            key=f"indexes of {database}",
        )
    if ending := sorted(contents["sequences"], key=lambda one: -one["share"]):
        names = [
            f"{harmless(sequence['name'])} ({min(sequence['share'], 1) * 100:.0f} %)"
            + (f" in column {harmless(sequence['column'])}" if sequence.get("column") else "")
            for sequence in ending
        ]
        yield Finding(
            f"database {database} has {counted(len(names), 'sequence')} near the last value, after"
            f" which inserts fail: {some(names, 3)}",
            "sequences",
            "change the sequence and its column to bigint, or move its MAXVALUE or MINVALUE",
            key=f"sequences of {database}",
            severity=PROBLEM if ending[0]["share"] >= NEARLY_ALL else NOTICE,
        )
    if exposed := [harmless(name) for name in contents.get("exposed", ())]:
        yield Finding(
            f"roles with `grants` in database {database} can bypass row-level security through"
            f" {some(exposed, 3)}",
            "row_security",
            "`pgstead up` closes that",
            key=f"row-level security of {database}",
        )
    if uninstalled := [harmless(name) for name in contents.get("uninstalled", ())]:
        yield Finding(
            f"database {database} has {counted(len(uninstalled), 'extension')} whose files are"
            f" gone: {some(uninstalled, 3)}",
            "extensions",
            "install the package again, which `pgstead up` does for those in the stack file",
            key=f"extensions of {database}",
        )


def _check_lock_table(server: CheckedServer) -> Iterator[Finding]:
    """One setting serves all databases, so the largest one is named."""
    contents, room = server.facts["contents"].items(), server.facts.get("lock_room")
    counts = ((one.get("dump_locks", 0), name) for name, one in contents if one)
    locks, name = max(counts, default=(0, ""))
    if room and locks >= MANY_LOCKS * (capacity := lock_capacity(room)):
        yield Finding(
            f"database {shown_name(name)} has {locks:,} tables, views and sequences, which a dump"
            f" or a major upgrade locks at once, and the server has room for {capacity:,} locks",
            "lock_table",
            f"set `max_locks_per_transaction: {locks_to_set(locks, room)}` in `parameters`, and"
            f" run `pgstead up {server.file}`, which restarts PostgreSQL",
            key="lock table",
            severity=WARNING if locks > capacity else NOTICE,
        )


def _check_subscriptions(server: CheckedServer) -> Iterator[Finding]:
    """A publisher never sends again what was confirmed to it, even if no standby here has it."""
    for one in server.facts["subscriptions"]:
        name = shown_name(one["name"])
        who = f"subscription {name} of database {shown_name(one['database'])}"
        if one["name"].startswith("pgstead_"):  # the command that made it compares the rows
            if one["name"].startswith("pgstead_import") and not one["receives"]:
                hint = f"`pgstead import {server.file}` shows why"
                yield Finding(f"{who} {_NO_WORKER}", "subscription", hint, key=who)
            continue
        if one["failed_over"]:
            yield Finding(
                f"{who} may have lost rows in a failover or restore",
                "subscription",
                "compare its tables with the publisher's, or copy them again, then run"
                f" SELECT pg_replication_origin_drop({quote_literal(one['mark'])})",
                key=f"rows of {who}",
            )
        if one["enabled"] and one["synchronous"] and one["commit"].lower() in _UNREPLICATED:
            yield Finding(
                f"{who} confirms rows before a standby has them, so a failover loses some",
                "subscription",
                f"run ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)",
                key=f"commits of {who}",
            )
        yield from _check_progress(server, one, who)


def _check_progress(server: CheckedServer, one: Row, who: str) -> Iterator[Finding]:
    """A worker that fails is started again every few seconds, and lives for a moment."""
    errors = one["errors"] or {}
    log = f"`pgstead logs {server.file} {server.machine}` shows why"
    contents = server.facts["contents"].get(one["database"]) or {}
    tables = [
        harmless(table["name"])
        for table in contents.get("uncopied", ())
        if table["subscription"] == one["name"]
    ]
    if not one["enabled"]:
        if one["slot"]:
            after = f" after an error ({log})" if any(errors.values()) else ""
            yield Finding(
                f"{who} is disabled{after}, and its publisher keeps WAL for it",
                "subscription",
                "enable or drop it",
                key=who,
                severity=PROBLEM if after else NOTICE,
            )
    elif not one["receives"]:
        yield Finding(f"{who} {_NO_WORKER}", "subscription", log, key=who)
    elif tables and errors.get("copy"):
        yield Finding(f"{who} has failed to copy {some(tables, 3)}", "subscription", log, key=who)


def _check_import(server: CheckedServer) -> Iterator[Finding]:
    seconds = server.facts["import_outage"]
    if seconds is not None and seconds >= BLOCKED_SECONDS:
        yield Finding(
            f"an import closed its databases {rough_span(seconds)} ago, and neither side may take"
            " writes",
            "import",
            f"unless it is still running, `pgstead status {server.file}` names the command that"
            " completes it",
        )


def _check_checksums(server: CheckedServer) -> Iterator[Finding]:
    """The count stays after a repair, so only recent failures are a problem."""
    step = "restore the table from a backup, or switch over and rebuild this server"
    if server.facts["standby"]:
        step = f"`pgstead rebuild {server.file} {server.machine}` copies its data again"
    if files := server.facts.get("damaged"):
        text = f"a page that a backup found damaged is still damaged here, in {some(files, 3)}"
        yield Finding(
            harmless(text), "checksums", f"check the disk, and {step}", key="damaged pages"
        )
    for one in server.facts["checksums"]:
        where = f"database {shown_name(one['database'])}" if one["database"] else "shared catalogs"
        yield Finding(
            f"data is damaged: {counted(one['count'], 'checksum failure')} in {where}, the last"
            f" {rough_span(one['seconds'])} ago",
            "checksums",
            f"check the disk, and {step}",
            key=f"checksums in {where}",
            severity=PROBLEM if one["seconds"] < A_DAY else NOTICE,
        )


def _check_folders(server: CheckedServer) -> Iterator[Finding]:
    """A server runs on without the disk of its WAL or of a tablespace, until it needs a file."""
    facts = server.facts
    lost = {"folder of the WAL": "pg_wal has lost its files"} if facts.get("lost_wal") else {}
    for space in facts.get("lost_tablespaces", ()):
        name = f"tablespace {shown_name(space['name'])}"
        lost[f"folder of {name}"] = f"{name} has lost its files in {harmless(space['path'])}"
    if error := facts.get("folder_error"):
        lost["unreadable folder"] = f"PostgreSQL cannot read {harmless(error)}"
    hint = "see whether that disk is mounted, and restart this PostgreSQL once it is"
    return (Finding(text, "folders", hint, key=key) for key, text in lost.items())


def _check_temporary_files(server: CheckedServer) -> Iterator[Finding]:
    """They are a problem once they have taken half of the room that there was."""
    if error := server.facts.get("temporary_error"):
        text = f"temporary files were not checked: {harmless(error)}"
        yield Finding(text, UNCHECKED, key="temporary files", severity=NOTICE)
    files = server.facts["temporary"]
    size = sum(one["size"] for one in files)
    fills = server.free is not None and size >= max(server.free, LEAST_TEMPORARY)
    if fills or size >= MUCH_TEMPORARY:
        pid = files[0]["pid"]
        left = (
            "" if server.free is None else f", and {format_size(server.free)} of the disk are free"
        )
        yield Finding(
            f"temporary files take {format_size(size)}{left}",
            "temporary_files",
            f"most are of {server.session(pid)}: {server.end(pid, 'cancel')}, and temp_file_limit"
            " in `parameters` sets a limit",
            key="temporary files",
            severity=PROBLEM if fills else NOTICE,
        )


def _check_replay(server: CheckedServer) -> Iterator[Finding]:
    """To Patroni, a standby is streaming as long as it receives WAL."""
    replay = server.facts["replay"]
    if replay is None:  # it was promoted while it answered: no snapshot holds pg_is_in_recovery()
        return
    delayed = server.facts["settings"]["recovery_min_apply_delay"] != "0"
    if replay["behind"] >= STANDBY_LAG and replay["seconds"] >= FORGOTTEN_SECONDS and not delayed:
        yield Finding(
            f"its replay of WAL is {rough_span(replay['seconds'])} behind, so readers get old data",
            "replay",
            f"{server.inspect('activity')} shows whether a query holds it up",
        )


def _check_subscribers(server: CheckedServer) -> Iterator[Finding]:
    for reader in server.facts.get("readers", ()):
        name, stalled, tried = reader["name"], reader["stalled"], reader["tried"]
        if reader["doubted"]:
            first = "" if reader["active"] else "this ends if it reconnects without a gap; if not, "
            yield Finding(
                f"the subscriber of replication slot {name} may have skipped rows in a failover",
                "slot",
                f"{first}compare its tables or copy them again, and then run"
                f" `SELECT pg_replication_origin_drop('{reader['mark']}')`",
                key=f"slot {name} gap",
            )
        retries = tried is not None and tried < READER_RETRY and stalled > READER_FAILING
        if retries or (not reader["active"] and stalled > READER_GONE):
            yield Finding(
                f"the subscriber of replication slot {name} has read nothing for"
                f" {rough_span(stalled)}, and keeps failing{'' if retries else ' or is gone'}",
                "slot",
                "look for the error in its log and in `pgstead logs`; for a publication that does"
                " not exist, see docs/logical-replication.md",
                key=f"slot {name} reader",
                severity=PROBLEM if retries else WARNING,
            )


def _check_missing_slots(server: CheckedServer) -> Iterator[Finding]:
    for name in sorted(server.facts.get("missing_slots", ())):
        text = f"a subscriber asks for replication slot {name}, which does not exist, so"
        if table := copied_table(name):
            text += " one of its tables gets no changes"
            hint = f"there, `SELECT {table}::regclass` names the table; copy it again"
        else:
            text += " it gets no changes"
            hint = "copy its data again with a new slot, or stop it; this ends within an hour"
        yield Finding(text, "slot", f"{hint} (docs/logical-replication.md)", key=f"slot {name}")


def _check_slot_copies(server: CheckedServer) -> Iterator[Finding]:
    """A standby that is new or was rebuilt lacks the WAL of a slot that nobody has read since."""
    for slot in server.facts["slots"]:
        if slot["logical"] and slot["lost"] and is_subscribers(name := slot["name"]):
            yield Finding(
                f"its copy of replication slot {name} lacks WAL, so a failover to it would lose the"
                " slot, and a switchover waits",
                "slot",
                f"let the slot's subscriber catch up, or drop it ({how_to_drop(name)})",
                key=f"slot {name}",
                severity=WARNING,
            )


def _check_collations(server: CheckedServer) -> Iterator[Finding]:
    found = server.facts["collations"]
    if unseen := [shown_name(name) for name in found["unseen"]]:
        words = f"collations were not checked in database {some(unseen, 3)}"
        yield Finding(f"{words}: {_NO_TIME}", UNCHECKED, key=UNSEEN_COLLATIONS, severity=NOTICE)
    if not found["differing"]:
        return
    standby = server.facts["standby"]
    places = [collation_words(*one, in_full=not standby) for one in found["differing"].items()]
    step = f"`pgstead reindex {server.file}` rebuilds them"
    if standby:
        step = _to_sort_alike(server.file)
    if any(
        one["installed"] != one["actual"] for each in found["differing"].values() for one in each
    ):
        step = f"its libc was upgraded while it ran, so restart its PostgreSQL first; {step}"
    risk = "" if standby else " and unique indexes may take duplicates"
    yield Finding(f"{_SORTS_DIFFERENTLY}{risk}: {some(places, 3)}", COLLATIONS, step)


def collation_words(database: str, differing: Sequence[Row], *, in_full: bool = True) -> str:
    """A database's collations that differ; `in_full` with what depends on them."""
    versions = (
        f"{harmless(one['name']) or 'the default collation'} was {harmless(one['recorded'])} and is"
        f" {one['installed']}"
        for one in differing
    )
    indexes = (index for one in differing for index in one["indexes"])
    names = sorted({f"{shown_name(one['schema'])}.{shown_name(one['name'])}" for one in indexes})
    rules = sorted({harmless(rule) for one in differing for rule in one["rules"]})
    dependent = ", ".join(some(one, 3) for one in (names, rules) if one and in_full)
    return f"database {shown_name(database)} ({some(versions, 3)}{dependent and ': '}{dependent})"


def _to_sort_alike(file: object) -> str:
    return f"give all members the same release of the system, then run `pgstead reindex {file}`"


def sorts_differently(machine: str, file: object) -> Finding:
    """What a member's agent has found, for those that have not asked all of its databases."""
    return Finding(_SORTS_DIFFERENTLY, COLLATIONS, _to_sort_alike(file)).on(machine, in_server=True)


Check = Callable[[CheckedServer], Iterable[Finding]]

_OF_ALL: Sequence[Check] = (
    _check_connections,
    _check_connection_limits,
    _check_passwords,
    _check_refusals,
    _check_spoiled_pools,
    _check_locks,
    _check_transactions,
    _check_checksums,
    _check_folders,
    _check_temporary_files,
    _check_collations,
)
_OF_A_PRIMARY: Sequence[Check] = (
    _check_wraparound,
    _check_commits,
    _check_prepared,
    _check_settings,
    _check_databases,
    _check_lock_table,
    _check_subscriptions,
    _check_subscribers,
    _check_missing_slots,
    _check_import,
)
_OF_A_STANDBY: Sequence[Check] = (_check_replay, _check_slot_copies)


def server_findings(server: CheckedServer) -> list[Finding]:
    """Its problems and notices."""
    standby = server.facts["standby"]
    checks = (*(_OF_A_STANDBY if standby else _OF_A_PRIMARY), *_OF_ALL)
    inside = (finding for check in checks for finding in check(server))
    found = [finding.on(server.machine, in_server=True) for finding in inside]
    slots = () if standby else server.facts["slots"]
    return [*found, *slot_findings(server.machine, slots, server.free)]


def checks_failed(machine: str, why: str, file: object) -> Finding:
    """Of a server that runs. Its subject keeps what was found before from counting as over."""
    words = f"PostgreSQL runs, but does not answer a new session ({harmless(why)})"
    step = f"see `pgstead logs {file} {machine}`"
    return Finding(words, UNCHECKED, step, key="").on(machine, in_server=True)


def pooler_findings(
    machine: str, pools: Sequence[Mapping[str, str]], most: int, file: object, former: float = 0
) -> list[Finding]:
    """By PgBouncer's SHOW POOLS; it takes at `most` so many clients.

    `former` is the longest wait in the processes that it has replaced, in seconds.
    """
    found, pools = [], [one for one in pools if one["database"] != "pgbouncer"]
    activity = f"`pgstead inspect activity {file}` shows what keeps its connections"
    if late := [one for one in pools if int(one["maxwait"]) >= POOLER_SECONDS]:
        worst = max(late, key=lambda one: int(one["maxwait"]))
        count = int(worst["cl_waiting"])
        words = (
            f"{counted(count, 'client')} of role {shown_name(worst['user'])} and database"
            f" {shown_name(worst['database'])} wait{'s' if count == 1 else ''} at the pooler, the"
            f" first for {worst['maxwait']} s"
        )
        words += f"; {counted(len(late), 'pool')} have such waits" if late[1:] else ""
        hint = f"{activity}: end that, or raise max_connections, and pooler.pool_size if it is set"
        found.append(Finding(words, "pooler_queue", hint, key="pooler queue"))
    elif former >= POOLER_SECONDS:
        words = f"a client waits at a former process of the pooler for {former:.0f} s"
        found.append(Finding(words, "pooler_queue", activity, key="pooler queue"))
    clients = sum(int(one["cl_active"]) + int(one["cl_waiting"]) for one in pools)
    if clients >= NEARLY_ALL * most:
        words = f"the pooler has {clients} of the {most} clients that it takes"
        found.append(
            Finding(words, "pooler_clients", "raise pooler.max_clients", key="pooler clients")
        )
    return [finding.on(machine, in_server=True) for finding in found]
