"""Whether a PostgreSQL server that runs also serves its applications: the limits and the words.

This is the one list for `status`, the console, alerts and `pgstead-host`. A check is a pure
function of the facts of `queries.py`. It yields problems, and a `Notice` for what is merely worth
knowing. The words are `WHAT; NEXT STEP`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pgstead.agent.alerts.problems import (
    A_DAY,
    AN_HOUR,
    CHECKS,
    Notice,
    Problem,
    about,
    how_to_drop,
    slot_findings,
)
from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.common.units import counted, format_size, rough_span, some

Row = Mapping[str, Any]

NEARLY_ALL = 0.9
"""The share of connections, or of a sequence's values, from which they are nearly used up."""

BLOCKED_SECONDS = 60.0
"""How long a session may wait for a lock, or a commit for a standby."""

POOLER_SECONDS = 10.0
"""How long a client may wait at the pooler."""

FORGOTTEN_SECONDS = 300.0
"""A transaction that is prepared or idle for so long, or a standby's replay, is not just busy."""

OLD_TRANSACTION = AN_HOUR

OLD_IDS, ALL_IDS = 1_000_000_000, 2**31 - 3_000_000
"""The age of transaction or multixact ids that is a problem, and that at which writes end."""

_OLD_HOLDER = 50_000_000
"""What has seen fewer transactions begin does not keep vacuum from freezing."""

_ALL_MEMBER_FILES, _MANY_MEMBERS = 82040, 0.75
"""Files in pg_multixact/members for 2^32 members (multixact.c). Autovacuum begins at half."""

STANDBY_LAG = 256 * 2**20
_MUCH_TEMPORARY, _LEAST_TEMPORARY = 2**30, 64 * 2**20
_PASSWORD_NOTICE = 14 * A_DAY
_NO_WORKER = "cannot connect or keeps failing, and its publisher keeps WAL for it"
_UNREPLICATED = ("off", "local", "false", "no", "0")
"""Values of synchronous_commit that wait for no standby."""
_INVALID_DATABASE = -2
"""In pg_database.datconnlimit."""

COLLATIONS, UNSEEN_COLLATIONS = "collations", "unseen collations"
"""Subjects: a server sorts differently from the indexes; not all of its databases were asked."""

_SORTS_DIFFERENTLY = "it sorts text differently from the indexes, so queries may miss rows"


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


def _check_connections(server: CheckedServer) -> Iterator[Problem]:
    settings, users = server.facts["settings"], server.facts["users"]
    reserved = sum(int(settings[f"{one}reserved_connections"]) for one in ("", "superuser_"))
    used, most = sum(one["count"] for one in users), int(settings["max_connections"]) - reserved
    if used >= NEARLY_ALL * most:
        top = max(users, key=lambda one: one["count"])
        level = f"all {most}" if used >= most else f"{used} of {most}"
        yield Problem(
            f"{level} connections are in use, {top['count']} of them by role"
            f" {shown_name(top['role'] or '')} ({top['idle']} idle); {server.inspect('activity')}"
            " lists them: make the applications' pools smaller, or raise max_connections",
            "connections",
        )


def _check_connection_limits(server: CheckedServer) -> Iterator[Problem]:
    for kind in ("role", "database"):
        used: Counter[str] = Counter()
        for one in server.facts["users"]:
            used[one[kind]] += one["count"]
        for one in server.facts[f"{kind}s"]:
            count, most = used[one["name"]], one["most"]
            if most > 0 and count >= NEARLY_ALL * most:
                # A limit of one is there to keep a job from running twice.
                yield (Problem if count >= most > 1 else Notice)(
                    f"{kind} {shown_name(one['name'])} uses {count} of the"
                    f" {counted(most, 'connection')} that it may have, and more are refused;"
                    " raise its connection limit, or make the applications' pools smaller",
                    f"limit of {kind} {shown_name(one['name'])}",
                )


def _check_locks(server: CheckedServer) -> Iterator[Problem]:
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
    words = f"{who} blocked for {'up to ' if told[1:] else ''}{longest}{by}; {step}"
    yield (Problem if stuck else Notice)(words, "locks")


def _root_blockers(pid: int, waits: Mapping[int, Row]) -> set[int]:
    """Those at the head of a session's queue, which wait for nobody themselves."""
    seen, ahead = {pid}, [pid]
    while ahead:
        new = set(waits.get(ahead.pop(), {}).get("blockers") or ()) - seen
        seen |= new
        ahead += new
    return {one for one in seen - {pid} if not waits.get(one, {}).get("blockers")}


def _check_commits(server: CheckedServer) -> Iterator[Problem]:
    waiting = [one["since"] for one in server.facts["sessions"] if one["wait_event"] == "SyncRep"]
    if waiting and max(waiting) >= BLOCKED_SECONDS:
        yield Problem(
            f"commits wait for a synchronous standby, the oldest for {rough_span(max(waiting))};"
            " bring a standby back, or see to its disk and network",
            "commits",
        )


def _check_transactions(server: CheckedServer) -> Iterator[Problem]:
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
        yield (Problem if forgotten else Notice)(
            f"{server.session(pid)} keeps a transaction open for {rough_span(told[0]['open'])}"
            f"{others}, which holds its locks and holds vacuum back; {server.end(pid)}",
            "transactions",
        )


def _check_prepared(server: CheckedServer) -> Iterator[Problem]:
    old = [one for one in server.facts["prepared"] if one["seconds"] >= BLOCKED_SECONDS]
    if old:
        first, others = old[0], f", as are {len(old) - 1} more" if old[1:] else ""
        yield (Problem if first["seconds"] >= FORGOTTEN_SECONDS else Notice)(
            f"a transaction is prepared for {rough_span(first['seconds'])}{others}, which holds"
            f" its locks and holds vacuum back; {_end_prepared(first)}",
            "prepared",
        )


def _end_prepared(one: Row) -> str:
    name = quote_literal(harmless(one["gid"]))
    return f"run COMMIT or ROLLBACK PREPARED {name} in database {shown_name(one['database'])}"


def _check_wraparound(server: CheckedServer) -> Iterator[Problem]:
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
            yield (Problem if is_problem else Notice)(
                f"database {shown_name(name)} has used {min(age * 100 // ALL_IDS, 100)} % of its"
                f" {ids} ids, and PostgreSQL {end} to avoid wraparound; {_to_freeze(server)}",
                f"{ids} ids",
            )
    share = facts["member_files"] / _ALL_MEMBER_FILES
    if share >= _MANY_MEMBERS:
        yield Problem(
            f"multixacts use {share * 100:.0f} % of the space for their members, and at 100 %"
            f" PostgreSQL refuses to lock rows; {_to_freeze(server)}",
            "multixact members",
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


def _check_settings(server: CheckedServer) -> Iterator[Problem]:
    facts = server.facts
    if _is_on(facts["read_only"]):
        yield Problem(
            "writes fail, since default_transaction_read_only is on; take it out of `parameters`,"
            f" if it is there, and run `pgstead up {server.file}`",
            "read-only",
        )
    databases = (one for one in facts["databases"] if one["used"] and _is_on(one["read_only"]))
    if names := [shown_name(one["name"]) for one in databases]:
        yield Notice(
            f"writes to database {some(names, 3)} fail, since default_transaction_read_only is"
            " set for it or its owner; ALTER DATABASE or ALTER ROLE ... RESET ends that",
            "read-only databases",
        )
    for name in ("autovacuum", "track_counts"):
        if not _is_on(facts["settings"][name]):
            words = f"{name} is off, so tables grow and plans get worse; turn it on in `parameters`"
            yield Notice(words, name)


def _check_passwords(server: CheckedServer) -> Iterator[Problem]:
    """Letting a password expire is also a way to close an account, so the role must be in use."""
    facts = server.facts
    used = {one["role"] for one in facts["users"]} | {one["owner"] for one in facts["databases"]}
    for role in facts["roles"]:
        left, name = role["valid"], shown_name(role["name"])
        if left is not None and left < _PASSWORD_NOTICE and role["name"] in used:
            when = f"expires in {rough_span(left)}" if left > 0 else "has expired"
            yield (Notice if left > 0 else Problem)(
                f"the password of role {name} {when}; ALTER ROLE {name} VALID UNTIL extends it",
                f"password of {name}",
            )


def invalid_database(name: str) -> str:
    """What is said of such a database."""
    why = "since a DROP DATABASE was interrupted"
    return f"database {shown_name(name)} is invalid, {why}; drop it again"


def _check_databases(server: CheckedServer) -> Iterator[Problem]:
    for one in server.facts["databases"]:
        if one["most"] == _INVALID_DATABASE:
            yield Problem(invalid_database(one["name"]), f"database {shown_name(one['name'])}")
    contents, unusable = server.facts["contents"], server.facts.get("unusable", {})
    for name, why in unusable.items():
        subject = f"database {shown_name(name)}"
        words = f"{subject} cannot be used: {harmless(why)}; `pgstead plan` shows what is missing"
        yield Problem(f"{words}, if pgstead has installed it", subject)
    unvisited = (name for name, one in contents.items() if one is None and name not in unusable)
    if unseen := [shown_name(name) for name in unvisited]:
        words = f"indexes and sequences were not checked in database {some(unseen, 3)}"
        yield Notice(f"{words}: it is locked, or there was no time", "contents")
    for name, one in contents.items():
        if one is not None:
            yield from _check_contents(shown_name(name), one)


def _check_contents(database: str, contents: Row) -> Iterator[Problem]:
    """REINDEX would fail for the same reason as the build, and leave a second invalid index."""
    if indexes := [harmless(one) for one in contents["indexes"]]:
        yield Problem(
            f"database {database} has {counted(len(indexes), 'invalid index', 'es')}, which no"
            f" query uses: {some(indexes, 3)}; run DROP INDEX CONCURRENTLY, and create again"
            " what is needed (for a unique one, remove the duplicates first)",
            f"indexes of {database}",
        )
    if ending := sorted(contents["sequences"], key=lambda one: -one["share"]):
        names = [
            f"{harmless(sequence['name'])} ({min(sequence['share'], 1) * 100:.0f} %)"
            + (f" in column {harmless(sequence['column'])}" if sequence.get("column") else "")
            for sequence in ending
        ]
        yield (Problem if ending[0]["share"] >= NEARLY_ALL else Notice)(
            f"database {database} has {counted(len(names), 'sequence')} near the last value, after"
            f" which inserts fail: {some(names, 3)}; change the sequence and its column to"
            " bigint, or move its MAXVALUE or MINVALUE",
            f"sequences of {database}",
        )
    if exposed := [harmless(name) for name in contents.get("exposed", ())]:
        yield Problem(
            f"roles with `grants` in database {database} can bypass row-level security through"
            f" {some(exposed, 3)}; `pgstead up` closes that",
            f"row-level security of {database}",
        )
    if uninstalled := [harmless(name) for name in contents.get("uninstalled", ())]:
        yield Problem(
            f"database {database} has {counted(len(uninstalled), 'extension')} whose files are"
            f" gone: {some(uninstalled, 3)}; install the package again, which `pgstead up` does"
            " for those in the stack file",
            f"extensions of {database}",
        )


def _check_subscriptions(server: CheckedServer) -> Iterator[Problem]:
    """A publisher never sends again what was confirmed to it, even if no standby here has it."""
    for one in server.facts["subscriptions"]:
        name = shown_name(one["name"])
        who = f"subscription {name} of database {shown_name(one['database'])}"
        if one["name"].startswith("pgstead_"):  # the command that made it compares the rows
            if one["name"].startswith("pgstead_import") and not one["receives"]:
                yield Problem(f"{who} {_NO_WORKER}; `pgstead import {server.file}` shows why", who)
            continue
        if one["failed_over"]:
            yield Problem(
                f"{who} may have lost rows in a failover or restore; compare its tables with the"
                " publisher's, or copy them again, then run"
                f" SELECT pg_replication_origin_drop({quote_literal(one['mark'])})",
                f"rows of {who}",
            )
        if one["enabled"] and one["synchronous"] and one["commit"].lower() in _UNREPLICATED:
            yield Problem(
                f"{who} confirms rows before a standby has them, so a failover loses some; run"
                f" ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)",
                f"commits of {who}",
            )
        yield from _check_progress(server, one, who)


def _check_progress(server: CheckedServer, one: Row, who: str) -> Iterator[Problem]:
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
            yield (Problem if after else Notice)(
                f"{who} is disabled{after}, and its publisher keeps WAL for it; enable or drop it",
                who,
            )
    elif not one["receives"]:
        yield Problem(f"{who} {_NO_WORKER}; {log}", who)
    elif tables and errors.get("copy"):
        yield Problem(f"{who} has failed to copy {some(tables, 3)}; {log}", who)


def _check_import(server: CheckedServer) -> Iterator[Problem]:
    seconds = server.facts["import_outage"]
    if seconds is not None and seconds >= BLOCKED_SECONDS:
        yield Problem(
            f"an import closed its databases {rough_span(seconds)} ago, and neither side may take"
            f" writes; unless it is still running, `pgstead status {server.file}` names the command"
            " that completes it",
            "import",
        )


def _check_checksums(server: CheckedServer) -> Iterator[Problem]:
    """The count stays after a repair, so only recent failures are a problem."""
    step = "restore the table from a backup, or switch over and rebuild this server"
    if server.facts["standby"]:
        step = f"`pgstead rebuild {server.file} {server.machine}` copies its data again"
    for one in server.facts["checksums"]:
        where = f"database {shown_name(one['database'])}" if one["database"] else "shared catalogs"
        yield (Problem if one["seconds"] < A_DAY else Notice)(
            f"data is damaged: {counted(one['count'], 'checksum failure')} in {where}, the last"
            f" {rough_span(one['seconds'])} ago; check the disk, and {step}",
            f"checksums in {where}",
        )


def _check_temporary_files(server: CheckedServer) -> Iterator[Problem]:
    """They are a problem once they have taken half of the room that there was."""
    if error := server.facts.get("temporary_error"):
        yield Notice(f"temporary files were not checked: {harmless(error)}", "temporary files")
    files = server.facts["temporary"]
    size = sum(one["size"] for one in files)
    fills = server.free is not None and size >= max(server.free, _LEAST_TEMPORARY)
    if fills or size >= _MUCH_TEMPORARY:
        pid = files[0]["pid"]
        left = (
            "" if server.free is None else f", and {format_size(server.free)} of the disk are free"
        )
        yield (Problem if fills else Notice)(
            f"temporary files take {format_size(size)}{left}; most are of {server.session(pid)}:"
            f" {server.end(pid, 'cancel')}, and temp_file_limit in `parameters` sets a limit",
            "temporary files",
        )


def _check_replay(server: CheckedServer) -> Iterator[Problem]:
    """To Patroni, a standby is streaming as long as it receives WAL."""
    replay = server.facts["replay"]
    if replay is None:  # it was promoted while it answered: no snapshot holds pg_is_in_recovery()
        return
    delayed = server.facts["settings"]["recovery_min_apply_delay"] != "0"
    if replay["behind"] >= STANDBY_LAG and replay["seconds"] >= FORGOTTEN_SECONDS and not delayed:
        yield Problem(
            f"its replay of WAL is {rough_span(replay['seconds'])} behind, so readers get old data;"
            f" {server.inspect('activity')} shows whether a query holds it up",
            "replay",
        )


def _check_collations(server: CheckedServer) -> Iterator[Problem]:
    found = server.facts["collations"]
    if unseen := [shown_name(name) for name in found["unseen"]]:
        words = f"collations were not checked in database {some(unseen, 3)}"
        yield Notice(f"{words}: it is locked, or there was no time", UNSEEN_COLLATIONS)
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
    yield Problem(f"{_SORTS_DIFFERENTLY}{risk}: {some(places, 3)}; {step}", COLLATIONS)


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


def sorts_differently(machine: str, file: object) -> Problem:
    """What a member's agent has found, for those that have not asked all of its databases."""
    found = Problem(f"{_SORTS_DIFFERENTLY}; {_to_sort_alike(file)}", COLLATIONS)
    return _on_machine(machine, found)


Check = Callable[[CheckedServer], Iterable[Problem]]

_OF_ALL: Sequence[Check] = (
    _check_connections,
    _check_connection_limits,
    _check_locks,
    _check_transactions,
    _check_checksums,
    _check_temporary_files,
    _check_collations,
)
_OF_A_PRIMARY: Sequence[Check] = (
    _check_wraparound,
    _check_commits,
    _check_prepared,
    _check_settings,
    _check_passwords,
    _check_databases,
    _check_subscriptions,
    _check_import,
)
_OF_A_STANDBY: Sequence[Check] = (_check_replay,)


def server_findings(server: CheckedServer) -> list[Problem]:
    """Its problems and notices."""
    standby = server.facts["standby"]
    checks = (*(_OF_A_STANDBY if standby else _OF_A_PRIMARY), *_OF_ALL)
    found = [_on_machine(server.machine, one) for check in checks for one in check(server)]
    slots = () if standby else server.facts["slots"]
    return [*found, *slot_findings(server.machine, slots, server.free)]


def _on_machine(machine: str, found: Problem) -> Problem:
    return type(found)(f"{machine}: {found}", f"{machine} {CHECKS} {about(found)}")


def checks_failed(machine: str, why: str, file: object) -> Problem:
    """Of a server that runs. Its subject keeps what was found before from counting as over."""
    words = f"PostgreSQL runs, but does not answer a new session ({harmless(why)})"
    step = f"see `pgstead logs {file} {machine}`"
    return Problem(f"{machine}: {words}; {step}", f"{machine} {CHECKS}")


def pooler_findings(
    machine: str, pools: Sequence[Mapping[str, str]], most: int, file: object, former: float = 0
) -> list[Problem]:
    """By PgBouncer's SHOW POOLS; it takes at `most` so many clients.

    `former` is the longest wait in the processes that it has replaced, in seconds.
    """
    found, pools = [], [one for one in pools if one["database"] != "pgbouncer"]
    if late := [one for one in pools if int(one["maxwait"]) >= POOLER_SECONDS]:
        worst = max(late, key=lambda one: int(one["maxwait"]))
        count = int(worst["cl_waiting"])
        words = (
            f"{counted(count, 'client')} of role {shown_name(worst['user'])} and database"
            f" {shown_name(worst['database'])} wait{'s' if count == 1 else ''} at the pooler, the"
            f" first for {worst['maxwait']} s; `pgstead inspect activity {file}` shows what keeps"
            " its connections: end that, or raise pooler.pool_size"
        )
        found.append(Problem(words, "pooler queue"))
    elif former >= POOLER_SECONDS:
        words = (
            f"a client waits at a former process of the pooler for {former:.0f} s;"
            f" `pgstead inspect activity {file}` shows what keeps its connections"
        )
        found.append(Problem(words, "pooler queue"))
    clients = sum(int(one["cl_active"]) + int(one["cl_waiting"]) for one in pools)
    if clients >= NEARLY_ALL * most:
        words = f"the pooler has {clients} of the {most} clients that it takes"
        found.append(Problem(f"{words}; raise pooler.max_clients", "pooler clients"))
    return [_on_machine(machine, one) for one in found]
