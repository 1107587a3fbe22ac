"""What a staging copy loses before it takes a server's place: credentials, and what is masked.

All of it runs in the hand-started server, which listens only on a socket in its own folder. If
anything fails, that data is never served.
"""

from __future__ import annotations

import base64
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from pgstead.agent.backups.disks import remove_path
from pgstead.agent.backups.recovery import HandStarted
from pgstead.agent.backups.server import Failure
from pgstead.agent.common.files import read_text
from pgstead.agent.common.pgdata import data_version
from pgstead.agent.common.process import reason_of
from pgstead.agent.common.sql import PSQL_SCRIPT, quote_ident, quote_literal
from pgstead.agent.common.units import some
from pgstead.agent.postgres.pgoptions import PINNED_SINCE

MASKS = "masks.json"
"""The note with the masks: the `database`, `file`, `role`, `encoding` and `content` of each."""

MASK_FAILED = "mask"

# Catalogs are updated directly, since ALTER would fire event triggers. A prepared transaction would
# hold its locks against the mask, and could bring unmasked rows later. DROP SUBSCRIPTION must not
# reach the publisher, where it would drop the original's slots.
_DETACH = """
SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts
WHERE database = current_database() \\gexec
UPDATE pg_subscription SET subenabled = false, subslotname = NULL, subconninfo = 'host=/nowhere';
UPDATE pg_user_mapping SET umoptions = nullif(
  ARRAY(SELECT one FROM unnest(umoptions) AS one WHERE one !~* '^[^=]*(password|secret)'), '{}');
"""

_DROP_SUBSCRIPTIONS = """
SELECT format('DROP SUBSCRIPTION %I', subname) FROM pg_subscription
WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \\gexec
"""

_TRIGGERS = (
    ("pg_trigger", "tgenabled", "NOT tgisinternal"),
    ("pg_event_trigger", "evtenabled", "true"),
)

_VIEWS = """SELECT format('%I.%s', current_database(), oid::regclass) FROM pg_class
WHERE relkind = 'm' AND relispopulated AND pg_relation_filenode(oid) = ANY ({files})"""

_ERROR = re.compile(r"^psql:<stdin>:(\d+): (?:ERROR|FATAL|error): +(.*)", re.MULTILINE)

_TIMEOUTS = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")


def forget_passwords(postgres: HandStarted) -> None:
    """Those of all roles, before the roles of the stack file get new ones."""
    postgres.sql("UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL")


def make_staging(postgres: HandStarted) -> list[str]:
    """Detach the recovered copy from its original, and mask it. Returns sentences for the user."""
    text = read_text(postgres.server.note(MASKS))
    if text is None:
        raise Failure(f"cannot read {postgres.server.note(MASKS)}")
    masks, databases = json.loads(text), postgres.databases()
    for mask in masks:
        if mask["database"] not in databases:
            words = f"{mask['file']}: the restored data has no database {mask['database']}"
            raise Failure(words, hint=f"it has {some(databases, 20)}", kind=MASK_FAILED)
    for database in databases:
        postgres.sql(_DETACH, database)
    with _without_triggers(postgres, databases):
        for database in databases:
            postgres.sql(_DROP_SUBSCRIPTIONS, database)
        views = _view_files(postgres, databases) if masks else {}
        for mask in masks:
            _run_mask(postgres, mask)
    remove_path(f"{postgres.data}/log")  # it may quote rows
    return [*_after_masks(postgres, views), *_roles_without_password(postgres)]


def _roles_without_password(postgres: HandStarted) -> list[str]:
    """A sentence about the roles that cannot log in to the copy, if there are any."""
    query = "SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL ORDER BY 1"
    roles = some(postgres.column(query), 20)
    words = f"these roles have no password until the copy's file lists them in `roles`: {roles}"
    return [words] if roles else []


@contextmanager
def _without_triggers(postgres: HandStarted, databases: list[str]) -> Iterator[None]:
    """An audit trigger would keep what is masked. Unlike in a replica, foreign keys still act."""
    enable = dict.fromkeys(databases, "")
    for database in databases:
        for catalog, column, condition in _TRIGGERS:
            chosen = f"{condition} AND {column} <> 'D'"
            enable[database] += postgres.sql(
                f"SELECT format('UPDATE {catalog} SET {column} = %L WHERE oid = ANY (%L);',"
                f" {column}, array_agg(oid)) FROM {catalog} WHERE {chosen} GROUP BY {column};"
                f" UPDATE {catalog} SET {column} = 'D' WHERE {chosen};",
                database,
            )
    yield
    for database in postgres.databases():  # a mask may have dropped one
        if statements := enable.get(database):
            postgres.sql(statements, database)


@contextmanager
def _role_for(postgres: HandStarted, mask: Mapping[str, str]) -> Iterator[str]:
    """The role that logs in: after SET ROLE, any function could become the superuser again.

    Meanwhile it bypasses row security, which would hide rows from the mask without an error.
    """
    database = quote_literal(mask["database"])
    owner = f"oid = (SELECT datdba FROM pg_database WHERE datname = {database})"
    condition = f"rolname = {quote_literal(mask['role'])}" if mask["role"] else owner
    columns = "json_build_array(rolname, rolsuper, rolcanlogin, rolbypassrls, rolconnlimit)"
    found = postgres.column(f"SELECT {columns} FROM pg_roles WHERE {condition}")
    if not found:
        words = f"{mask['file']}: the restored data has no role {mask['role']}"
        raise Failure(words, kind=MASK_FAILED)
    role, is_superuser, may_log_in, bypasses, limit = found[0]
    if is_superuser and not mask["role"]:
        words = f"{mask['file']}: the owner of database {mask['database']} is a superuser, {role}"
        hint = "name the role that is to run it, as `staging.mask_role` in the copy's stack file"
        raise Failure(words, hint=hint, kind=MASK_FAILED)
    alter = f"ALTER ROLE {quote_ident(role)}"
    postgres.sql(f"{alter} LOGIN BYPASSRLS CONNECTION LIMIT -1")
    yield role
    rights = f"{'' if may_log_in else 'NO'}LOGIN {'' if bypasses else 'NO'}BYPASSRLS"
    postgres.sql(f"{alter} {rights} CONNECTION LIMIT {limit}")


def _run_mask(postgres: HandStarted, mask: Mapping[str, str]) -> None:
    major, file = data_version(postgres.data), mask["file"]
    timeouts = (*_TIMEOUTS, *(name for since, name in PINNED_SINCE.items() if since <= major))
    options = "".join(f"-c {name}=0 " for name in timeouts) + "-c default_transaction_read_only=off"
    # No rows are printed, and no DETAIL, which quotes them. DISCARD fails in a transaction that the
    # file has left open, and that psql would roll back in silence.
    words = ["psql", *PSQL_SCRIPT, "-v", "VERBOSITY=terse", "-o", os.devnull]
    words += ["-f", "-", "-c", "DISCARD ALL"]
    with _role_for(postgres, mask) as role:
        done = postgres.client(
            words,
            f"running {file} in database {mask['database']}",
            database=mask["database"],
            stdin=os.fsdecode(base64.b64decode(mask["content"])),
            variables={"PGUSER": role, "PGOPTIONS": options, "PGCLIENTENCODING": mask["encoding"]},
        )
        where = f"(in database {mask['database']}, as role {role})"
        hint = "correct the file, and run the same command again"
        if error := _ERROR.search(done.stderr):  # also if the file has told psql to go on
            raise Failure(f"{file}:{error[1]}: {error[2]} {where}", hint=hint, kind=MASK_FAILED)
        if done.returncode != 0:
            is_open = "DISCARD ALL" in done.stderr
            reason = "it ends in a transaction, without COMMIT" if is_open else reason_of(done)
            raise Failure(f"{file}: {reason} {where}", hint=hint, kind=MASK_FAILED)


def _view_files(postgres: HandStarted, databases: list[str]) -> dict[str, str]:
    """By database, an array of the files of its materialized views. A refresh gives a new one."""
    query = "SELECT ARRAY(SELECT pg_relation_filenode(oid) FROM pg_class WHERE relkind = 'm')"
    return {database: postgres.sql(query, database).strip() for database in databases}


def _after_masks(postgres: HandStarted, views: Mapping[str, str]) -> Iterator[str]:
    """`pg_stats` shows samples of each column, and ANALYZE keeps those of an emptied table."""
    stale: list[str] = []
    for database in filter(views.__contains__, postgres.databases()):
        stale += postgres.column(_VIEWS.format(files=quote_literal(views[database])), database)
        postgres.sql("DELETE FROM pg_statistic; DELETE FROM pg_statistic_ext_data", database)
        try:  # it runs each table's expressions as that table's owner
            postgres.sql('SET search_path = "$user", public; ANALYZE', database)
        except Failure as error:
            yield f"run ANALYZE in database {database}, which has failed: {error.message}"
    if stale:
        yield (
            "these materialized views may have unmasked rows, since no mask has replaced them with"
            f" REFRESH MATERIALIZED VIEW: {some(stale, 20)}"
        )
