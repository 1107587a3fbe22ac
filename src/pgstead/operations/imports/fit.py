"""Whether the stack has the extensions, locales and settings that the source needs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from json import dumps

from pgstead.agent.common.units import some
from pgstead.agent.postgres import lock_table
from pgstead.clusters.imports import cron, locales, settings
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.modules.parts.extensions import CRON_DATABASE, KNOWN, LIBRARIES
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record
from pgstead.operations.imports.restore import has_database, listed_locale, owner_of

_NEEDED = ("max_prepared_transactions", "cron.timezone")
_ADVISED = ("track_commit_timestamp", "max_locks_per_transaction", "max_pred_locks_per_transaction")
"""Settings that no database can have for itself, and without which an application may fail."""


@dataclass(slots=True)
class Fit:
    """What stops the import of a database, and what else the user should know."""

    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def of_database(ends: Ends, source: Database, moving: Moving, record: Record) -> Fit:
    """Only catalogs are read."""
    fit = Fit(list(_lacking_extensions(ends, source)))
    if cron.is_in(source):
        fit.problems += _cron_problems(ends, source, moving, record)
        fit.notes.append("pg_cron's jobs move at the cut-over; the log of their runs stays behind")
    owner = owner_of(source)
    for listed in ends.servers.access.databases:
        if listed.name == moving.target and listed.owner != owner and not listed.drop:
            fit.notes.append(
                f"the next `up` would give it to {listed.owner}: to keep its owner, set"
                f" `owner: {_word(owner)}` in the stack file"
            )
    _check_locale(ends, source, moving, fit)
    _check_settings(ends, source, fit)
    return fit


def lock_shortages(ends: Ends, source: Database, record: Record) -> Iterator[str]:
    """The dump and the subscription lock all tables. An offline import also queries all at once."""
    query = lock_table.LOCKED_BY_QUERIES if record.offline else lock_table.LOCKED_BY_DUMP
    locks = source.value(query)
    for side, server, where in (
        ("source", source, "there"),
        ("stack", ends.here, "in the stack file's `parameters`, and run `pgstead up`"),
    ):
        if why := lock_table.lock_shortage(locks, server.value(lock_table.LOCK_ROOM)):
            yield f"for its tables, the {side} needs {why} {where}"


def _setting(server: Database, name: str) -> str | None:
    found: str | None = server.value(
        f"SELECT setting FROM pg_settings WHERE name = {literal(name)}"
    )
    return found


def _word(name: str) -> str:
    """A name as YAML takes it."""
    return name if name.isidentifier() else dumps(name, ensure_ascii=False)


def _in_file(database: str, keys: str, more: str = "") -> str:
    """The words for a line that the stack file needs."""
    line = f"`{_word(database)}: {{{keys}}}`"
    return f"add {line} to the stack file's `databases`{more}, and run `pgstead up`"


def _listing(ends: Ends, source: Database, moving: Moving, keys: str) -> str:
    """`up` gives a listed database its listed owner, so the line names the source's."""
    owner, access = owner_of(source), ends.servers.access
    if owner == access.superuser.name:
        return _in_file(moving.target, keys)
    is_listed = any(role.name == owner for role in access.roles)
    more = "" if is_listed else f" and {_word(owner)} to its `roles`"
    return _in_file(moving.target, f"{keys}, owner: {_word(owner)}", more)


def _lacking_extensions(ends: Ends, source: Database) -> Iterator[str]:
    available = ends.here.column("SELECT name FROM pg_available_extensions")
    loaded = _setting(ends.here, LIBRARIES) or ""
    installed = source.column("SELECT extname FROM pg_extension WHERE extname <> 'pg_cron'")
    if "timescaledb" in installed:
        installed.remove("timescaledb")
        yield "TimescaleDB's tables need its own tools; a physical copy (`follow`) carries them"
    if known := [
        name
        for name in installed
        if name in KNOWN
        and (name not in available or (KNOWN[name].preloaded and name not in loaded))
    ]:
        yield f"add these to the stack's `extensions`, and run `pgstead up`: {', '.join(known)}"
    if others := [name for name in installed if name not in KNOWN and name not in available]:
        yield (
            f"PostgreSQL {ends.here.major} here lacks these extensions, so install them on its"
            f" machines or drop them in the source: {', '.join(others)}"
        )


def _cron_problems(ends: Ends, source: Database, moving: Moving, record: Record) -> Iterator[str]:
    renamed = [one.source for one in record.databases if one.source != one.target]
    if jobs := cron.jobs(source, renamed, inside=True):
        yield f"these jobs of pg_cron name their database, so it must keep its name: {some(jobs)}"
    if jobs := cron.jobs(source, [one.source for one in record.databases], inside=False):
        yield (
            "these jobs of pg_cron run in other databases; import those too, or unschedule the"
            f" jobs: {some(jobs)}"
        )
    if (home := _setting(ends.here, CRON_DATABASE)) != moving.target:
        yield (
            f"it has pg_cron, which works in one database, here in {home or 'none'}: "
            + _listing(ends, source, moving, "extensions: [pg_cron]")
        )


def jobs_left_behind(ends: Ends, record: Record) -> Iterator[str]:
    """Managed services keep pg_cron in a database of their own, with jobs for the others."""
    imported = [one.source for one in record.databases]
    with suppress(ServerError):  # the login may not enter that database
        with ends.source.database(record.home) as home:
            name = _setting(home, CRON_DATABASE) or record.home
        if name not in imported:
            with ends.source.database(name) as database:
                if jobs := cron.jobs(database, imported, inside=True):
                    yield (
                        f"pg_cron's jobs in database {name} are not copied; schedule these again"
                        f" after the cut-over: {some(jobs)}"
                    )


def _check_locale(ends: Ends, source: Database, moving: Moving, fit: Fit) -> None:
    listed = listed_locale(ends, moving.target)
    options = locales.options(source, ends.here.major, listed)
    if missing := locales.missing(ends.here, options):
        nearest = locales.in_utf8(missing[0]) or "C.UTF-8"
        advice = _listing(ends, source, moving, f"locale: {nearest}")
        if listed:
            advice = "run `pgstead up`"
        elif has_database(ends.here, moving.target):
            advice = f"drop the stack's empty database, {advice}"
        fit.problems.append(f"the stack's machines lack the locale {missing[0]}: {advice}")
    elif own := locales.replaced(source, listed):
        fit.notes.append(f"the copy gets the stack file's locale {listed} instead of {own}")
    if options["encoding"] != source.encoding:
        fit.notes.append(
            f"its text is converted from {source.encoding} to UTF-8; `--back` works only while all"
            f" text can be written in {source.encoding}"
        )


def _check_settings(ends: Ends, source: Database, fit: Fit) -> None:
    defaults, target = settings.defaults(ends.source, source), settings.Target.read(ends.target)
    if lacking := target.lacking(defaults):
        shown = ", ".join(map(settings.shown, lacking))
        fit.notes.append(f"these settings of the source's server become the database's: {shown}")
    if hidden := sorted(filter(target.shapes_answers, defaults.hidden)):
        fit.notes.append(
            f"the login has its own {', '.join(hidden)}, which hides the server's: other roles get"
            " the stack's, unless ALTER DATABASE sets it in the source"
        )
    writer = settings.writer(source, defaults)
    if defaults.of_role(writer) != defaults.values:
        fit.notes.append(f"indexes and generated columns get the settings of role {writer}")
    of_roles = (one for one in defaults.of_all if one.role)
    wanted = {(one.name, one.value): one for one in (*lacking, *defaults.of_database, *of_roles)}
    refused: dict[str, list[str]] = {}
    for setting in wanted.values():
        if target.shapes_answers(setting.name) and not settings.is_accepted(ends.here, setting):
            refused.setdefault(_remedy(setting), []).append(settings.shown(setting))
    fit.problems += (
        f"the stack refuses {', '.join(values)}: {remedy}" for remedy, values in refused.items()
    )


def _remedy(setting: settings.Setting) -> str:
    whose = f"ROLE {setting.role}" if setting.role else "DATABASE"
    changing = f"give the source another value with ALTER {whose}"
    if setting.name.startswith("lc_") and (locale := locales.in_utf8(setting.value)):
        holder = f"locale_{locale.partition('.')[0].lower()}"
        return f"to install that locale, {_in_file(holder, f'locale: {locale}')}. Or {changing}"
    return changing


def of_server(ends: Ends, source: Database, *, needed: bool) -> Iterator[str]:
    """The lines that the stack file's `parameters` lack: those that are `needed`, or advised."""
    for name in _NEEDED if needed else _ADVISED:
        theirs, ours = _setting(source, name), _setting(ends.here, name)
        if theirs is None or ours is None or theirs in (ours, "off"):
            continue
        if not theirs.isdigit() or int(theirs) > int(ours):
            yield (
                f"{name} is {ours} here: add `{name}: {dumps(theirs)}` to the stack file's"
                " `parameters`, as the source has it, and run `pgstead up`"
            )
