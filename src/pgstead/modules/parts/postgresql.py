"""Which major version of PostgreSQL a server runs, and where its packages come from.

It is the version that created the data: no other can open it. It is kept with the materials, for
each Patroni cluster or standalone server.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace

from pgstead import agent
from pgstead.agent.common.urls import parse_url
from pgstead.errors import MissingSoftware
from pgstead.machine import Command, File, OnChange, Package, Software, directory_of, path
from pgstead.modules.base import Context
from pgstead.modules.parts.scripts import DONE, FOLDER, call, folders, script, step
from pgstead.modules.parts.software import combine
from pgstead.spec.machines import PackageSource
from pgstead.spec.parameters.known import VERSIONS
from pgstead.spec.postgresql_mirror import PostgresqlMirror

_SCRIPT = "install-from-postgresql"
_PROGRAM = "packages/postgresql_repository.py"
_REPOSITORY = "postgresql-repository"
_MIRROR = f"{FOLDER}/postgresql-mirror.json"
_UPKEEP = {
    "time-zones": "postgres/time-zones.sh.j2",
    "keep-postgresql": "postgres/keep-postgresql.sh.j2",
}


@dataclass(frozen=True, slots=True)
class Data:
    """A server's data folder on a machine.

    `owner` is the address of the resource that the data belongs to, e.g. `patroni.main`.
    """

    owner: str
    machine: str
    folder: str


_SYNCFS_SINCE = 14


@dataclass(frozen=True, slots=True)
class Major:
    """The version to run, if it is known; `refused` says why it is not the wanted one.

    `next` is the wanted one, where the data can be upgraded to it.
    """

    runs: str | None
    refused: tuple[str, ...] = ()
    next: str | None = None

    @property
    def cautions(self) -> tuple[str, ...]:
        """The warning for a version that is newer than any that pgstead knows."""
        version = self.next or self.runs or ""
        if not version.isdecimal() or int(version) <= VERSIONS[-1]:
            return ()
        warning = (
            f"pgstead was not tested with PostgreSQL {version}, and treats it as {VERSIONS[-1]}:"
            " try a failover and a restore before you rely on it."
        )
        return (warning,)

    @property
    def package(self) -> Package:
        """Debian's package of it; without a version, the distribution's own."""
        return Package("postgresql" if self.runs is None else f"postgresql-{self.runs}")


def recovery_parameters(context: Context, major: str | None) -> dict[str, str]:
    """After a crash, PostgreSQL 14 and newer can sync each file system instead of each file.

    On `local`, that is the whole computer's, and macOS lacks the call. A machine that pgstead
    cannot reach would be replaced for it.
    """
    is_old = major is not None and major.isdecimal() and int(major) < _SYNCFS_SINCE
    if is_old or context.facts.shares_kernel or context.unreachable:
        return {}
    return {"recovery_init_sync_method": "syncfs"}


def installed_major(context: Context, wanted: str | int | None, data: Data) -> Major:
    """The version to run from packages: that of the data, else the wanted one, else the newest.

    Where the data is gone but its backups are kept, their version comes before the newest.
    Raises `MissingSoftware` if the wanted version is not installed.
    """
    known = context.materials.recall(materials_key(data.owner))
    new = None
    if known is None and wanted is None:
        backed_up = context.materials.recall(backups_key(data.owner))
        new = backed_up or context.facts.versions.get("postgresql")
    chosen = kept_major(context, wanted, data, new=new)
    if wanted is not None and chosen.runs == _major(wanted) and context.facts.shares_kernel:
        _require(context, chosen.runs)
    return chosen


def kept_major(
    context: Context,
    wanted: str | int | None,
    data: Data,
    *,
    new: str | None = None,
    contained: bool = False,
) -> Major:
    """The version of the data, else the wanted one, else that of `new`; kept from then on."""
    asked = None if wanted is None else _major(wanted)
    made = _made_with(context, asked or new, asked, data)
    runs = made or asked or (new and _major(new))
    if runs is not None:
        context.materials.remember(materials_key(data.owner), runs)
    if made is None or asked in (None, made):
        return Major(runs)
    assert asked is not None  # noqa: S101 - it was looked at
    can_be_upgraded = int(asked) > int(made) and not contained
    refusal = _refusal(made, asked, can_be_upgraded=can_be_upgraded)
    return Major(runs, refusal, asked if can_be_upgraded else None)


def _made_with(context: Context, other: str | None, asked: str | None, data: Data) -> str | None:
    """The version of the data: the remembered one, or what the data itself says.

    The data is read only if no version is remembered or another one is wanted, since that takes a
    connection. They differ after a state was lost, or data upgraded by hand.
    """
    known = context.materials.recall(materials_key(data.owner))
    if other is None or (known is not None and asked in (None, known)):
        return known
    text = (context.look(data.machine, f"{data.folder}/PG_VERSION") or "").strip()
    return text if text.isdigit() else known


def _major(version: str | int) -> str:
    """The major version: "15" of "15.18"."""
    return str(version).partition(".")[0]


_VERSION = ("postgres.version", "version")
"""The variables that name it: of a Patroni member, and of a single server."""


def _require(context: Context, wanted: str) -> None:
    versions = context.facts.versions
    there = {_major(versions[name]) for name in versions if name.startswith("postgresql")}
    if there and wanted not in there:
        found = ", ".join(sorted(there, key=int))
        raise MissingSoftware(
            f"wants PostgreSQL {wanted}, but there is {found}",
            hint=f"Install the package postgresql-{wanted}, or point `binaries:` to it.",
        ).about(
            *(f"modules.{context.module}.{key}" for key in _VERSION), "cluster.postgres.version"
        )


def _refusal(made: str, asked: str, *, can_be_upgraded: bool) -> tuple[str, ...]:
    """Source: PostgreSQL's manual, "Upgrading a PostgreSQL Cluster"."""
    reason = f"PostgreSQL {asked} cannot open its data, which PostgreSQL {made} made"
    if can_be_upgraded:
        return reason, (
            "`pgstead upgrade` upgrades it, and `pgstead upgrade --check` shows first what that"
            f" needs; or go back to version {made}"
        )
    return reason, (
        f"go back to version {made}; to change to {asked}, dump the databases (pg_dumpall)"
        " and restore them into a new cluster, unless `pgstead upgrade --back` can return to it"
    )


def materials_key(owner: str) -> str:
    """Under which name the version of that cluster's or server's data is remembered."""
    return f"postgresql/{owner}"


def backups_key(owner: str) -> str:
    """Under which name the version of its backups is remembered, while it has no data."""
    return f"postgresql-backups/{owner}"


def postgresql_packages(
    context: Context, source: PackageSource, *packages: Package, install: bool
) -> Software:
    """The packages, from that repository; nothing for an image that holds them."""
    if not install:
        return Software()
    if source == "distribution" or context.facts.shares_kernel:
        return combine(Software(packages=packages), _upkeep(context))
    return combine(from_postgresql(context, packages), _upkeep(context))


def _upkeep(context: Context) -> Software:
    """Keeps what an upgrade of the system would take away; user data has no room for it."""
    if context.facts.shares_kernel or context.former_first_boot or context.in_user_data:
        return Software()
    notes = {name: f"{DONE}/{name}" for name in _UPKEEP}
    return Software(
        directories=folders(),
        files=tuple(script(_UPKEEP[name], done=path(notes[name])) for name in notes),
        setup=tuple(replace(step(name, creates=notes[name]), ahead=True) for name in notes),
    )


def from_postgresql(
    context: Context, wanted: tuple[Package, ...], *, name: str | None = None
) -> Software:
    """Install the packages by a script that first adds the repository.

    Its key comes with the distribution's package postgresql-common. With a `name`, they replace the
    distribution's packages; otherwise those that are installed stay as they are.
    """
    words = [f"{one.name}={one.version}*" if one.version else one.name for one in wanted]
    named = (f"{one.name}-{one.version}" if one.version else one.name for one in wanted)
    done = f"{DONE}/{'+'.join(named)}"
    servers = (re.fullmatch(r"postgresql-(\d+)", one.name) for one in wanted)
    major = next((found[1] for found in servers if found), None)
    command = Command(
        name or "postgresql-packages",
        (),
        creates=done,
        service=next((one.service for one in wanted if one.version), None),
        ahead=True,
        trial=(f"{directory_of(f'postgresql:{major}')}/postgres", "--version") if major else (),
    )
    if template := _first_boot_template(context):
        name = name or _SCRIPT
        files: tuple[File, ...] = (script(template, name=name, done=path(done)),)
        setup: tuple[Command, ...] = (replace(command, argv=call(name, *words)),)
    else:
        files, keep = _files(context), _keep_repository(context)
        argv = _installing(context, done, *(["-n"] if name else []), "--", *words)
        setup = (replace(command, argv=argv), keep)
    return Software(
        packages=(Package("ca-certificates"), Package("postgresql-common")),
        directories=folders(),
        files=files,
        setup=setup,
    )


def _first_boot_template(context: Context) -> str | None:
    """The script of a machine that cannot have the usual one; it runs only at the first boot."""
    if context.facts.postgresql_mirror is not None:
        return None
    if context.former_first_boot:
        return "packages/install-from-postgresql-once.sh.j2"
    return "packages/install-from-postgresql-short.sh.j2" if context.in_user_data else None


def _files(context: Context) -> tuple[File, ...]:
    install = script(
        "packages/install-from-postgresql.sh.j2",
        apt=agent.source("packages/apt.sh").strip(),
        missing=agent.source("packages/missing.sh").strip(),
        program=agent.source(_PROGRAM).strip(),
        shared=context.facts.shares_host,
    )
    if not (settings := mirror_settings(context.facts.postgresql_mirror)):
        return (install,)
    text, secret = json.dumps(settings, indent=1) + "\n", "login" in settings
    return install, File(_MIRROR, text, mode=0o600, secret=secret, on_change=OnChange.RELOAD)


def _installing(context: Context, done: str, *words: str) -> tuple[str, ...]:
    mirror = ("-m", path(_MIRROR)) if context.facts.postgresql_mirror else ()
    return call(_SCRIPT, "-d", path(done), *mirror, *words)


def _keep_repository(context: Context) -> Command:
    """Corrects apt's source for another mirror, another release, or a source of the machine's own.

    Its trial brings its own program, since the installed script may be of an earlier release.
    """
    done = f"{DONE}/{_REPOSITORY}"
    return Command(
        _REPOSITORY,
        _installing(context, done, "--"),
        creates=done,
        ahead=True,
        trial=tuple(agent.command(_PROGRAM, "check", path(_MIRROR))),
        reads=(_MIRROR,),
    )


def mirror_settings(mirror: PostgresqlMirror | None) -> dict[str, str]:
    """A mirror as `agent/packages/postgresql_repository.py` takes it; empty for the original."""
    if mirror is None:
        return {}
    url = parse_url(mirror.url)
    login = (
        f"login {url.user} password {url.password}".removesuffix(" password ") if url.login else ""
    )
    settings = {"url": url.without_login, "key": mirror.key, "login": login}
    return {key: value for key, value in settings.items() if value}


def repository_packages(software: Software) -> list[str] | None:
    """The packages that come from PostgreSQL's repository; None if it is not kept as a source."""
    if all(one.name != _REPOSITORY for one in software.setup):
        return None
    scripts = (one.argv for one in software.setup if one.argv[:2] == call(_SCRIPT))
    return [word.partition("=")[0] for argv in scripts for word in argv[argv.index("--") + 1 :]]
