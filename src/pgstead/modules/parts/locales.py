"""The locale of a server's data, which cannot be changed later.

It is kept with the materials, like the major version. Data from before locales could be chosen has
`C`, in which lower('Ä') is 'Ä'.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from pgstead.errors import MissingSoftware
from pgstead.machine import File, OnChange, Package, Software, path
from pgstead.modules.base import Context
from pgstead.modules.parts.postgresql import Data
from pgstead.modules.parts.scripts import DONE, folders, script, step
from pgstead.modules.parts.software import combine
from pgstead.spec.databases import DeclaredDatabase
from pgstead.spec.source import TreePath

DEFAULT = "C.UTF-8"
PLAIN = "C"
ICU = "icu:"
FIRST_WITH_ICU = 15
FIRST_WITH_BUILTIN = 17

_USE_LOCALE = "import locale; locale.setlocale(locale.LC_ALL, '')"


@dataclass(frozen=True, slots=True)
class Locale:
    """The locale of the data; `refused` says why it cannot be the wanted one."""

    name: str
    major: str | None
    refused: tuple[str, ...] = ()

    @property
    def options(self) -> dict[str, str]:
        """Options of initdb. Messages, numbers and dates stay in C: pgstead reads the logs."""
        found = {"locale": PLAIN}
        if self.name == PLAIN:
            return found
        if self.name.startswith(ICU):
            icu = {"locale-provider": "icu", "icu-locale": self.name.removeprefix(ICU)}
            return found | {"lc-ctype": DEFAULT} | icu
        if self.name != DEFAULT:
            return found | {"lc-collate": self.name, "lc-ctype": self.name}
        found["lc-ctype"] = DEFAULT
        if self.major is not None and int(self.major) >= FIRST_WITH_BUILTIN:
            # Not even an index on lower(x) then depends on the system's libraries.
            found |= {"locale-provider": "builtin", "builtin-locale": DEFAULT}
        return found


def chosen_locale(
    context: Context,
    wanted: str | None,
    data: Data,
    major: str | None,
    note: str,
    *,
    variable: TreePath = ("locale",),
) -> Locale:
    """The locale of existing data; for new data the wanted one.

    `note` is a file on the machine that names the locale, in case the state is lost; `variable` is
    the path of the variable with the wanted one. Raises `MissingSoftware` for a locale that the
    machine does not have.
    """
    has = _has(context, data, note)
    name = has or wanted or DEFAULT
    context.materials.remember(_key(data), name)
    if has is None:
        _require(context, name, major, variable)
    return Locale(name, major, _refusal(has, wanted) if has and wanted not in (None, has) else ())


def _has(context: Context, data: Data, note: str) -> str | None:
    """The locale of existing data; None if there is no data yet."""
    known = context.materials.recall(_key(data))
    if context.recorded(data.owner) not in (None, "creating"):
        return known or PLAIN
    if context.look(data.machine, f"{data.folder}/PG_VERSION") is None:
        return None
    return known or (context.look(data.machine, note) or "").strip() or PLAIN


def _key(data: Data) -> str:
    return f"locale/{data.owner}"


def _refusal(has: str, wanted: str | None) -> tuple[str, ...]:
    """Source: PostgreSQL's manual, "Locale Support"."""
    reason = f"its data was made with the locale {has}, which cannot become {wanted} afterwards"
    way = (
        f"go back to locale {has}, or leave it out; to change it, dump the databases (pg_dumpall)"
        " and restore them into a new cluster, or give single columns a COLLATE of their own"
    )
    return reason, way


def _require(context: Context, name: str, major: str | None, variable: TreePath) -> None:
    if name.startswith(ICU) and major is not None and int(major) < FIRST_WITH_ICU:
        raise MissingSoftware(
            context.problem(
                variable,
                f"{name} needs PostgreSQL {FIRST_WITH_ICU} or newer, and {major} would run",
            ),
            hint=f"Name a locale of the system, e.g. de_DE.UTF-8, or version: {FIRST_WITH_ICU}.",
        )
    lacks = context.facts.lacks_locale(name, major)
    if lacks is not None:
        problem, hint = lacks
        raise MissingSoftware(
            context.problem(variable, f"{name} cannot be used: {problem}"), hint=hint
        )


def locale_software(context: Context, locale: Locale, note: str) -> Software:
    """The note of the locale; on virtual machines also the locale itself, if it is missing."""
    if locale.name == PLAIN:
        return Software()  # the default of older versions of pgstead
    notes = Software(files=(File(note, f"{locale.name}\n", 0o644, on_change=OnChange.CREATE_ONLY),))
    if context.facts.shares_kernel or locale.name.startswith((ICU, DEFAULT)):
        return notes
    return combine(notes, _made(locale.name, "make-locale"))


def _made(locale: str, name: str, *, running: bool = False) -> Software:
    """A script that makes one of the system's locales, also for a server that is `running`."""
    done = f"{DONE}/locale-{locale}"
    plain = locale.replace(".UTF-8", "")
    file = script(
        "postgres/make-locale.sh.j2",
        name=name,
        locale=locale,
        plain=plain,
        running=running,
        done=path(done),
    )
    trial = ("env", f"LC_ALL={locale}", "python3", "-ISc", _USE_LOCALE)
    return Software(
        packages=(Package("locales"),),
        directories=folders(),
        files=(file,),
        setup=(replace(step(name, creates=done), ahead=True, trial=trial),),
    )


def locales_of_databases(
    context: Context,
    databases: Mapping[str, DeclaredDatabase],
    data: Data,
    major: str | None,
    *,
    variable: TreePath = ("databases",),
) -> Software:
    """The locales that single databases have besides the server's; they are kept with it.

    `variable` is the path of the variable with the databases. Raises `MissingSoftware` for a locale
    that a new database cannot have.
    """
    wanted: dict[str, None] = {}
    for name, database in databases.items():
        if database.locale is None or database.drop:
            continue
        key = f"{_key(data)}/{name}"
        if context.materials.recall(key) != database.locale:
            _require(context, database.locale, major, (*variable, name, "locale"))
        context.materials.remember(key, database.locale)
        if not database.locale.startswith((ICU, DEFAULT)) and database.locale != PLAIN:
            wanted[database.locale] = None
    if context.facts.shares_kernel:
        return Software()
    return combine(*(_made(name, f"make-locale-{name}", running=True) for name in wanted))
