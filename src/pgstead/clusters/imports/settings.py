"""The settings with which the source's sessions begin, and how they are carried over.

What the source's configuration files or ALTER ROLE ALL set becomes a setting of the copied
database. That keeps PostgreSQL's order of precedence, and changes no other database of the stack.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clusters.imports import catalog, locales, owners
from pgstead.clusters.imports.sides import Database, ServerError, Side, literal

COMPUTING = (
    *("timezone", "timezone_abbreviations", "datestyle", "intervalstyle", "extra_float_digits"),
    *("lc_monetary", "lc_numeric", "lc_time", "default_text_search_config", "bytea_output"),
    "xmlbinary",
)
"""On these and on custom settings, the result of a function can depend."""

_CATEGORIES = ("Client Connection Defaults", "Version and Platform Compatibility")
"""All of their settings shape what a client gets, but for those of `_OF_THE_SERVER`."""

_SETTABLE = ("user", "superuser")

_OF_THE_MACHINE = (
    *("default_tablespace", "temp_tablespaces", "*_preload_libraries"),
    *("dynamic_library_path", "extension_control_path"),
)
_OF_THE_SERVER = (
    *_OF_THE_MACHINE,
    *("vacuum_*", "transaction_isolation", "transaction_read_only", "transaction_deferrable"),
    *("default_transaction_read_only", "session_replication_role", "lc_messages"),
)

_OF_EXTENSIONS = (
    *(f"pg_trgm.{kind}similarity_threshold" for kind in ("", "word_", "strict_word_")),
    *("hnsw.ef_search", "hnsw.iterative_scan", "ivfflat.probes"),
)
"""Settings that change results, and that pg_settings hides until their library is loaded."""

_ALIKE = ({"UTC", "Etc/UTC", "GMT"}, {"C", "POSIX", "C.UTF-8", "C.utf8"})

_READING = {"lc_monetary": "C", "array_nulls": "on", "xmloption": "content"}
"""With these, the text of a row is read as it was printed."""

_COMPUTED_WITH = "pgstead.computed_with"

_STORED = """
SELECT CASE WHEN setrole <> 0 THEN pg_get_userbyid(setrole)::text END, unnest(setconfig)
FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
WHERE datname IS NOT DISTINCT FROM {database}"""

# The session has the owner's search path, so the query calls nothing.
_CURRENT = """
SELECT name, reset_val, boot_val, source, category, context FROM pg_catalog.pg_settings"""

_IN_FILES = "SELECT lower(name), setting FROM pg_file_settings WHERE applied"

_MENTIONED = r"""
SELECT DISTINCT lower(name[1]) FROM (
  SELECT coalesce(prosrc, '') FROM pg_proc WHERE oid >= 16384
  UNION ALL SELECT concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
  FROM pg_policy
  UNION ALL SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef
  UNION ALL SELECT pg_get_viewdef(oid) FROM pg_class WHERE relkind IN ('v', 'm') AND oid >= 16384
    AND relpersistence <> 't'
) AS code (text), regexp_matches(text, 'current_setting\s*\(\s*''+(\w+(?:\.\w+)+)''', 'gi') AS name
"""

# Superusers and members of the application's role may write as well, but seldom do.
_WRITER = f"""{catalog.OWN},
tables AS (SELECT * FROM relations WHERE relkind = 'r' ORDER BY oid LIMIT 200)
SELECT rolname::text FROM pg_roles r, LATERAL (
  SELECT count(*) AS writable, count(*) FILTER (WHERE r.oid = relowner
    OR r.oid IN (SELECT grantee FROM aclexplode(relacl))) AS named
  FROM tables WHERE has_table_privilege(r.oid, tables.oid, 'INSERT')) AS rights
WHERE rolcanlogin AND writable > 0
ORDER BY rolsuper, named DESC, rolname = ANY ({{configured}}::text[]) DESC, writable DESC, r.oid"""


@dataclass(frozen=True, slots=True)
class Setting:
    """A value for the sessions of a role, or without one for all."""

    role: str | None
    name: str
    value: str


@dataclass(frozen=True, slots=True)
class _Parameter:
    value: str
    default: str | None
    source: str
    category: str
    context: str


@dataclass(frozen=True, slots=True)
class Defaults:
    """How sessions in one database begin, with names in lower case.

    `values` hold for a role without settings of its own. Of those that are `hidden`, they have only
    the login's own value. `changed` are the names whose value is not the built-in one.
    """

    values: Mapping[str, str]
    changed: frozenset[str]
    hidden: frozenset[str]
    of_all: Sequence[Setting]
    of_database: Sequence[Setting]

    def of_role(self, role: str | None) -> dict[str, str]:
        """What a session of that role begins with."""
        own = (one for one in (*self.of_all, *self.of_database) if role and one.role == role)
        return {**self.values, **{one.name.lower(): one.value for one in own}}


def stored(server: Database, database: str | None = None) -> list[Setting]:
    """What ALTER ROLE and ALTER DATABASE have set for that database, or without one for all."""
    rows = server.rows(_STORED.format(database=literal(database)))
    return [Setting(role, *text.split("=", 1)) for role, text in rows]


def _parameters(plain: Database) -> dict[str, _Parameter]:
    return {name.lower(): _Parameter(*rest) for name, *rest in plain.rows(_CURRENT)}


def defaults(side: Side, database: Database) -> Defaults:
    """Those of the session's database. pgstead's sessions override them, so another one asks."""
    name, login = database.rows("SELECT current_database(), session_user")[0]
    of_all, of_database = stored(database), stored(database, name)
    in_files = dict(database.rows(_IN_FILES)) if database.is_superuser else {}
    custom = {*_OF_EXTENSIONS, *database.column(_MENTIONED), *filter(_is_custom, in_files)}
    with side.database(name, options=side.parameters.get("options", "")) as plain:
        found = _parameters(plain)
        values = {key: one.value for key, one in found.items() if one.context in _SETTABLE}
        for key in custom - found.keys():
            with suppress(ServerError):  # only superusers may read it
                if value := plain.value(f"SELECT pg_catalog.current_setting({literal(key)}, true)"):
                    values[key] = value
    values.pop("client_encoding", None)  # which this client has chosen
    hidden = {one.name.lower() for one in (*of_all, *of_database) if one.role == login}
    hidden &= values.keys()
    known = {one.name.lower(): one.value for one in (*of_all, *of_database) if one.role is None}
    if database.is_superuser:
        for key in hidden | {"client_encoding"} & in_files.keys():
            values.pop(key, None)
            if value := in_files.get(key, found[key].default if key in found else None):
                values[key] = value
        hidden = set()
    values |= known
    changed = {key for key, one in values.items() if key not in found or one != found[key].default}
    return Defaults(
        values, frozenset(changed), frozenset(hidden - known.keys()), of_all, of_database
    )


def _is_custom(name: str) -> bool:
    return "." in name


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name.lower(), pattern) for pattern in patterns)


@dataclass(frozen=True, slots=True)
class Target:
    """The settings of the stack's server."""

    parameters: Mapping[str, _Parameter]

    @classmethod
    def read(cls, side: Side) -> Target:
        """Ask as its superuser; categories are translated like messages."""
        with side.database("postgres", options="-c lc_messages=C") as plain:
            return cls(_parameters(plain))

    def shapes_answers(self, name: str) -> bool:
        """Whether a client may notice another value of it."""
        here = self.parameters.get(name.lower())
        if _is_custom(name):
            return here is None or here.context == "user"
        is_for_clients = here is not None and here.category.startswith(_CATEGORIES)
        return is_for_clients and not _matches(name, _OF_THE_SERVER)

    def _has(self, name: str, value: str) -> bool:
        here = self.parameters.get(name)
        if here is None or here.source in ("database", "user", "database user", "client"):
            return False
        return here.value == value or any({here.value, value} <= alike for alike in _ALIKE)

    def lacking(self, source: Defaults) -> list[Setting]:
        """The values of the source's server and of ALTER ROLE ALL that a copy needs.

        A timeout or a custom setting that the source leaves alone stays as the stack has it.
        """
        of_all = [one for one in source.of_all if one.role is None]
        explicit = {one.name.lower() for one in (*of_all, *source.of_database) if one.role is None}
        return [
            Setting(None, name, value)
            for name, value in sorted(source.values.items())
            if name not in explicit | source.hidden
            and self.shapes_answers(name)
            and (name in source.changed or not _matches(name, ("*_timeout", "*.*")))
            and not self._has(name, value)
        ] + [one for one in of_all if not any(_overrides(own, one) for own in source.of_database)]


def _overrides(own: Setting, general: Setting) -> bool:
    return own.role is None and own.name.lower() == general.name.lower()


def shown(setting: Setting) -> str:
    """For a message. The value of a custom setting may be a secret."""
    return setting.name if _is_custom(setting.name) else f"{setting.name} = {setting.value}"


# -- storing them in the target


def give(server: Database, settings: Sequence[Setting], database: str | None = None) -> list[str]:
    """Store them for that database, or without one for all; returns those that are refused."""
    return [
        f"{one.name} of {one.role or 'the database'}"
        for one in settings
        if not _store(server, one, database)
    ]


def is_accepted(server: Database, setting: Setting) -> bool:
    """Whether `give` could store it. Nothing is changed."""
    return _store(server, replace(setting, role=None), "template0", keep=False)


def _store(server: Database, setting: Setting, database: str | None, *, keep: bool = True) -> bool:
    if _matches(setting.name, _OF_THE_MACHINE):
        return False
    whose = f"ROLE {quote_ident(setting.role) if setting.role else 'ALL'}"
    whose += f" IN DATABASE {quote_ident(database)}" if database else ""
    for value in map(literal, _spellings(setting.name, setting.value)):
        statement = f"ALTER {whose} SET {quote_ident(setting.name)} = {value}"
        if setting.name == "search_path":  # a list, which is stored with its quotes
            statement = (
                f"SELECT set_config('search_path', {value}, true);"
                f"ALTER {whose} SET search_path FROM CURRENT; RESET search_path"
            )
        if _succeeds(server, statement, keep=keep):
            return True
    return False


def _spellings(name: str, value: str) -> Iterator[str]:
    """A locale writes money, numbers and dates alike in each encoding."""
    yield value
    if name.lower().startswith("lc_") and (same := locales.in_utf8(value)):
        yield same


def _succeeds(server: Database, statement: str, *, keep: bool) -> bool:
    try:
        with server.errors(), server.connection.transaction(force_rollback=not keep):
            if server.is_superuser:  # a custom setting may be a secret
                server.rows(SILENCE_TRANSACTION)
            server.rows(statement)
    except ServerError as error:
        if error.code is None:
            raise
        return False
    return True


# -- computing derived data


def writer(database: Database, source: Defaults) -> str | None:
    """The application's role, if any role computes with settings of its own."""
    own = (*source.of_all, *source.of_database)
    if configured := [one.role for one in own if one.role and _computes(one.name.lower())]:
        found: str | None = database.value(_WRITER.replace("{configured}", literal(configured)))
        return found
    return None


def _computes(name: str) -> bool:
    return name in COMPUTING or _is_custom(name)


def computing(values: Mapping[str, str], session: Database) -> dict[str, str]:
    """Those of the values on which derived data can depend, as far as that session takes them."""
    fixed = set(session.column("SELECT lower(name) FROM pg_settings WHERE context <> 'user'"))
    wanted = {key: value for key, value in values.items() if _computes(key) and key not in fixed}
    if _succeeds(session, local(wanted), keep=False):
        return wanted
    taken: dict[str, str] = {}
    for name, given in wanted.items():
        for value in _spellings(name, given):
            if name not in taken and _succeeds(session, local({name: value}), keep=False):
                taken[name] = value
    return taken


def local(values: Mapping[str, str]) -> str:
    """A statement that sets these until the transaction ends."""
    return f"SELECT {', '.join(owners.assignments(values))}"


def _digest(copy: Database) -> str:
    return hashlib.sha256(repr(sorted(copy.computing.items())).encode()).hexdigest()


def _alter_superuser(database: str) -> str:
    return f"ALTER ROLE CURRENT_USER IN DATABASE {quote_ident(database)}"


def share_computing(copy: Database) -> None:
    """Have pg_restore and the subscription's worker compute as this session does.

    Both read money as pgstead prints it: `replication` gives lc_monetary to functions instead.
    """
    values = {**copy.computing, **_READING, _COMPUTED_WITH: _digest(copy)}
    alter = _alter_superuser(copy.connection.info.dbname)
    with copy.transaction():
        copy.rows(SILENCE_TRANSACTION)
        copy.rows(
            "".join(f"{alter} SET {quote_ident(k)} = {literal(v)};" for k, v in values.items())
        )


def is_computing_shared(copy: Database) -> bool:
    """Whether `share_computing` was last called with the settings that the session has now."""
    marks = (one.value for one in stored(copy, copy.connection.info.dbname))
    return _digest(copy) in marks


def end_sharing(server: Database, database: str) -> None:
    """Undo `share_computing` in that database."""
    server.rows(f"{_alter_superuser(database)} RESET ALL")
