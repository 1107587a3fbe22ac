"""The versions of the servers' programs: running, installed and available.

What runs is what the server itself says. What is installed, and what can be had, comes from the
machine's own lists of packages; nothing is asked of the network. Of a Patroni from PyPI, the
tested version can be had.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from pgstead import agent
from pgstead.agent.health.finding import NOTICE, UNCHECKED, Finding
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.postgres import connect
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.groups import status_of
from pgstead.clusters.logins import superuser_login
from pgstead.deadline import Question
from pgstead.errors import PgsteadError
from pgstead.machine import Machine, binary, path
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer
from pgstead.modules.patroni_server.release import TESTED, UNNAMED
from pgstead.modules.pooler import pgbouncer
from pgstead.platforms.base import Platform
from pgstead.platforms.guests.packages import PackageVersions, parse

SECONDS = 15.0
"""For all machines together: apt takes seconds to read its lists on a busy machine."""

_COMMAND_SECONDS = 60.0
"""Longer than a deadline, whose clock runs more slowly under load."""

POSTGRESQL, PATRONI, ETCD, HAPROXY = "PostgreSQL", "Patroni", "etcd", "HAProxy"
PGBOUNCER, PGBACKREST = "PgBouncer", "pgBackRest"

_FACTS = {PATRONI: "patroni", ETCD: "etcd", HAPROXY: "haproxy", PGBACKREST: "pgbackrest"}
"""The programs' names in the facts of the local platform."""

_HAPROXY_SOCKET = path("/run/haproxy/admin.sock")


@dataclass(frozen=True, slots=True)
class Program:
    """A server's program. A version is None where it is not known.

    `available` is newer than the installed one, and None if there is none; `held` tells that its
    package is kept as it is. `packages` are those that bring it, `venv` the folder of a Python
    environment that does.
    """

    name: str
    runs: str | None
    installed: str | None = None
    available: str | None = None
    held: bool = False
    packages: tuple[str, ...] = ()
    venv: str | None = None

    @property
    def needs_restart(self) -> bool:
        """Whether an older version runs than the installed one."""
        return bool(self.runs and self.installed) and is_newer(self.installed, self.runs)

    @property
    def can_be_had(self) -> bool:
        """Whether a newer version may be installed."""
        return self.available is not None and not self.held

    @property
    def is_behind(self) -> bool:
        """Whether an upgrade brings in a newer version."""
        return self.needs_restart or self.can_be_had

    @property
    def newest(self) -> str | None:
        """The version that it should run."""
        return self.available if self.can_be_had else self.installed


def is_newer(there: str | None, runs: str | None) -> bool:
    """Whether a version is newer than the one that runs.

    Of two packages of one release, the other revision is the newer one; it only counts where the
    server says which one it is, as Debian's HAProxy does.
    """
    if there is None or runs is None:
        return False
    ours, theirs = _numbers(runs), _numbers(there)
    return theirs > ours or (theirs == ours and "-" in runs and "-" in there and there != runs)


def _numbers(version: str) -> tuple[int, ...]:
    release = re.split(r"[-+~]", version, maxsplit=1)[0]
    return tuple(int(part) for part in release.split(".") if part.isdigit())


def _plain(version: str) -> str:
    """A package's version without its epoch."""
    return version.partition(":")[2] or version


def look(
    platform: Platform,
    machines: Iterable[Machine],
    local: Mapping[str, str],
    *,
    seconds: float = SECONDS,
) -> dict[str, tuple[Program, ...]]:
    """The programs of each machine that answers in time, by its name.

    `local` are the versions that the platform's facts have, for machines without packages of their
    own.
    """
    asked = ask(platform, machines, local, seconds=seconds)
    answers = {name: question.answer_or(None) for name, question in asked.items()}
    return {name: found for name, found in answers.items() if isinstance(found, tuple)}


Asked = Mapping[str, Question[tuple[Program, ...] | PgsteadError]]


def ask(
    platform: Platform,
    machines: Iterable[Machine],
    local: Mapping[str, str],
    *,
    seconds: float = SECONDS,
) -> Asked:
    """Ask each machine that has programs, as `look` does, without waiting for it."""

    def programs(machine: Machine) -> tuple[Program, ...] | PgsteadError:
        try:
            return tuple(_look(platform, machine, local, max(seconds, _COMMAND_SECONDS)))
        except PgsteadError as error:
            return error

    real = machines if platform.has_servers else ()
    return {one.name: Question(partial(programs, one), seconds) for one in real if _programs(one)}


def answers(
    asked: Asked, running: Collection[str]
) -> tuple[dict[str, tuple[Program, ...]], tuple[Finding, ...]]:
    """The programs by machine, and what could not be checked on those that are `running`.

    Other machines are not waited for.
    """
    found, unchecked = {}, dict[str, list[str]]()
    for name, question in asked.items():
        answer = question.answer_or(None) if name in running or question.is_done_within(0) else None
        why = answer.message if isinstance(answer, PgsteadError) else "no answer in time"
        if isinstance(answer, tuple):
            found[name] = answer
            # pgBackRest is no server.
            silent = [one.name for one in answer if not one.runs and one.name != PGBACKREST]
            why = f"no answer from {' and '.join(silent)}" if silent else ""
        if why and name in running:
            unchecked.setdefault(why, []).append(name)
    return found, tuple(
        Finding(
            f"the versions on {', '.join(names)} were not checked: {why}",
            UNCHECKED,
            severity=NOTICE,
        )
        for why, names in unchecked.items()
    )


def has_programs(machine: Machine) -> bool:
    """Whether its server's programs are looked at."""
    return bool(_programs(machine))


def _programs(machine: Machine) -> dict[str, tuple[str, ...]]:
    """The programs that the machine's own packages bring, each with its packages.

    Left out are containers, and versions that the stack file names: `up` brings those in.
    """
    member, found = machine.membership, dict[str, tuple[str, ...]]()
    commands = {one.name: one.command[0] for one in machine.software.services}
    if isinstance(member, PatroniMember) or commands.get("postgres") == binary("postgres"):
        major = machine.postgresql
        found[POSTGRESQL] = (f"postgresql-{major}", f"postgresql-client-{major}", "libpq5")
        if has_backups(machine):
            found[PGBACKREST] = ("pgbackrest",)
    if isinstance(member, PatroniMember):
        found[PATRONI] = ("patroni",) if commands.get("patroni") == binary("patroni") else ()
    if isinstance(member, EtcdMember) and commands.get("etcd") == binary("etcd"):
        found[ETCD] = ("etcd-server", "etcd-client")
    if isinstance(member, LoadBalancer) and commands.get("haproxy") == binary("haproxy"):
        found[HAPROXY] = ("haproxy",)
    if pgbouncer.SERVICE in commands:
        found[PGBOUNCER] = ("pgbouncer",)
    return found


def _look(
    platform: Platform, machine: Machine, local: Mapping[str, str], seconds: float
) -> Iterator[Program]:
    wanted = _programs(machine)
    venv = _venv(machine)
    names = [names[0] for names in wanted.values() if names]
    pooler = (binary("pgbouncer"), path(pgbouncer.RELEASE)) if PGBOUNCER in wanted else ("", "")
    words = (_HAPROXY_SOCKET if HAPROXY in wanted else "", path(venv) if venv else "", *pooler)
    on_system = platform.kind != "local"
    lines: list[str] = []
    if any(words) or on_system:  # else the machine has nothing to add
        probe = agent.source("upgrades/haproxy_version.py")
        asked = agent.command("upgrades/versions.sh", probe, *words, *(names if on_system else ()))
        lines = platform.reach(machine.name).run(asked, timeout=seconds).stdout.splitlines()
    packages = parse(lines)
    told_of = {line.split()[0]: line.split()[1] for line in lines if len(line.split()) > 1}
    runs = _running(machine, told_of.get("haproxy"))
    if "pgbouncer" in told_of:
        runs[PGBOUNCER] = told_of["pgbouncer"]
    for name, of_it in wanted.items():
        if name == PGBOUNCER and of_it[0] not in packages:
            yield Program(name, runs.get(name), told_of.get("pgbouncer-installed"))
        elif not on_system:
            key = f"postgresql-{machine.postgresql}" if name == POSTGRESQL else _FACTS[name]
            yield Program(name, runs.get(name), local.get(key))
        elif name == PATRONI and machine.release is not None:
            yield Program(name, runs.get(name))  # the stack file names its version
        elif of_it and of_it[0] in packages:
            yield _from_package(name, runs.get(name), packages[of_it[0]], of_it)
        elif name == PATRONI and venv is not None:
            installed = told_of.get("venv")
            tested = TESTED if _numbers(installed or "") and is_newer(TESTED, installed) else None
            yield Program(name, runs.get(name), installed, tested, venv=venv)
        else:
            yield Program(name, runs.get(name))


def _venv(machine: Machine) -> str | None:
    """The folder of a Python environment whose Patroni may be of any version."""
    programs = (one.command[0] for one in machine.software.services)
    return UNNAMED if path(f"{UNNAMED}/bin/patroni") in programs else None


def _from_package(
    name: str, runs: str | None, seen: PackageVersions, packages: tuple[str, ...]
) -> Program:
    available = _plain(seen.available) if seen.available else None
    return Program(name, runs, _plain(seen.installed), available, seen.held, packages)


def _running(machine: Machine, haproxy: str | None) -> dict[str, str]:
    """The versions that the machine's servers say they are."""
    member = machine.membership
    if isinstance(member, PatroniMember):
        status = status_of(member)
        if status is None:
            return {}
        server = {POSTGRESQL: _release(status.server_version)} if status.server_version else {}
        return {**server, PATRONI: status.version}
    if isinstance(member, EtcdMember):
        place = (member.address, member.client_port)
        with suppress(PgsteadError):
            return {ETCD: EtcdClient([place], member.operator).version()}
    if isinstance(member, StandaloneServer):
        with suppress(PgsteadError), connect(superuser_login(member)) as client:
            return {POSTGRESQL: _release(client.version)}
    return {HAPROXY: haproxy} if haproxy else {}


def _release(number: int) -> str:
    """A version as people write it: 150018 is 15.18."""
    return f"{number // 10000}.{number % 10000}"


def sentences(seen: Mapping[str, Collection[Program]]) -> tuple[str, ...]:
    """The programs that are out of date; machines with the same ones share a sentence."""
    found: dict[str, list[str]] = {}
    for machine, programs in seen.items():
        for one in programs:
            if words := _words(one):
                found.setdefault(words, []).append(machine)
    return tuple(f"{', '.join(machines)}: {words}" for words, machines in found.items())


def patches(seen: Mapping[str, Collection[Program]]) -> tuple[str, ...]:
    """The newer versions that do not run everywhere yet, each once: `PostgreSQL 17.5`."""
    return tuple(sorted({_patch(one) for found in seen.values() for one in found if _words(one)}))


def is_complete(seen: Mapping[str, Collection[Program]], machines: Iterable[Machine]) -> bool:
    """Whether all that `patches` compares is known, on each of the machines that has programs."""

    def is_known(program: Program) -> bool:
        # pgBackRest is no server, and the stack file may name Patroni's version. If their
        # machine's packages could not be read, its PostgreSQL shows that.
        is_told = program.runs and (program.installed or program.name == PATRONI)
        return bool(is_told) or program.name == PGBACKREST

    names = [one.name for one in machines if has_programs(one)]
    return bool(names) and all(name in seen and all(map(is_known, seen[name])) for name in names)


def _patch(program: Program) -> str:
    newer = _short(program.available or program.installed, program.runs or program.installed)
    state = " (restart)" if program.available is None else " (held)" if program.held else ""
    return f"{program.name} {newer}{state}"


def _words(program: Program) -> str:
    runs = f"{program.name} {program.runs or program.installed}"
    if program.available is not None:
        newer = _short(program.available, program.runs or program.installed)
        held = ", but its package is held" if program.held else ""
        return f"{runs} runs, and {newer} is available{held}"
    if program.needs_restart:
        return f"{runs} runs, and {_short(program.installed, program.runs)} is installed"
    return ""


def _short(version: str | None, other: str | None) -> str:
    """A package's version without its revision, unless only that tells it from the other one."""
    release = re.split(r"[-+~]", version or "", maxsplit=1)[0]
    return (version or "") if _numbers(release) == _numbers(other or "") else release
