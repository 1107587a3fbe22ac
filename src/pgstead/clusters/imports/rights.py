"""What depends on the rights of a role that has others in the target than in the source.

A view, a rule and a SECURITY DEFINER function act with their owner's rights. The copy has the
source's privileges and policies, so the source's catalog tells what they will be allowed there.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports.catalog import OWN
from pgstead.clusters.imports.roles import Roles, groups_of
from pgstead.clusters.imports.sides import Database, literal

_ADMINISTRATORS = {
    *("rds_superuser", "cloudsqlsuperuser", "alloydbsuperuser", "azure_pg_admin", "neon_superuser")
}
"""Managed services give the members of these some of a superuser's rights, by code of their own."""

_BITS = {"SELECT": 2, "INSERT": 1, "UPDATE": 4, "DELETE": 8}
"""Of `requiredPerms` in a stored query (parsenodes.h)."""

_COMMANDS = {"INSERT": "a", "SELECT": "r", "UPDATE": "w", "DELETE": "d"}
"""In pg_policy."""

_EVERYONE = "public"
_USAGE = "USAGE"

_NAME = "CASE {0} WHEN 0 THEN 'public' ELSE pg_get_userbyid({0})::text END"
_GRANTS = f"SELECT privilege_type || ' ' || {_NAME.format('grantee')} FROM"

_RELATIONS = f"""SET jit = off; {OWN}
SELECT c.oid::int8, c.oid::regclass::text, nspname::text, relname::text,
  CASE WHEN c.oid IN (SELECT oid FROM relations) THEN relkind::text ELSE '' END,
  pg_get_userbyid(relowner)::text, relrowsecurity, relforcerowsecurity,
  ARRAY({_GRANTS} aclexplode(nullif(coalesce(relacl, acldefault('r', relowner)), '{{}}'))
    UNION {_GRANTS} aclexplode(nullif(coalesce(nspacl, acldefault('n', nspowner)), '{{}}'))),
  ARRAY({_GRANTS} pg_attribute, aclexplode(nullif(attacl, '{{}}')) WHERE attrelid = c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' ORDER BY 2"""

_POLICIES = f"""
SELECT polrelid::int8, polname::text, polcmd::text, polpermissive,
  coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive),
  coalesce(pg_get_expr(coalesce(polwithcheck, polqual), polrelid) = 'true', NOT polpermissive),
  ARRAY(SELECT {_NAME.format("id")} FROM unnest(polroles) AS id)
FROM pg_policy"""

_NEEDS = r"ARRAY(SELECT regexp_matches({0}, ':(relid|requiredPerms) (\d+)', 'g'))"

# A view with security_invoker reads with the caller's rights. A materialized view also runs its
# functions, and such views, as its owner. Writes to a simple view go to its table.
_RULES = f"""{OWN}
SELECT pg_get_userbyid(relowner)::text,
  CASE WHEN ev_type <> '1' THEN format('rule %I of %s', rulename, name)
    WHEN relkind = 'm' THEN 'materialized view ' || name ELSE 'view ' || name END,
  {_NEEDS.format("concat(ev_action, ev_qual)")},
  CASE WHEN relkind = 'v' AND ev_type = '1' AND NOT relhastriggers
    AND NOT EXISTS (SELECT FROM pg_rewrite WHERE ev_class = r.oid AND ev_type <> '1')
    AND pg_relation_is_updatable(r.oid, false) <> 0
    THEN ARRAY(SELECT DISTINCT privilege_type FROM aclexplode(nullif(relacl, '{{}}'))
      WHERE grantee <> relowner) ELSE '{{}}' END,
  relkind = 'm' AND EXISTS (SELECT FROM pg_depend
    WHERE classid = 'pg_rewrite'::regclass AND objid = w.oid AND (refclassid = 'pg_proc'::regclass
      OR refclassid = 'pg_class'::regclass
        AND refobjid IN (SELECT oid FROM pg_class WHERE relkind = 'v')))
FROM pg_rewrite w JOIN relations r ON r.oid = ev_class
WHERE pg_get_userbyid(relowner) = ANY (:roles) AND NOT (ev_type = '1' AND EXISTS (
  SELECT FROM pg_options_to_table(reloptions)
  WHERE CASE option_name WHEN 'security_invoker' THEN option_value::bool END))
ORDER BY 2"""

_FUNCTIONS = f"""{OWN}
SELECT pg_get_userbyid(proowner)::text, 'function ' || oid::regprocedure, coalesce(prosrc, ''),
  {_NEEDS.format("to_jsonb(p) ->> 'prosqlbody'")}
FROM pg_proc p WHERE prosecdef AND pg_get_userbyid(proowner) = ANY (:roles)
  AND pronamespace IN (SELECT oid FROM schemas)
  AND ('pg_proc'::regclass, oid) NOT IN (TABLE of_extensions)
ORDER BY 2"""

# A foreign key is checked by a query that names each table, with the rights of its owner.
_FOREIGN_KEYS = f"""{OWN}
SELECT pg_get_userbyid(relowner)::text, format('foreign key %I of %s', conname, conrelid::regclass),
  r.oid::int8
FROM pg_constraint, unnest(ARRAY[conrelid, confrelid]) AS id JOIN relations r ON r.oid = id
WHERE contype = 'f' AND pg_get_userbyid(relowner) = ANY (:roles) ORDER BY 2"""

# Only a superuser may use postgres_fdw or dblink without a password. Others cannot see the options.
_MAPPINGS = """
SELECT usename::text, format('user mapping for %I on server %I', usename, m.srvname),
  umoptions IS NOT NULL OR current_setting('is_superuser')::bool
FROM pg_user_mappings m JOIN pg_foreign_server s ON s.oid = srvid
JOIN pg_foreign_data_wrapper w ON w.oid = srvfdw
WHERE fdwname IN ('postgres_fdw', 'dblink_fdw') AND NOT EXISTS (
  SELECT FROM pg_options_to_table(umoptions) WHERE CASE option_name WHEN 'password' THEN true
    WHEN 'password_required' THEN NOT option_value::bool END)"""

# PostgreSQL gives the first two to no other owner. It lets another keep such a publication.
_OF_SUPERUSERS = f"""{OWN}
SELECT pg_get_userbyid(evtowner)::text, format('event trigger %I', evtname), true
FROM pg_event_trigger WHERE ('pg_event_trigger'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT pg_get_userbyid(fdwowner), format('foreign-data wrapper %I', fdwname), true
FROM pg_foreign_data_wrapper
WHERE ('pg_foreign_data_wrapper'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT pg_get_userbyid(pubowner), format('publication %I', pubname), false
FROM pg_publication p WHERE puballtables OR EXISTS (SELECT FROM pg_depend
  WHERE refclassid = 'pg_publication'::regclass AND refobjid = p.oid
    AND classid = to_regclass('pg_publication_namespace'))"""

_DATABASE = f"""
SELECT pg_get_userbyid(datdba)::text, datconnlimit,
  ARRAY({_GRANTS} aclexplode(nullif(coalesce(datacl, acldefault('d', datdba)), '{{}}')))
FROM pg_database WHERE datname = current_database()"""

_NO_CODE = re.compile(r"--[^\n]*|/\*.*?\*/|'[^']*'|\bdistinct\s+from\b", re.DOTALL | re.IGNORECASE)
_WORD = r'"[^"]+"|\w+'
_MENTION = re.compile(
    rf"\b(insert\s+into|delete\s+from|update|from|join|table)\s+(?:only\s+)?"
    rf"(?:({_WORD})\.)?({_WORD})",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Rights:
    """What a role may do without SET ROLE: it `holds` the privileges of those roles."""

    superuser: bool
    bypassrls: bool = True
    holds: frozenset[str] = frozenset()
    administers: bool = False

    def has(self, privilege: str, grants: Iterable[str]) -> bool:
        """Whether one of the grants, each a privilege and a role, gives it that."""
        holders = (one.partition(" ")[2] for one in grants if one.startswith(f"{privilege} "))
        return self.superuser or not self.holds.isdisjoint(holders)


class _Policy(NamedTuple):
    name: str
    command: str
    permissive: bool
    shows_all: bool
    takes_all: bool
    roles: frozenset[str]

    def is_open(self, privilege: str) -> bool:
        reads, writes = privilege != "INSERT", privilege in ("INSERT", "UPDATE")
        return (self.shows_all or not reads) and (self.takes_all or not writes)


class _Relation(NamedTuple):
    """Its `kind` is empty if it is PostgreSQL's or an extension's."""

    name: str
    schema: str
    bare_name: str
    kind: str
    owner: str
    secured: bool
    forced: bool
    grants: list[str]
    column_grants: list[str]
    policies: list[_Policy]

    def allows(self, rights: Rights, privilege: str) -> bool:
        of_all = {"SELECT": ("read",), _USAGE: ("read", "write")}.get(privilege, ("write",))
        predefined = (f"{privilege} pg_{one}_all_data" for one in of_all)
        return rights.has(privilege, (*self.grants, *predefined))

    def filters(self, rights: Rights, privilege: str) -> set[_Policy] | None:
        """The policies that decide about its rows; None if it gets all."""
        is_owner = self.owner in rights.holds and not self.forced
        if privilege == _USAGE or not self.secured or rights.bypassrls or is_owner:
            return None
        applying = [
            one
            for one in self.policies
            if one.command in ("*", _COMMANDS[privilege]) and not rights.holds.isdisjoint(one.roles)
        ]
        if any(one.permissive and one.is_open(privilege) for one in applying) and all(
            one.permissive or one.is_open(privilege) for one in applying
        ):
            return None
        return set(applying)


@dataclass(slots=True)
class Effect:
    """What gives other answers, for `certain` or `possibly`, since a role has other rights.

    `grants` are statements that would give the role what it lacks here.
    """

    role: str
    there: Rights
    here: Rights
    certain: dict[str, None] = field(default_factory=dict)
    possibly: dict[str, None] = field(default_factory=dict)
    grants: dict[str, None] = field(default_factory=dict)

    def add(self, thing: str, *, certain: bool) -> None:
        (self.certain if certain else self.possibly)[thing] = None

    def use(self, thing: str, needs: Iterable[tuple[_Relation, str]], *, gain: bool = True) -> None:
        """Add the thing if one of its uses of a relation ends worse, or with `gain` better."""
        role, sides = quote_ident(self.role), (self.there, self.here)
        for relation, privilege in needs:
            theirs, ours = (relation.allows(one, privilege) for one in sides)
            lacking = (one for one in sides if not relation.allows(one, privilege))
            by_columns = any(one.has(privilege, relation.column_grants) for one in lacking)
            if theirs != ours and (theirs or gain):
                self.add(thing, certain=not by_columns)
            if theirs and not ours:
                schema = f"SCHEMA {quote_ident(relation.schema)}"
                on = schema if privilege == _USAGE else relation.name
                self.grants[f"GRANT {privilege} ON {on} TO {role}"] = None
            before, after = (relation.filters(one, privilege) for one in sides)
            is_worse = after is not None and (
                before is None or any(one.permissive == (one in before) for one in before ^ after)
            )
            if before != after and (theirs or by_columns) and (is_worse or gain):
                self.add(thing, certain=True)
                if before is None:
                    self.grants[f"ALTER ROLE {role} BYPASSRLS"] = None


class Comparison:
    """The rights of the roles `there` and `here`, in the source's database of that session."""

    def __init__(self, database: Database, there: Roles, here: Roles) -> None:
        self.database, self.there, self.here = database, there, here
        ((self.owner, self.connection_limit, self._grants),) = database.rows(_DATABASE)

    def _rights(self, roles: Roles, name: str) -> Rights:
        if roles[name].superuser:
            return Rights(superuser=True)
        groups = groups_of(roles, name, inherited=True)
        holds = {one for one in groups if one in self.there or one.startswith("pg_")}
        holds |= {_EVERYONE, *(["pg_database_owner"] if self.owner in holds else [])}
        administers = roles is self.there and not _ADMINISTRATORS.isdisjoint(holds)
        return Rights(False, roles[name].bypassrls, frozenset(holds), administers)

    def may_connect(self, name: str) -> bool:
        """Whether the role has CONNECT on the copy."""
        return self._rights(self.here, name).has("CONNECT", self._grants)

    @cached_property
    def _relations(self) -> Mapping[int, _Relation]:
        policies: dict[int, list[_Policy]] = {}
        for oid, *policy, names in self.database.rows(_POLICIES):
            policies.setdefault(oid, []).append(_Policy._make([*policy, frozenset(names)]))
        rows = self.database.rows(_RELATIONS)
        return {oid: _Relation._make([*row, policies.get(oid, [])]) for oid, *row in rows}

    @cached_property
    def _named(self) -> Mapping[str, list[_Relation]]:
        found: dict[str, list[_Relation]] = {}
        for relation in self._relations.values():
            found.setdefault(relation.bare_name, []).append(relation)
        return found

    def of_owners(self) -> list[Effect]:
        """What becomes of the objects that act with their owner's rights."""
        effects = {
            name: Effect(name, self._rights(self.there, name), self._rights(self.here, name))
            for name in self.there
        }
        if changed := {name: one for name, one in effects.items() if one.there != one.here}:
            self._of_code(changed)
            self._of_mappings(changed.values())
        for role, thing, needs_one in self.database.rows(_OF_SUPERUSERS):
            if role in effects and not effects[role].here.superuser:
                effects[role].add(thing, certain=needs_one)
        return [one for one in effects.values() if one.certain or one.possibly]

    def _of_code(self, effects: Mapping[str, Effect]) -> None:
        rules, functions, keys = (
            self.database.rows(query.replace(":roles", f"{literal(list(effects))}::text[]"))
            for query in (_RULES, _FUNCTIONS, _FOREIGN_KEYS)
        )
        for role, thing, tokens, granted, runs_code in rules:
            needs = list(self._needs(tokens))
            if len({relation.name for relation, _ in needs}) == 1:
                needs += [(needs[0][0], one) for one in granted if one in _BITS]
            effects[role].use(thing, needs)
            if runs_code:
                effects[role].add(thing, certain=False)
        for role, thing, text, tokens in functions:
            effects[role].use(thing, [*self._needs(tokens), *self._mentioned(text)])
            effects[role].add(thing, certain=False)
        for role, thing, oid in keys:
            effects[role].use(thing, [(self._relations[oid], _USAGE)])

    def _of_mappings(self, effects: Iterable[Effect]) -> None:
        former = [one for one in effects if one.there.superuser or one.there.administers]
        for user, thing, is_known in self.database.rows(_MAPPINGS):
            for one in former:
                if user in (one.role, _EVERYONE) and not one.here.superuser:
                    one.add(thing, certain=is_known and user == one.role and one.there.superuser)

    def of_login(self, name: str) -> Effect:
        """The user's tables and views of which a session gets less than in the source."""
        acting = self.there[name].settings.get("role", name)
        there, here = (
            self._rights(roles, acting if acting in groups_of(roles, name) else name)
            for roles in (self.there, self.here)
        )
        effect = Effect(name, there, here)
        if not here.superuser and (there.bypassrls, there.holds) != (here.bypassrls, here.holds):
            for relation in (one for one in self._relations.values() if one.kind):
                used = ("SELECT",) if relation.kind in "vm" else _BITS
                usable = [one for one in used if relation.allows(there, one)]
                if usable and relation.allows(there, _USAGE):
                    needs = ((relation, one) for one in (_USAGE, *usable))
                    effect.use(relation.name, needs, gain=False)
        return effect

    def _needs(self, tokens: Sequence[Sequence[str]]) -> Iterator[tuple[_Relation, str]]:
        """Each `requiredPerms` of a stored query follows the `relid` that it is for."""
        relation = None
        for key, number in tokens:
            if key == "relid":
                relation = self._relations.get(int(number))
            elif relation is not None:
                yield from ((relation, name) for name, bit in _BITS.items() if int(number) & bit)

    def _mentioned(self, text: str) -> Iterator[tuple[_Relation, str]]:
        """The tables that the text of a function uses, as far as their names leave no doubt."""
        code = _NO_CODE.sub(" ", text)
        for verb, schema, name in _MENTION.findall(code):
            found = self._named.get(_unquoted(name), [])
            found = [one for one in found if _unquoted(schema) in ("", one.schema)]
            query = rf"(?<!\w){re.escape(name)}\s+as\s+(not\s+)?(materialized\s*)?\("
            if len(found) == 1 and (schema or not re.search(query, code, re.IGNORECASE)):
                word = verb.split()[0].upper()
                yield found[0], word if word in _BITS else "SELECT"
                yield found[0], _USAGE


def _unquoted(word: str) -> str:
    return word.strip('"') if word.startswith('"') else word.lower()
