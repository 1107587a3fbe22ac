"""PostgreSQL's configuration as the server reports it: parameters and pg_hba.conf."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from pgstead.agent.common.sql import quote_ident
from pgstead.clients.postgres.statements import Statements

AUTO_CONF = "postgresql.auto.conf"

CONFIGURATION = """
with files as materialized (select * from pg_catalog.pg_file_settings)
select 'parameter', pg_catalog.lower(name), setting, pg_catalog.current_setting(name), vartype,
       unit, source, pending_restart, 0
  from pg_catalog.pg_settings
 where pg_catalog.lower(name) = any(%s) or pending_restart or source = 'command line'
union all
select case when sourcefile like %s then 'override' else 'line' end,
       name, setting, error, sourcefile, sourceline::text, null, null, seqno
  from files where sourcefile is not null
union all
select 'access', null, null, error, null, line_number::text, null, null, line_number
  from pg_catalog.pg_hba_file_rules where error is not null
"""
"""Rows of three shapes, told apart by their first column.

A line without a file stands for a parameter that was taken out of one and waits for a restart.
"""


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter as it is in effect: `value` in `unit` (None: plain), `shown` as SHOW prints it.

    `vartype` is bool, enum, integer, real or string; `source` where the value comes from. Both
    as in pg_settings.
    """

    value: str
    shown: str
    vartype: Literal["bool", "enum", "integer", "real", "string"]
    unit: str | None = None
    source: str = "configuration file"
    pending_restart: bool = False


@dataclass(frozen=True, slots=True)
class Line:
    """A parameter's last line in the configuration files; `error`: why it is not applied."""

    value: str | None
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Configuration:
    """A server's report of its own configuration; parameters by name in lower case.

    `lines` come from the configuration files, `overrides` from ALTER SYSTEM, which takes
    precedence. `errors` are unreadable lines without a parameter, and `access` are the lines of
    pg_hba.conf that PostgreSQL rejects.
    """

    parameters: Mapping[str, Parameter]
    lines: Mapping[str, Line] = field(default_factory=dict)
    overrides: Mapping[str, str] = field(default_factory=dict)
    errors: tuple[str, ...] = ()
    access: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AccessLine:
    """A line of pg_hba.conf, as the server read it."""

    number: int
    kind: str
    databases: tuple[str, ...]
    roles: tuple[str, ...]
    address: str | None
    netmask: str | None
    method: str

    def __str__(self) -> str:
        """As it would stand in the file."""
        fields = [self.kind, ",".join(self.databases), ",".join(self.roles)]
        fields += [part for part in (self.address, self.netmask) if part is not None]
        return " ".join([*fields, self.method])


class SettingStatements(Statements):
    """The part of `PostgresClient` that reads and reloads the configuration."""

    def contexts(self) -> dict[str, str]:
        """Every parameter's context: those of `postmaster` need a restart."""
        return dict(self.rows("select name, context from pg_catalog.pg_settings"))

    def configuration(self, names: Collection[str]) -> Configuration:
        """The values in effect of the named parameters, in lower case, and errors in the files.

        Parameters that wait for a restart or are on the command line are included, named or not. It
        is one statement, since each `up` sends it to every server.
        """
        return _parse_configuration(self.rows(CONFIGURATION, list(names), f"%/{AUTO_CONF}"))

    def reset_override(self, name: str) -> None:
        """Take back an ALTER SYSTEM; `reload` brings it into effect."""
        parts = name.split(".")  # an extension's parameter has two identifiers
        self.run(f"alter system reset {'.'.join(map(quote_ident, parts))}")

    def pending_restarts(self) -> list[str]:
        """The parameters that were changed and wait for a restart."""
        rows = self.rows("select name from pg_catalog.pg_settings where pending_restart order by 1")
        return [name for (name,) in rows]

    def access_lines(self) -> list[AccessLine]:
        """The lines of pg_hba.conf that are in effect, in their order."""
        rows = self.rows(
            "select line_number, type, database, user_name, address, netmask, auth_method"
            " from pg_catalog.pg_hba_file_rules where error is null order by 1"
        )
        return [
            AccessLine(number, kind, tuple(databases), tuple(roles), address, netmask, method)
            for number, kind, databases, roles, address, netmask, method in rows
        ]

    def loaded_at(self) -> datetime:
        """When the server read its configuration last, by its own clock."""
        loaded = self.rows("select pg_catalog.pg_conf_load_time()")[0][0]
        assert isinstance(loaded, datetime)  # noqa: S101 - PostgreSQL's own type
        return loaded

    def reload(self) -> None:
        """Have the server read its configuration again."""
        self.rows("select pg_catalog.pg_reload_conf()")


def _parse_configuration(rows: Collection[tuple[Any, ...]]) -> Configuration:
    parameters: dict[str, Parameter] = {}
    lines: dict[str, Line] = {}
    overrides: dict[str, str] = {}
    errors: list[str] = []
    access: list[str] = []
    for kind, name, value, text, place, place_line, source, pending, _ in sorted(
        rows, key=lambda row: int(row[-1])
    ):
        if kind == "parameter":
            parameters[name] = Parameter(value, text, place, place_line, source, pending)
        elif kind == "access":
            access.append(f"line {place_line}: {text}")
        elif name is None:
            errors.append(f"{place}, line {place_line}: {text}")
        elif kind == "override":
            overrides[name] = value
        else:
            lines[name.lower()] = Line(value, text)
    return Configuration(parameters, lines, overrides, tuple(errors), tuple(access))
