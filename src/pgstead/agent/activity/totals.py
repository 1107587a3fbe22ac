"""What the statements have added to their totals in pg_stat_statements since the last reading."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from heapq import nlargest
from typing import NamedTuple

from pgstead.agent.activity.literals import LONGEST_QUERY, without_literals
from pgstead.agent.activity.periods import Period, Usage
from pgstead.agent.activity.sessions import READ_ONLY
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.postgres.own_work import is_own_statement

_MOST_STATEMENTS, _MOST_TEXTS = 300, 5000

_FUNCTION = """
select pronamespace::regnamespace, 'toplevel' = any(proargnames) from pg_extension as e
  join pg_depend on (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')
  join pg_proc as p on (p.tableoid, p.oid) = (classid, objid)
  join pg_language as l on l.oid = prolang
 where extname = 'pg_stat_statements' and lanname = 'c' and proname = extname
   and proargtypes = '16' and 'total_exec_time' = any(proargnames)
   and exists (select from pg_settings where name = 'pg_stat_statements.max')
"""
"""Only the extension's own function: the owner of its schema could add another."""

_KEY = "concat_ws(' ', userid, dbid, queryid)"


class Totals(NamedTuple):
    calls: int
    microseconds: int
    rows: int


def added_totals(before: Mapping[str, Totals], now: Mapping[str, Totals]) -> dict[str, Totals]:
    """A total that has gone back was reset or evicted, and began at zero."""
    added = {}
    for key, totals in now.items():
        old = before.get(key)
        if old is None or any(new < former for new, former in zip(totals, old)):
            added[key] = totals
        elif totals.calls > old.calls:
            added[key] = Totals(*(new - former for new, former in zip(totals, old)))
    return added


class TotalsReader:
    """It asks the first of the `databases` that has the extension, which knows about all."""

    def __init__(self, member: LocalMember, databases: Sequence[str]) -> None:
        self._member = member
        self._databases = databases
        self._before: dict[str, Totals] | None = None
        self._texts: dict[str, str] = {}

    def read(self) -> Period:
        """Raises `SqlError`. The next reading then only starts the count again."""
        before = self._before
        self._before = None
        for database in self._databases:
            with closing(SqlSession(self._member, dbname=database)) as session:
                for schema, has_levels in session.rows(READ_ONLY + _FUNCTION):
                    levels = "toplevel" if has_levels == "t" else "true"
                    return self._since(before, session, f"{schema}.pg_stat_statements", levels)
        return Period()

    def _since(
        self, before: Mapping[str, Totals] | None, session: SqlSession, function: str, levels: str
    ) -> Period:
        rows = session.rows(
            f"select {_KEY}, calls, (1000 * (total_exec_time + total_plan_time))::bigint, rows"
            f" from {function}(false) where {levels} and calls > 0"
        )
        self._before = {key: Totals(*map(int, figures)) for key, *figures in rows}
        added = {} if before is None else added_totals(before, self._before)
        costliest = nlargest(_MOST_STATEMENTS, added, key=lambda key: added[key].microseconds)
        if len(self._texts) > _MOST_TEXTS:
            self._texts.clear()
        # For any text, the server reads the file with all of them.
        if unknown := ",".join(key for key in costliest if key not in self._texts):
            for key, role, query in session.rows(
                f"select {_KEY}, pg_get_userbyid(userid), left(query, {LONGEST_QUERY})"
                f" from {function}(true) where {_KEY} = any('{{{unknown}}}'::text[])"
            ):
                is_own = is_own_statement(role, query, self._member.superuser)
                is_cut = len(query) >= LONGEST_QUERY
                self._texts[key] = "" if is_own else without_literals(query, is_cut=is_cut)
        period = Period()
        for key in costliest:
            if statement := self._texts.get(key):
                calls, microseconds, returned = added[key]
                usage = Usage(calls=calls, microseconds=microseconds, rows=returned)
                period.statements.setdefault(statement, Usage()).add(usage)
        return period
