"""Extensions that PostgreSQL does not bring: their packages, and libraries to load at its start."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from pgstead.errors import MissingSoftware
from pgstead.machine import Package
from pgstead.modules.base import Context
from pgstead.spec.databases import CRON, DeclaredDatabase
from pgstead.spec.source import TreePath

CRON_DATABASE = "cron.database_name"
STATEMENTS = "pg_stat_statements"
"""Comes with PostgreSQL, and must be loaded before the extensions that build on it."""

LIBRARIES = "shared_preload_libraries"


@dataclass(frozen=True, slots=True)
class Extension:
    """`package` is a Debian package's name, with the major version for `{}`."""

    package: str
    preloaded: bool = False


def _known() -> dict[str, Extension]:
    plain = "age h3 hll hypopg ip4r orafce periods pgrouting pgtap prefix q3c rum semver unit"
    found = {name: Extension(f"postgresql-{{}}-{name}") for name in plain.split()}
    others = {
        "http": "http",
        "icu_ext": "icu-ext",
        "mysql_fdw": "mysql-fdw",
        "ogr_fdw": "ogr-fdw",
        "pg_partman": "partman",
        "pg_repack": "repack",
        "pg_sphere": "pgsphere",
        "plpgsql_check": "plpgsql-check",
        "plr": "plr",
        "postgis": "postgis-3",
        "postgis_raster": "postgis-3",
        "postgis_sfcgal": "postgis-3",
        "postgis_tiger_geocoder": "postgis-3",
        "postgis_topology": "postgis-3",
        "roaringbitmap": "roaringbitmap",
        "tdigest": "tdigest",
        "tds_fdw": "tds-fdw",
        "vector": "pgvector",
    }
    preloaded = {
        CRON: "cron",
        "credcheck": "credcheck",
        "pg_hint_plan": "pg-hint-plan",
        "pg_qualstats": "pg-qualstats",
        "pg_squeeze": "squeeze",
        "pg_stat_kcache": "pg-stat-kcache",
        "pg_wait_sampling": "pg-wait-sampling",
        "pgaudit": "pgaudit",
        "pglogical": "pglogical",
        "set_user": "set-user",
        "timescaledb": "timescaledb",
    }
    found |= {name: Extension(f"postgresql-{{}}-{end}") for name, end in others.items()}
    found |= {name: Extension(f"postgresql-{{}}-{end}", True) for name, end in preloaded.items()}
    for language in ("plperl", "plperlu", "plpython3u", "pltcl", "pltclu"):
        found[language] = Extension(f"postgresql-{language.removesuffix('u')}-{{}}")
    return found


KNOWN: Mapping[str, Extension] = MappingProxyType(_known())
"""By the name for CREATE EXTENSION. Others are PostgreSQL's own, or installed by the user."""


def package_of(name: str, major: str) -> str | None:
    """The package of an extension, if it has a known one of its own."""
    return KNOWN[name].package.format(major) if name in KNOWN else None


def wanted_extensions(
    named: Iterable[str], databases: Mapping[str, DeclaredDatabase], place: TreePath = ()
) -> dict[str, TreePath]:
    """The extensions of a server and of its databases, each with where it is written."""
    found = dict.fromkeys(named, (*place, "extensions"))
    for name, database in databases.items():
        if not database.drop:
            found |= dict.fromkeys(database.extensions, (*place, "databases", name, "extensions"))
    return found


def extension_packages(
    context: Context, names: Mapping[str, TreePath], major: str | None
) -> tuple[Package, ...]:
    """The packages of those extensions, for servers of that major version.

    Where the servers run on this machine, nothing is installed. Raises `MissingSoftware` for an
    extension that is not there, or whose package cannot be named.
    """
    found: dict[str, None] = {}
    for name, variable in names.items():
        package = None if major is None else package_of(name, major)
        if context.facts.shares_kernel:
            if context.facts.lacks_extension(name, major):
                words = f"there is no extension {name} for PostgreSQL {major or 'here'}"
                what = f"Install the package {package}" if package else "Check its name, install it"
                hint = f"{what}, or leave it out."
                raise MissingSoftware(context.problem(variable, words), hint=hint)
        elif package is not None:
            found[package] = None
        elif name in KNOWN:
            words = f"{name} has a package for each version of PostgreSQL, and none is chosen"
            raise MissingSoftware(context.problem(variable, words), hint="Add `version`.")
    return tuple(map(Package, found))


def preloading(libraries: str, needed: Iterable[str]) -> str:
    """A value of shared_preload_libraries, followed by those needed ones that it lacks."""
    given = [one.strip() for one in libraries.split(",") if one.strip()]
    plain = {one.strip('"').removeprefix("$libdir/") for one in given}
    return ", ".join([*given, *(name for name in needed if name not in plain)])


def counts_statements(parameters: Mapping[str, object]) -> bool:
    """Whether a server with these parameters loads pg_stat_statements."""
    return STATEMENTS in str(parameters.get(LIBRARIES, ""))


def with_libraries(
    parameters: Mapping[str, object],
    names: Collection[str],
    databases: Mapping[str, DeclaredDatabase],
) -> dict[str, object]:
    """The parameters, with the libraries that extensions need from the start.

    pg_cron works in one database, the one that has it. Its jobs run as background workers: as
    clients they would have no password to log in with.
    """
    found = dict(parameters)
    needed = [name for name in names if name in KNOWN and KNOWN[name].preloaded]
    if STATEMENTS in names or "pg_stat_kcache" in names:
        needed.insert(0, STATEMENTS)
    if not needed:
        return found
    found[LIBRARIES] = preloading(str(found.get(LIBRARIES, "")), needed)
    homes = [name for name, one in databases.items() if CRON in one.extensions and not one.drop]
    if homes:
        found.setdefault(CRON_DATABASE, homes[0])
    if CRON in names and "cron.host" not in found:
        found.setdefault("cron.use_background_workers", "on")
    return found
