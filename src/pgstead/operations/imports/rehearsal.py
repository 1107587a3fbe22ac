"""Restore the schemas into a throwaway database of the stack, to find what a copy would meet."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.clusters.imports import catalog, contents, extensions, locales
from pgstead.clusters.imports.sides import NAME, Database, ServerError, literal
from pgstead.errors import CommandFailed, Refused
from pgstead.operations.imports import restore
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.fit import Fit
from pgstead.operations.imports.record import Moving

DATABASE = f"{NAME}_rehearsal"

_MARK = "Created by pgstead to rehearse an import"

_STAND_INS = f"""
SELECT rolname::text FROM pg_roles
WHERE shobj_description(oid, 'pg_authid') = '{_MARK}' AND NOT rolcanlogin"""

_ROLES = "SELECT rolname::text FROM pg_roles WHERE rolname !~ '^pg_'"

_MEMBERSHIPS = """
SELECT DISTINCT pg_get_userbyid(roleid), pg_get_userbyid(member) FROM pg_auth_members"""

_HAS_SAFE_SEARCH_PATH = 17


def rehearse(ends: Ends, databases: Sequence[Moving], *, trusted: bool) -> Fit:
    """Unless its roles are `trusted`, a database is left out if a restore may run their code."""

    def remove_leftovers() -> None:
        ends.clean_machines()
        clean_up(ends)

    outcome = Fit()
    with ends.undo_on_failure(remove_leftovers):
        for moving in databases:
            with ends.source.database(moving.source) as source, source.snapshot():
                if trusted or not catalog.exposed_code(source):
                    found = _rehearse(ends, source, moving)
                else:
                    found = Fit(notes=[_NOT_REHEARSED])
            outcome.problems += (f"{moving.source}: {one}" for one in found.problems)
            outcome.notes += (f"{moving.source}: {one}" for one in found.notes)
    remove_leftovers()
    return outcome


_CHANGE = (
    "change or drop these objects in the source, the first one first; you can create them again"
    " here after the cut-over"
)
_UNQUALIFIED = (
    "USING, CASE, NULLIF and IS DISTINCT FROM cannot name their operator's schema, and a restore"
    " does not search one in which users have operators or overload PostgreSQL's functions: in the"
    " source, write these comparisons with ="
)
_NOT_REHEARSED = (
    "the schema was not rehearsed, since that may run its roles' code; if you trust them,"
    " `pgstead import --check --yes` does it"
)


def clean_up(ends: Ends) -> None:
    """Remove the database and the roles of a rehearsal, also of one that was killed."""
    restore.drop(ends, DATABASE)
    for role in ends.here.column(_STAND_INS):
        with suppress(ServerError):  # it has been given something meanwhile
            ends.here.rows(f"DROP ROLE {quote_ident(role)}")


def _create_roles(source: Database, here: Database) -> None:
    """Owners without a login. None is a member of the stack's roles, so nobody gains a right."""
    there = set(here.column(_ROLES))
    new = set(source.column(_ROLES)) - there
    statements = [
        f"CREATE ROLE {quote_ident(role)}; COMMENT ON ROLE {quote_ident(role)} IS {literal(_MARK)}"
        for role in new
    ]
    statements += (
        f"GRANT {quote_ident(group)} TO {quote_ident(member)}"
        for group, member in source.rows(_MEMBERSHIPS)
        if group in new and member in new | there
    )
    if statements:
        here.rows(";".join(statements))


def _rehearse(ends: Ends, source: Database, moving: Moving) -> Fit:
    restore.drop(ends, DATABASE)
    _create_roles(source, ends.here)
    derived = restore.Derived.read(ends, source)
    try:
        restore.create(ends, source, DATABASE, moving.target)
        with ends.copy(DATABASE) as copy:
            steps = restore.Restore(ends, moving.source, copy, derived, rehearsal=True)
            steps.dump(source, source.value("SELECT pg_export_snapshot()"))
            steps.load(extensions.owners(source))
            problems = list(_problems(source, copy))
            return Fit(problems, [] if problems else list(_notes(source, copy, derived)))
    except CommandFailed as error:
        lines = error.message.removeprefix(f"{ends.leader}: ").splitlines()
        problems = [f"the schema cannot be restored: {line}" for line in lines]
        return Fit([*problems, _UNQUALIFIED if "operator does not" in lines[0] else _CHANGE])
    except Refused as error:
        return Fit([f"{error.message}; {error.hint}"])
    except ServerError as error:
        if error.is_passing:
            raise
        return Fit([f"the copy cannot be made: {error.message}"])


def _problems(source: Database, copy: Database) -> Iterator[str]:
    if differing := catalog.schema(source).differences(catalog.schema(copy)):
        yield f"a restore does not bring these back as they are: {some(differing)}"
    elif rebound := extensions.other_operators(source, copy):
        yield f"a restore would change how these compare values: {some(rebound)}; {_UNQUALIFIED}"
    ours = {table.name: table.columns for table in catalog.tables(copy)}
    if not differing and (
        other := [one.name for one in catalog.tables(source) if ours.get(one.name) != one.columns]
    ):
        yield (
            f"the stack's version of an extension has other columns in {some(other)}: bring the"
            " source to that version with ALTER EXTENSION ... UPDATE"
        )


def _notes(source: Database, copy: Database, derived: restore.Derived) -> Iterator[str]:
    if not locales.sort_alike(source, copy):
        yield "text sorts in another order here, since the locale or its library differs"
    if changed := extensions.changed(source, copy):
        yield (
            "a dump leaves out what was done to these, so do it again after the cut-over, and"
            f" REINDEX what uses them: {', '.join(changed)}"
        )
    for table in (one for one in catalog.tables(source) if one.where):
        own = replace(table, where=f"WHERE ({table.where.strip()[len('WHERE') :]}) IS NOT TRUE")
        if not contents.are_equal(source, copy, own):
            yield (
                f"the rows that an extension brings in {table.name} are not copied, and differ"
                " here: they were edited in the source, or the extension's versions differ"
            )
    if source.major < _HAS_SAFE_SEARCH_PATH <= copy.major:
        try:
            restore.refresh(copy, derived, rehearsal=True)
        except Refused as error:
            yield (
                f"after the cut-over, {error.message}. Since PostgreSQL 17, a refresh has no search"
                " path: give the function one with ALTER FUNCTION ... SET search_path"
            )
