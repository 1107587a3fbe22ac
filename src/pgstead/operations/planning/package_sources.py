"""Check before anything changes that the machines' sources have PostgreSQL and its extensions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

from pgstead.agent.common.units import some
from pgstead.engine.plan import MACHINE, Action, Plan
from pgstead.errors import MissingSoftware, PgsteadError
from pgstead.machine import Machine
from pgstead.modules.parts.extensions import package_of
from pgstead.modules.parts.postgresql import mirror_settings, repository_packages
from pgstead.modules.server_settings import ServerSettings
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.platforms.base import KnowsImages
from pgstead.platforms.guests import packages
from pgstead.platforms.guests.packages import Outcome
from pgstead.platforms.hosts import offline_packages
from pgstead.platforms.hosts.platform import HostsPlatform
from pgstead.platforms.hosts.systems import OWN_POSTGRESQL
from pgstead.platforms.releases import TESTED
from pgstead.platforms.software import actions
from pgstead.spec.source import TreePath
from pgstead.waiting import working

LINE = "`package_source: postgresql`"

_ADD_LINE = (
    f"Add the line {LINE} below `version`: PostgreSQL's own apt repository has all versions."
)
_ADD_TO_MODULE = f"Add the line {LINE} to the module: PostgreSQL's own repository has all versions."
_ADD_SOURCE = (
    "Add PostgreSQL's apt repository to the hosts' own sources: `packages: push` uses only those."
)
_MIRROR = ("platform", "postgresql_mirror")

_Warn = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class _Problem:
    """What keeps a machine from getting its packages, and the key of the stack file behind it."""

    path: TreePath
    words: str
    hint: str


def check_packages(session: Session, plan: Plan) -> None:
    """Raise `MissingSoftware` if a machine cannot get what the plan installs on it.

    Hosts and existing virtual machines are asked. A new virtual machine has only its image.
    """
    asked, problems = [], {}
    for change in plan.pending:
        if change.kind != MACHINE or change.resource is None:
            continue
        machine = session.machine(change.name)
        if change.action is Action.UPDATE:
            todo = actions(machine.software, change.changed)
            names = [*(one.name for one in todo.install), *(one.name for one in todo.setup)]
            if any("postgresql" in name for name in names):
                asked.append(machine)
        elif session.facts.shares_host:
            asked.append(machine)
        elif change.action is Action.CREATE:
            problems[machine.name] = list(_of_image(session, change.resource.body, plan))
    _refuse(session, {**problems, **_ask(session, asked, session.warn)})


def check_machines(session: Session, machines: Iterable[Machine], warn: _Warn) -> None:
    """Raise `MissingSoftware` if one of those running machines cannot get its packages."""
    _refuse(session, _ask(session, machines, warn))


def _refuse(session: Session, problems: Mapping[str, list[_Problem]]) -> None:
    """Machines with the same problem share a line."""
    names: dict[_Problem, list[str]] = {}
    for name, found in sorted(problems.items()):
        for problem in found:
            names.setdefault(problem, []).append(_label(session, name))
    if names:
        line = session.stack.source.line
        raise MissingSoftware(
            "\n".join(line(one.path, f"{', '.join(names[one])} {one.words}") for one in names),
            hint=" ".join(("Nothing was changed.", *dict.fromkeys(one.hint for one in names))),
        )


def _label(session: Session, machine: str) -> str:
    if isinstance(session.platform, HostsPlatform):
        return f"{machine} on {session.platform.host_at(session.machine(machine).address)}"
    return machine


def _server(session: Session, machine: Machine) -> ServerSettings | None:
    """Its PostgreSQL server, if that is of a known version, and installed from packages."""
    servers = (one for one in session.blueprint.servers if one.machine == machine.name)
    return next((one for one in servers if one.major and not one.image), None)


def _ask(session: Session, machines: Iterable[Machine], warn: _Warn) -> dict[str, list[_Problem]]:
    if session.facts.shares_kernel:
        return {}
    installing = {one.name: one for one in machines if one.guest.install}
    return together(lambda machine: list(_problems(session, machine, warn)), installing)


def _problems(session: Session, machine: Machine, warn: _Warn) -> Iterator[_Problem]:
    label, server = _label(session, machine.name), _server(session, machine)
    try:
        outcome = _outcome(session, machine, server)
    except PgsteadError as error:
        outcome = Outcome(failure=error.message)
    else:
        if outcome.failure and session.facts.postgresql_mirror:
            hint = "Check its `url` and `key`, and that the machines reach it."
            yield _Problem(_MIRROR, f"cannot use it: {outcome.failure}", hint)
            return
    if outcome.failure:
        warn(f"{label}: could not check its package sources: {outcome.failure}")
    others = _stacks_beside(session, machine) if outcome.changed or outcome.running else ""
    if outcome.changed:
        shared = f", which {others} will get too" if others else ""
        warn(
            f"{label}: its new packages need another version of {some(outcome.changed)}{shared};"
            " no service is restarted for that."
        )
    if server is None:
        return
    if outcome.running:
        whose = f", and for {others}" if others else ""
        yield _Problem(
            server.place[:-1],
            f"cannot get new packages without an upgrade of {some(outcome.running)}, which runs",
            f"Run `pgstead upgrade --packages` with the stack file as it was{whose}, and then this"
            " again; upgrade a server of the host's own with apt.",
        )
    yield from _unknown(session, machine, server, outcome.unknown)


def _stacks_beside(session: Session, machine: Machine) -> str:
    """The other stacks that share its packages, in words; empty if there are none."""
    platform = session.platform
    if not isinstance(platform, HostsPlatform):
        return ""
    others = platform.stacks_beside(platform.host_at(machine.address))
    return f"{', '.join(others)} on the same host" if others else ""


def _unknown(
    session: Session, machine: Machine, server: ServerSettings, unknown: tuple[str, ...]
) -> Iterator[_Problem]:
    has_line = f"postgresql-{server.major}" in (repository_packages(machine.software) or ())
    if f"postgresql-{server.major}" in unknown:
        hint = "Choose a version that the repository has." if has_line else _advice(session)
        yield _lacks_version(server, "its sources have", hint)
        return
    more = "" if has_line else f"; {LINE} has more extensions than the distribution"
    for name, path in server.extensions.items():
        if (package := package_of(name, str(server.major))) in unknown:
            words = f"cannot install {name}: its sources have no package {package}"
            yield _Problem(path, words, f"Install it on all members, or leave it out{more}.")


def _lacks_version(server: ServerSettings, who_has: str, hint: str) -> _Problem:
    words = f"cannot install PostgreSQL {server.major}: {who_has} no package of it"
    return _Problem((*server.place[:-1], "version"), words, hint)


def _advice(session: Session) -> str:
    if getattr(session.stack.platform, "packages", None) == "push":
        return _ADD_SOURCE
    return _ADD_LINE if session.stack.cluster else _ADD_TO_MODULE


@working("check which packages can be installed")
def _outcome(session: Session, machine: Machine, server: ServerSettings | None) -> Outcome:
    """What the installation would do. Raises `PgsteadError` if the machine cannot tell."""
    platform, mirror = session.platform, session.facts.postgresql_mirror
    hosts = platform if isinstance(platform, HostsPlatform) else None
    names = [one.name for one in machine.software.packages if one.name.startswith("postgresql-")]
    names = [name for name in names if server and str(server.major) in name.split("-")]
    if hosts and names:  # a new host need not fetch its lists for its own version
        own = hosts.systems.of(hosts.host_at(machine.address)).postgresql
        names = [name for name in names if name != f"postgresql-{own}"]
    proxy = hosts.deployment.settings.http_proxy if hosts else None
    if (from_repository := repository_packages(machine.software)) is not None:
        settings = mirror_settings(mirror)
        if "login" in settings and not hosts:  # only a host gets variables without arguments
            return Outcome()
        reach = platform.reach(machine.name)
        return packages.outcome(reach, [*names, *from_repository], proxy, repository=settings)
    if not names:
        return Outcome()
    if hosts and hosts.deployment.settings.packages == "push":
        host, way = hosts.host_at(machine.address), hosts.reach(machine.name).host
        return Outcome(unknown=offline_packages.unknown(host, way, names))
    return packages.outcome(platform.reach(machine.name), names, proxy)


def _of_image(session: Session, machine: Machine, plan: Plan) -> Iterator[_Problem]:
    """Whether the release of a new machine's image has its version of PostgreSQL.

    An image may have further sources, so a version that the stack has installed is not doubted.
    """
    server, platform = _server(session, machine), session.platform
    wanted = {one.name for one in machine.software.packages if machine.guest.install}
    if server is None or f"postgresql-{server.major}" not in wanted:
        return
    peers = {
        f"{MACHINE}.{one.machine}" for one in session.blueprint.servers if one.major == server.major
    }
    if any(one.address in peers and one.action is not Action.CREATE for one in plan.changes):
        return
    release = platform.image_release(machine) if isinstance(platform, KnowsImages) else ""
    if own := OWN_POSTGRESQL.get(release):
        if own != str(server.major):
            yield _lacks_version(server, f"{release.title()} has", _advice(session))
    elif str(server.major) not in map(OWN_POSTGRESQL.get, TESTED):
        words = f"{' and '.join(map(str.title, TESTED))} have no PostgreSQL {server.major}"
        advice = f"unless the image's sources have it, add the line {LINE}"
        session.warn(
            session.stack.source.line((*server.place[:-1], "version"), f"{words}: {advice}.")
        )
