"""Find out which Patroni each cluster runs, so that a new or reinstalled member gets the same."""

from __future__ import annotations

import re

from pgstead.clusters.groups import PatroniScope, status_of, those_made
from pgstead.clusters.upgrades import versions
from pgstead.membership import PatroniMember
from pgstead.modules.parts.software import numbers
from pgstead.modules.patroni_server import release
from pgstead.operations.session import Session
from pgstead.parallel import first_answer
from pgstead.spec.settings import is_unreachable

_LEADING = ("primary", "standby_leader")

_VERSION = re.compile(r"\d+(\.\d+)*")
"""What a server says goes into pip's arguments only in this form."""


def remember_patroni(session: Session) -> None:
    """Keep each cluster's version with the materials, and build the machines with it.

    That is the leader's. Without a leader it is the newest that a member has, and if no member
    answers, the one that was kept last.
    """
    if session.lacking or not session.stack.platform.is_remote:
        return
    session.settle_addresses()
    materials = session.materials
    for scope in session.groups.patroni.values():
        made = those_made(scope.members, session.state.recorded()) - session.resting.keys()
        running = first_answer(_of_leader, {name: scope.members[name] for name in sorted(made)})
        if running:
            session.warn(_update_offer(session, scope, running))
        if not any(_has_venv(session, name) for name in scope.members):
            continue
        version_key, folder_key = (
            key(scope.address) for key in (release.version_key, release.folder_key)
        )
        version = (
            running
            or _newest_installed(session, made)
            or materials.recall(version_key)
            or (None if made else release.TESTED)
        )
        folder = _common_folder(session, scope)
        if folder is None and version and materials.recall(folder_key) is None:
            folder = _folder_on_machines(session, made, version)
        for key, value in ((version_key, version), (folder_key, folder)):
            if value is not None and value != materials.recall(key):
                materials.remember(key, value)
                session.invalidate("machines")


def _update_offer(session: Session, scope: PatroniScope, running: str) -> str:
    """A warning if the cluster stays on a Patroni with faults that stop writes; else empty."""
    machine = session.machine(min(scope.members))
    version = machine.release or running
    if numbers(version) >= numbers(release.OLDEST_SAFE):
        return ""
    if not machine.guest.install:
        advice = "use an image with a newer one, such as `pgstead image build` makes"
    elif not _has_venv(session, machine.name):
        advice = "install a newer package, or set patroni_install to venv"
    elif machine.release or not _upgrades_packages(session):
        advice = f"set patroni_version to {release.TESTED}"
    else:
        advice = f"`pgstead upgrade --packages` installs {release.TESTED}, one member at a time"
    return (
        f"{scope.address} has Patroni {version}. Before {release.OLDEST_SAFE}, a few idle"
        f" connections can silence its API, and a watchdog can reset a healthy standby; {advice}."
    )


def _upgrades_packages(session: Session) -> bool:
    platform = session.stack.platform
    return getattr(platform, "packages", None) != "push" and not is_unreachable(platform)


def _has_venv(session: Session, machine: str) -> bool:
    setup = session.machine(machine).software.setup
    return any(command.creates.startswith(f"{release.VENVS}/") for command in setup)


def _of_leader(member: PatroniMember) -> str | None:
    status = status_of(member)
    if status is None or status.role not in _LEADING or not _VERSION.fullmatch(status.version):
        return None
    return status.version


def _newest_installed(session: Session, made: frozenset[str]) -> str | None:
    programs = versions.look(session.platform, map(session.machine, made), {}).values()
    told = (
        program.runs or program.installed or ""
        for of_machine in programs
        for program in of_machine
        if program.name == versions.PATRONI
    )
    return max(filter(_VERSION.fullmatch, told), key=numbers, default=None)


def _common_folder(session: Session, scope: PatroniScope) -> str | None:
    """The folder of all members, by the state. A version named for only some is not passed on."""
    recorded = session.state.recorded()
    records = filter(None, (recorded.get(f"machine.{name}") for name in scope.members))
    folders = {release.installed_folder(record.values) for record in records} - {None}
    return release.UNNAMED if len(folders) > 1 else next(iter(folders), None)


def _folder_on_machines(session: Session, made: frozenset[str], version: str) -> str | None:
    """The folder of that version, for a state that is being rebuilt and has no values yet."""
    recorded, folder = session.state.recorded(), release.Venv(version, named=True).folder
    adopted = (name for name in made if not recorded[f"machine.{name}"].values)
    return folder if any(session.read(name, f"{folder}/pyvenv.cfg") for name in adopted) else None
