"""Checks before anything changes: settings, roles and extensions.

Wrong names and values are found in a table of parameters (`check_written`). If a change could keep
a server from starting, PostgreSQL itself tries the new settings, with an empty data folder
(`check_by_trial`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from zoneinfo import available_timezones

from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.postgres.trial import Complaint, Settings, programs, try_out
from pgstead.computer import is_linux
from pgstead.engine.plan import EXTENSIONS, MACHINE, PACKAGE, SETUP, Action, Change, Plan
from pgstead.errors import ClientError, MissingSoftware, PlatformError, SpecError
from pgstead.machine import Machine
from pgstead.membership import PostgresAccess
from pgstead.modules.parts.extensions import KNOWN, package_of
from pgstead.modules.server_settings import ServerSettings, Written, problems
from pgstead.operations.planning.module_inputs import check_inputs
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.reach.base import Reach
from pgstead.render import conf_string
from pgstead.spec.nearest import did_you_mean
from pgstead.spec.parameters.checks import RENAMED
from pgstead.spec.parameters.known import RESTART_PARAMETERS, every_parameter
from pgstead.spec.source import TreePath

HINT = "No setting was changed. See https://www.postgresql.org/docs/current/runtime-config.html"


PARAMETER = "setting:postgresql.parameters."
"""Prefix of the parameters among the attributes of Patroni's settings."""


LIBRARIES = ("shared_preload_libraries", "session_preload_libraries")
"""Parameters that name libraries: without one, the server or its sessions cannot start."""


LAST = ("lc_messages", "log_line_prefix")
"""Tried last, since they change the server's error messages."""


NUMBERS = frozenset(
    one.name.lower() for one in every_parameter() if one.kind in ("bool", "integer", "real")
)


def check_written(session: Session) -> None:
    """Raise `SpecError` for parameters that PostgreSQL or Patroni would refuse or ignore.

    So it does for other values that cannot work on a machine.
    """
    _refuse(session, problems(session.blueprint.servers))
    check_inputs(session)


def check_by_trial(session: Session, plan: Plan) -> None:
    """Raise `SpecError` if PostgreSQL would not start with the changed settings.

    Tries them on every existing machine; on the local platform once for all, even before the first
    `up`. If that is not possible, the session has a warning.
    """
    changes = {change.address: change for change in plan.changes}
    trials: dict[str, _Trial] = {}
    for server in session.blueprint.servers:
        trial = _trial(session, server, changes)
        if trial is not None and trial.key not in session.tried:
            trials.setdefault(trial.key, trial)
    _try_all(session, trials)


def check_start(session: Session, folders: Mapping[str, str]) -> None:
    """Raise `SpecError` if PostgreSQL would not start with the stack file's settings.

    `folders` holds, by machine, the programs of the version that is asked.
    """
    trials: dict[str, _Trial] = {}
    for server in session.blueprint.servers:
        names = frozenset(name.lower() for name in server.parameters)
        folder, settings = folders.get(server.machine), _settings(server, names | {"pg_hba"})
        if folder is not None and settings is not None:
            key = f"{'' if session.platform.kind == 'local' else server.machine}\n{folder}"
            way = partial(session.platform.reach, server.machine)
            trials.setdefault(key, _Trial(key, server, way, folder, settings))
    _try_all(session, trials)


def _try_all(session: Session, trials: Mapping[str, _Trial]) -> None:
    found = together(partial(_asked, session), trials)
    _refuse(session, (one for each in found.values() for one in each))


@dataclass(frozen=True, slots=True)
class _Trial:
    """Settings to try out; trials with the same `key` are the same.

    `way` gives access to the machine, and `folder` holds PostgreSQL's programs there.
    """

    key: str
    server: ServerSettings
    way: Callable[[], Reach]
    folder: str
    settings: Settings


def _trial(session: Session, server: ServerSettings, changes: dict[str, Change]) -> _Trial | None:
    machine = changes.get(f"{MACHINE}.{server.machine}")
    server = _without_coming(server, machine)
    settings = _settings(server, _changed(server, changes.get(server.owner), machine))
    if settings is None or machine is None or machine.resource is None:
        return None
    is_local = session.platform.kind == "local"
    if not is_local and machine.action is Action.CREATE:
        return _instead(server, settings)
    folder = programs(machine.resource.body)
    if folder is None:
        return None
    key = f"{'' if is_local else server.machine}\n{folder}\n{settings.text}"
    return _Trial(key, server, partial(session.platform.reach, server.machine), folder, settings)


def _without_coming(server: ServerSettings, machine: Change | None) -> ServerSettings:
    """The settings without libraries whose packages the same plan installs first."""
    installed = (
        {key.partition(":")[2] for key in machine.changed if key.startswith(PACKAGE)}
        if machine
        else set()
    )
    if machine and machine.resource:  # a setup command installs from PostgreSQL's repository
        setups = {key.rpartition("/")[2] for key in machine.changed if key.startswith(SETUP)}
        for command in machine.resource.body.software.setup:
            if command.creates.rpartition("/")[2] in setups:
                installed.update(command.argv)
    coming = {name for name, one in KNOWN.items() if one.package.format(server.major) in installed}
    libraries = str(server.parameters.get(LIBRARIES[0], "")).split(",")
    left = [one.strip() for one in libraries if one.strip() not in coming]
    if len(left) == len(libraries):
        return server
    return replace(server, parameters={**server.parameters, LIBRARIES[0]: ", ".join(left)})


def _instead(server: ServerSettings, settings: Settings) -> _Trial | None:
    """A trial on this computer, for a machine that does not exist yet; None without this version.

    Only lines of pg_hba.conf are tried: libraries, locales and memory may differ here.
    """
    from pgstead.caches import cache_folder  # noqa: PLC0415 - seldom
    from pgstead.platforms.local.account import service_account  # noqa: PLC0415
    from pgstead.platforms.local.binaries import Binaries  # noqa: PLC0415
    from pgstead.reach.local import on_this_computer  # noqa: PLC0415

    if server.major is None or not settings.hba or not is_linux():
        return None
    with suppress(PlatformError):
        user = service_account(None).user
        found = Binaries({}, cache_folder(), user).find("postgresql", str(server.major))
        if found is not None:
            tried, folder = replace(settings, lines=()), str(found.path.parent)
            way = partial(on_this_computer, user)
            return _Trial(f"{folder}\n{tried.text}", server, way, folder, tried)
    return None


def _changed(
    server: ServerSettings, shared: Change | None, machine: Change | None
) -> frozenset[str]:
    """The parameters that change, in lower case; `pg_hba` stands for lines of pg_hba.conf."""
    own = {one.name.lower() or "pg_hba" for one in server.written}
    if shared is not None and shared.action is Action.CREATE:
        return frozenset(own)
    names = set() if shared is None else _parameters(shared)
    files = [key for key in (machine.changed if machine else ()) if key.startswith("file:")]
    if not server.patroni and any(key.endswith(".conf") for key in files):
        names |= own
    if any(key.endswith("/patroni.yml") for key in files):
        names |= own & {"pg_hba"}
    return frozenset(names)


def _parameters(change: Change) -> set[str]:
    keys = (key for key in change.changed if key.startswith(PARAMETER))
    return {key.removeprefix(PARAMETER).lower() for key in keys}


def _settings(server: ServerSettings, changed: frozenset[str]) -> Settings | None:
    """What to try; None if the table of parameters has already checked everything."""
    asked = {name for name in changed if name not in NUMBERS or name in RESTART_PARAMETERS}
    if not asked:
        return None
    parameters = {name: one for name, one in server.parameters.items() if name not in RENAMED}
    libraries = [parameters.pop(name) for name in LIBRARIES if parameters.get(name)]
    if libraries:
        parameters[LIBRARIES[0]] = ",".join(libraries)
    ordered = sorted(parameters, key=lambda name: (name in LAST, name))
    return Settings(
        tuple(f"{name} = {conf_string(parameters[name])}" for name in ordered),
        tuple(_tried(one.value) for one in _lines(server)),
        start=any(
            name in RESTART_PARAMETERS or name in (*LIBRARIES, "pg_hba") or "." in name
            for name in asked
        ),
    )


def _lines(server: ServerSettings) -> list[Written]:
    return [one for one in server.written if not one.name]


def _tried(line: object) -> str:
    """A line of pg_hba.conf; empty if it includes another file of the machine."""
    text = str(line)
    return "" if "@" in text or text.lstrip().startswith("include") else text


def _asked(session: Session, trial: _Trial) -> list[tuple[TreePath, str]]:
    try:
        found = try_out(trial.way(), trial.folder, trial.settings)
    except PlatformError as error:
        words = "could not try whether PostgreSQL starts with the new settings"
        session.tried[trial.key] = f"{trial.server.machine}: {words}: {error.message}"
        return []
    if not found:
        session.tried[trial.key] = ""
    return [_placed(trial.server, one) for one in found]


def _placed(server: ServerSettings, complaint: Complaint) -> tuple[TreePath, str]:
    """The complaint, with the line of the stack file that caused it, if that is known."""
    words = complaint.words if complaint.ours else f"PostgreSQL refuses it: {complaint.words}"
    if complaint.hba is not None:
        return _lines(server)[complaint.hba - 1].path, words
    for one in server.written:
        if one.name and one.name.lower() == (complaint.parameter or "").lower():
            return one.path, one.about(words + _better(one))
    for one in server.written:
        if one.name.lower() in LIBRARIES and _names(complaint.words, str(one.value)):
            return one.path, one.about(words)
    return server.place, f"PostgreSQL would not start with these settings: {complaint.words}"


def _better(written: Written) -> str:
    """A suggestion for a misspelt time zone."""
    if not written.name.lower().endswith("timezone"):
        return ""
    return did_you_mean(str(written.value), available_timezones())


def _names(words: str, libraries: str) -> bool:
    """Whether a complaint is about one of the libraries."""
    names = (one.strip(' "') for one in libraries.split(","))
    return any(name and f'"{name}"' in words for name in names)


def _refuse(session: Session, found: Iterable[tuple[TreePath, str]]) -> None:
    source = session.stack.source
    marked = {source.line(path, words): source.mark(path).line for path, words in found}
    if marked:
        raise SpecError("\n".join(sorted(marked, key=marked.__getitem__)), hint=HINT)


def changing_machines(session: Session, plan: Plan) -> list[Machine]:
    """Those that the plan changes, and that can be asked before: no new virtual machine can."""
    new = (Action.CREATE,) if session.platform.kind in ("local", "hosts") else ()
    changing = {change.address for change in plan.pending if change.action in (Action.UPDATE, *new)}
    return [machine for machine in session.machines if f"{MACHINE}.{machine.name}" in changing]


def check_roles(session: Session, plan: Plan) -> None:
    """Raise `SpecError` for a role that is named, but neither declared nor on the server.

    A server that is still to be made may come with data, and so with roles: that is a warning.
    """
    changing = {change.address: change.action for change in plan.pending}
    for address, target in postgres.targets(session.groups).items():
        named = list(_undeclared(target.access))
        if not named or address not in changing:
            continue
        there = None if changing[address] is Action.CREATE else _roles(session, target)
        known = {*(there or ()), *(role.name for role in target.access.roles)}
        known -= {role.name for role in target.access.roles if role.drop}
        server = next(one for one in session.blueprint.servers if one.machine in target.servers)
        lines = [
            session.stack.source.line(
                (*server.place[:-1], *path), f"there is no role {name}{did_you_mean(name, known)}"
            )
            for path, name in named
            if name not in known and (there is not None or not name.startswith("pg_"))
        ]
        if lines and there is not None:
            raise SpecError(
                "\n".join(lines), hint="Nothing was changed. Correct it, or add it to `roles`."
            )
        if changing[address] is Action.CREATE:
            for line in lines:
                session.warn(line)


def _undeclared(access: PostgresAccess) -> Iterator[tuple[TreePath, str]]:
    declared = {role.name for role in access.roles if not role.drop}
    for database in access.databases:
        if not database.drop and database.owner not in declared:
            yield ("databases", database.name, "owner"), database.owner
        for name in dict.fromkeys(one.role for one in database.grants or ()):
            if not database.drop and name not in declared:
                yield ("databases", database.name, "grants", name), name
    for role in access.roles:
        for name in () if role.drop else role.member_of or ():
            if name not in declared:
                yield ("roles", role.name, "member_of"), name


def _roles(session: Session, target: postgres.Target) -> set[str] | None:
    """All roles of the primary; None if it does not answer."""
    if primary := postgres.find_primary(target):
        previous = session.materials.server_passwords
        with suppress(ClientError), postgres.connected(target, primary, previous) as server:
            return {name for (name,) in server.rows("select rolname from pg_catalog.pg_roles")}
    return None


def check_extensions(session: Session, plan: Plan) -> None:
    """Raise `MissingSoftware` for an extension that a machine lacks, and that no package brings.

    On this computer the modules have checked that. Virtual machines can tell once they exist.
    Whether the packages can be installed is for `package_sources` to say.
    """
    if session.facts.shares_kernel:
        return
    changes = {change.address: change for change in plan.changes}
    creating = any(change.kind == EXTENSIONS for change in plan.pending)

    def is_asked(machine: Change) -> bool:
        if machine.action is Action.CREATE:
            return session.platform.kind == "hosts"
        installs = any(key.startswith((PACKAGE, SETUP)) for key in machine.changed)
        return machine.action in (Action.NONE, Action.UPDATE) and (creating or installs)

    asked = {
        one.machine: one
        for one in session.blueprint.servers
        if one.extensions and one.major and not one.image
        if is_asked(changes[f"{MACHINE}.{one.machine}"])
    }
    for lines in together(partial(_lacking, session), asked).values():
        if lines:
            raise MissingSoftware(
                "\n".join(lines),
                hint="Nothing was changed. Install it on all members, or leave it out;"
                " `package_source: postgresql` has more extensions than the distribution.",
            )


def _lacking(session: Session, server: ServerSettings) -> list[str]:
    try:
        return [
            session.stack.source.line(server.extensions[name], f"{server.machine} {words}")
            for name, words in _not_to_be_had(session, server)
        ]
    except PlatformError as error:
        session.warn(f"{server.machine}: could not check its extensions: {error.message}")
        return []


def _not_to_be_had(session: Session, server: ServerSettings) -> Iterator[tuple[str, str]]:
    reach, major = session.platform.reach(server.machine), str(server.major)
    files = reach.run(["ls", f"/usr/share/postgresql/{major}/extension"]).stdout.split()
    there = {name.removesuffix(".control") for name in files if name.endswith(".control")}
    missing = {name: package_of(name, major) for name in server.extensions if name not in there}
    software = session.machine(server.machine).software
    by_script = {word for one in software.setup for word in one.argv}
    coming = by_script.union(one.name for one in software.packages).intersection(missing.values())
    if there and not coming:  # a package may hold further extensions
        for name, package in missing.items():
            if "databases" in server.extensions[name]:
                close = did_you_mean(name, {*there, *KNOWN} - {name})
                advice = f"; it is in the package {package}" if package else close
                yield name, f"has no extension {name}{advice}"
