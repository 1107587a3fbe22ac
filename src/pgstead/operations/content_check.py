"""Refuses extensions that cannot be had and roles that do not exist, before anything changes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from pgstead.clusters.groups import group
from pgstead.clusters.postgres import provider as postgres
from pgstead.engine.plan import EXTENSIONS, MACHINE, PACKAGE, SETUP, Action, Change, Plan
from pgstead.errors import ClientError, MissingSoftware, PlatformError, SpecError
from pgstead.membership import PostgresAccess
from pgstead.modules.parts.extensions import KNOWN, package_of
from pgstead.modules.server_settings import ServerSettings
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.platforms.guests import packages
from pgstead.spec.hosts import HostsPlatform
from pgstead.spec.nearest import did_you_mean
from pgstead.spec.source import TreePath


def check_roles(session: Session, plan: Plan) -> None:
    """Raise `SpecError` for an owner or a group that is neither declared nor on the server.

    A server that is still to be made may come with data, and so with roles: that is a warning.
    """
    changing = {change.address: change.action for change in plan.pending}
    for address, target in postgres.targets(group(session.machines)).items():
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
            session.tried.update({line: line for line in lines})


def _undeclared(access: PostgresAccess) -> Iterator[tuple[TreePath, str]]:
    declared = {role.name for role in access.roles if not role.drop}
    for database in access.databases:
        if not database.drop and database.owner not in declared:
            yield ("databases", database.name, "owner"), database.owner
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
    """Raise `MissingSoftware` for an extension that a machine neither has nor can install.

    On this computer the modules have checked that. Virtual machines can tell once they exist.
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
        words = f"{server.machine}: could not check its extensions: {error.message}"
        session.tried[words] = words
        return []


def _not_to_be_had(session: Session, server: ServerSettings) -> Iterator[tuple[str, str]]:
    reach, major = session.platform.reach(server.machine), str(server.major)
    files = reach.run(["ls", f"/usr/share/postgresql/{major}/extension"]).stdout.split()
    there = {name.removesuffix(".control") for name in files if name.endswith(".control")}
    missing = {name: package_of(name, major) for name in server.extensions if name not in there}
    software, settings = session.machine(server.machine).software, session.stack.platform
    by_apt = {one.name for one in software.packages}
    by_script = {word for one in software.setup for word in one.argv}
    coming = {name: one for name, one in missing.items() if one in by_apt | by_script}
    if there and not coming:  # a package may hold further extensions
        for name, package in missing.items():
            if "databases" in server.extensions[name]:
                close = did_you_mean(name, {*there, *KNOWN} - {name})
                advice = f"; it is in the package {package}" if package else close
                yield name, f"has no extension {name}{advice}"
    hosts = settings if isinstance(settings, HostsPlatform) else None
    if hosts and hosts.packages == "push":  # the host has no lists of packages
        return
    wanted = sorted(by_apt.intersection(coming.values()))
    unknown = packages.unknown(reach, wanted, hosts.http_proxy if hosts else None)
    for name, package in coming.items():
        if package in unknown:
            yield name, f"cannot install {name}: its sources have no package {package}"
