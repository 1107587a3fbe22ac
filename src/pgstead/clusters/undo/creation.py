"""Run definitions in the live database, so that no role's code gets more rights than it has.

PostgreSQL builds an index, refreshes a view and analyzes a table as the owner. But it computes
other expressions of a statement as the session's user, so such a statement runs through `owners`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import counted, some
from pgstead.clusters.imports import owners, reactions
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.undo import scans, switches
from pgstead.clusters.undo.definitions import Definition
from pgstead.clusters.undo.dependencies import (
    OTHER_NAME,
    PG_CLASS,
    PG_NAMESPACE,
    PG_PROC,
    PG_TYPE,
)
from pgstead.clusters.undo.foreign_keys import ForeignKey, Row, keys_of
from pgstead.clusters.undo.scans import (
    WITH_INDEX,
    LateKey,
    foreign_code,
    not_valid,
    validation,
    with_partitions,
)
from pgstead.errors import Refused
from pgstead.reach.work import LONGEST
from pgstead.waiting import waiting_for

_KEY_VIOLATION = "23503"

_BOUND = "pgstead_bound"

_MOST_DOUBTS = 10_000
"""So many rows of a key are looked up again under the locks; its validation finds any others."""

_OWNED = {
    *("TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "SEQUENCE", "STATISTICS", "SCHEMA"),
    *("FUNCTION", "PROCEDURE", "AGGREGATE", "TYPE", "DOMAIN", "COLLATION", "CONVERSION"),
    *("OPERATOR", "OPERATOR CLASS", "OPERATOR FAMILY", "PROCEDURAL LANGUAGE", "PUBLICATION"),
    *("TEXT SEARCH DICTIONARY", "TEXT SEARCH CONFIGURATION", "EVENT TRIGGER"),
    *("FOREIGN DATA WRAPPER", "SERVER"),
}

_PRIVILEGES = {
    PG_CLASS: ("TABLE", "relacl, relowner FROM pg_class", "regclass", "r"),
    PG_PROC: ("ROUTINE", "proacl, proowner FROM pg_proc", "regprocedure", "f"),
    PG_TYPE: ("TYPE", "typacl, typowner FROM pg_type", "regtype", "T"),
    PG_NAMESPACE: ("SCHEMA", "nspacl, nspowner FROM pg_namespace", "regnamespace", "n"),
}

# pg_dump's grants begin with PostgreSQL's defaults, and not with ALTER DEFAULT PRIVILEGES.
_PLAIN_PRIVILEGES = """
WITH made (acl, owner) AS (SELECT {source} WHERE oid = {name}::{cast})
SELECT format(statement, {name}, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
FROM made, LATERAL (SELECT 1, 'REVOKE ALL ON {word} %s FROM %s', grantee FROM aclexplode(acl)
  UNION SELECT 2, 'GRANT ALL ON {word} %s TO %s', grantee
  FROM aclexplode(acldefault('{code}', owner))) AS changes (turn, statement, grantee)
WHERE acl IS NOT NULL ORDER BY turn"""

_LACKING = """
SELECT string_agg(privilege, ', ') FROM unnest({privileges}::text[]) AS privilege
WHERE NOT has_schema_privilege({role}, {schema}, privilege)"""

_OWNED_IN_SCHEMA = """
SELECT count(*) FROM pg_depend d JOIN pg_shdepend s USING (classid, objid)
WHERE (d.refclassid, d.refobjid) = ('pg_namespace'::regclass, {schema}::regnamespace)
  AND s.deptype = 'o' AND s.refobjid = {role}::regrole"""

# Attaching reads the default partition, and validates the parent's foreign keys.
_AROUND_PARTITION = """
WITH above AS (SELECT {parent}::regclass AS id UNION SELECT pg_partition_ancestors({parent}))
SELECT id::text, false FROM above
UNION SELECT partdefid::regclass::text, true FROM pg_partitioned_table
WHERE partrelid = {parent}::regclass AND partdefid <> 0
UNION SELECT confrelid::regclass::text, true FROM pg_constraint
WHERE conrelid = {parent}::regclass AND contype = 'f'"""


@contextmanager
def settings(live: Database, values: Mapping[str, str]) -> Iterator[None]:
    """Within a transaction; after an error, its rollback brings back the former values."""
    names = f"unnest({literal(list(values))}::text[]) AS name"
    before = dict(live.rows(f"SELECT name, current_setting(name) FROM {names}"))
    live.rows(f"SELECT {', '.join(owners.assignments(values))}")
    yield
    live.rows(f"SELECT {', '.join(owners.assignments(before))}")


@contextmanager
def refusing(what: object) -> Iterator[None]:
    """Turn an error that would happen again into `Refused`."""
    try:
        yield
    except ServerError as error:
        if error.is_passing:
            raise
        raise Refused(f"{what} cannot be brought back: {error.message}", hint=OTHER_NAME) from None


class Creator:
    """Works within a transaction of `live`, in which no event trigger fires."""

    def __init__(self, live: Database) -> None:
        self.live = live
        self.tablespaces = live.column("SELECT spcname::text FROM pg_tablespace")
        self.has_default_privileges = live.value("SELECT EXISTS (SELECT FROM pg_default_acl)")
        self.paths: dict[str, str] = {}
        self.attachments: list[Definition] = []
        self.late: dict[int, list[LateKey]] = {}
        """By the number of each entry whose rows were read ahead."""
        self.doubts: list[Callable[[], None]] = []

    def read_ahead(self, definitions: Sequence[Definition], *, repairs: bool) -> None:
        """Check the rows of large tables, before any live one is locked. Raises `Refused`.

        If the undo `repairs` rows as well, that may mend a key: `check_doubts` then looks again.
        """
        live = self.live
        self.attachments = [one for one in definitions if one.joins_live_parent]
        for definition in (*self.attachments, *(one for one in definitions if one.key)):
            key = definition.key
            table = key.table if key else definition.table
            leaves = scans.sizes(live, self._family(table))
            if sum(leaves.values()) <= scans.SMALL:
                continue
            keys = [key] if key else keys_of(live, definition.parent)
            with refusing(definition.subject), waiting_for(f"{table} to be checked", LONGEST):
                for one in keys:
                    check_key = partial(self._refuse_violations, definition, one, table)
                    if not repairs:
                        check_key()
                        continue
                    query = f"{self._violations(definition, one, table)} LIMIT {_MOST_DOUBTS}"
                    if rows := owners.rows(live, table, query):
                        self.doubts.append(partial(check_key, rows))
                if definition.bound:  # it then spares PostgreSQL its own look at the rows
                    check = f"ADD CONSTRAINT {_BOUND} CHECK ({definition.bound})"
                    self._read_as_owner(
                        definition, self._around(definition), f"ALTER TABLE {table} {check}"
                    )
            late = [LateKey(definition, one, leaf) for one in keys for leaf in leaves]
            self.late[definition.entry.number] = late

    def check_doubts(self) -> None:
        """Raises `Refused` if rows that had no match still have none."""
        with settings(self.live, {"enable_seqscan": "off", "jit": "off"}):
            for check in self.doubts:
                check()

    def refresh(self, view: str, owner: str) -> None:
        with settings(self.live, {"row_security": "on"}), owners.computing(self.live):
            self.run_with_path(owner, f"REFRESH MATERIALIZED VIEW {view}; ANALYZE {view}")

    def create(self, definition: Definition) -> None:
        """Raises `Refused` if the live database does not take it."""
        key = definition.key
        with refusing(definition.subject):
            try:
                with self.live.transaction() if key else nullcontext():
                    self._create(definition)
            except ServerError as error:
                if key and error.code == _KEY_VIOLATION:
                    self._refuse_violations(definition, key, key.table)
                raise

    def validate(self, definition: Definition, key: ForeignKey, table: str) -> None:
        tables = with_partitions(self.live, [table, key.referenced])
        self._read_as_owner(definition, tables, validation(key, table))

    def run_with_path(self, role: str, statement: str) -> None:
        """For a statement that becomes that role by itself: its functions find what they call."""
        if role not in self.paths:
            self.paths[role] = owners.path_of(self.live, role)
        own = self.live.value("SHOW search_path")
        path = "SET LOCAL search_path ="
        self.live.rows(f"{path} {self.paths[role]}; {statement}; {path} {own}")

    def _family(self, table: str) -> list[str]:
        """With its partitions, also those that are yet to be attached."""
        tables = with_partitions(self.live, [table])
        coming = [one.table for one in self.attachments if one.parent in tables]
        return sorted({*tables, *with_partitions(self.live, coming)})

    def _violations(
        self, definition: Definition, key: ForeignKey, table: str, among: list[Row] | None = None
    ) -> str:
        tables, referenced = self._family(table), self._family(key.referenced)
        self._refuse_foreign_code(definition, [*tables, *referenced])
        return key.violations(tables, referenced, among)

    def _refuse_violations(
        self, definition: Definition, key: ForeignKey, table: str, among: list[Row] | None = None
    ) -> None:
        query = self._violations(definition, key, table, among)
        ((rows,),) = owners.rows(self.live, table, f"SELECT count(*) FROM ({query}) AS unmatched")
        if rows:
            raise Refused(
                f"{definition.subject} cannot be brought back: {counted(rows, 'row')} of"
                f" {table} would have no match in {key.referenced}",
                hint=f"nothing was changed; repair those rows, or else: {OTHER_NAME}",
            ) from None

    def _create(self, definition: Definition) -> None:
        live, entry = self.live, definition.entry
        role = quote_ident(entry.owner)
        storage = {
            "default_tablespace": entry.tablespace if entry.tablespace in self.tablespaces else "",
            "default_table_access_method": entry.access_method or "heap",
        }
        live.rows(f"SELECT {', '.join(owners.assignments(storage))}")
        if definition.key:
            self._add_key(definition, definition.key)
        elif definition.table:
            self._attach(definition)
        elif definition.evaluates:
            with self._admitted(definition):
                owners.run_as(live, role, [entry.statements])
        elif definition.calls_functions:
            self.run_with_path(role, entry.statements)
        else:
            live.rows(entry.statements)
        live.rows("SET LOCAL default_tablespace = ''; SET LOCAL default_table_access_method = heap")
        if entry.kind not in _OWNED:
            return
        if self.has_default_privileges and entry.address[0] in _PRIVILEGES:
            word, source, cast, code = _PRIVILEGES[entry.address[0]]
            word, name = "SEQUENCE" if entry.kind == "SEQUENCE" else word, definition.subject.name
            asked = _PLAIN_PRIVILEGES.format(
                word=word, source=source, cast=cast, code=code, name=literal(name)
            )
            for statement in live.column(asked):
                live.rows(statement)
        live.rows(f"ALTER {entry.kind} {definition.subject.name} OWNER TO {role}")

    def _add_key(self, definition: Definition, key: ForeignKey) -> None:
        if key.is_partitioned:  # before PostgreSQL 18, it cannot be NOT VALID
            self._adopt_keys(definition, with_partitions(self.live, [key.table, key.referenced]))
            return
        self.live.rows(not_valid(definition))
        if definition.entry.number not in self.late:
            self.validate(definition, key, key.table)

    def _attach(self, definition: Definition) -> None:
        self._adopt_keys(definition, self._around(definition))
        if definition.bound and definition.entry.number in self.late:
            dropping = f"ALTER TABLE {definition.table} DROP CONSTRAINT {_BOUND}"
            self._read_as_owner(definition, self._around(definition), dropping)

    def _around(self, definition: Definition) -> list[str]:
        """The tables that an attachment looks at."""
        tables = with_partitions(self.live, [definition.table])
        if definition.parent:
            around = self.live.rows(_AROUND_PARTITION.format(parent=literal(definition.parent)))
            tables += [name for name, is_read in around if not is_read]
            tables += with_partitions(self.live, [name for name, is_read in around if is_read])
        return tables

    def _adopt_keys(self, definition: Definition, tables: list[str]) -> None:
        """PostgreSQL does not read a partition that has its parent's key already, and as valid."""
        late = self.late.get(definition.entry.number, [])
        if late:
            self._read_as_owner(definition, tables, ";".join(one.addition for one in late))
        marks = [reactions.Switch("", k.marking(valid=True), k.marking(valid=False)) for k in late]
        with reactions.switched_off(self.live, marks):
            self._read_as_owner(definition, tables, definition.entry.statements)

    def _refuse_foreign_code(self, definition: Definition, tables: list[str]) -> None:
        owner = definition.entry.owner
        if code := foreign_code(self.live, tables, owner):
            raise Refused(
                f"{definition.subject} cannot be brought back: that would run {some(code)} with"
                f" the rights of {owner}",
                hint=OTHER_NAME,
            )

    def _read_as_owner(self, definition: Definition, tables: list[str], statement: str) -> None:
        """Run a statement that looks at these tables' expressions, or checks their rows."""
        live, entry = self.live, definition.entry
        if not any(owners.has_code(live, table) for table in tables):
            live.rows(statement)
            return
        self._refuse_foreign_code(definition, tables)
        with (
            reactions.switched_off(live, switches.forced_row_security(live, tables, entry.owner)),
            self._admitted(definition),
        ):
            owners.run_as(live, quote_ident(entry.owner), [statement])

    @contextmanager
    def _admitted(self, definition: Definition) -> Iterator[None]:
        """Let an owner create this object, and no other, in a schema where it otherwise may not."""
        live, entry = self.live, definition.entry
        owner, schema, is_owned = entry.owner, entry.schema, entry.kind in _OWNED
        creates = is_owned or entry.kind in WITH_INDEX or definition.parent
        privileges = literal(["USAGE", "CREATE"] if creates else ["USAGE"])
        asked = _LACKING.format(privileges=privileges, role=literal(owner), schema=literal(schema))
        if not schema or not (lacking := live.value(asked)):
            yield
            return
        role, place = quote_ident(owner), quote_ident(schema)
        count = _OWNED_IN_SCHEMA.format(role=literal(role), schema=literal(place))
        before = live.value(count)
        live.rows(f"GRANT {lacking} ON SCHEMA {place} TO {role}")
        yield
        live.rows(f"REVOKE {lacking} ON SCHEMA {place} FROM {role}")
        if live.value(count) > before + is_owned:
            raise Refused(
                f"code of the role {owner} has tried to create objects in the schema {schema}",
                hint="nothing was changed; look at the functions that its tables call",
            )
