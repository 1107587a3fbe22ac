"""Patch the hosts' systems and reboot them, one at a time.

Each step follows from what the hosts say, so a second run goes on where the first one ended.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from pgstead.agent.common.units import counted, some
from pgstead.clusters.upgrades import versions
from pgstead.engine.resource import Step, Steps
from pgstead.errors import Refused, SpecError
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.repairs import maintenance
from pgstead.operations.repairs.shared_hosts import (
    NO_OTHERS,
    OtherStacks,
    hosts_at,
    open_sessions,
    refuse_strangers,
)
from pgstead.operations.session import Session
from pgstead.operations.upgrades.packages import COMMAND, PackageUpgrade, Upgraded
from pgstead.parallel import for_each
from pgstead.platforms.guests import packages
from pgstead.platforms.guests.packages import SystemPatches
from pgstead.platforms.hosts.platform import HostsPlatform
from pgstead.waiting import working

_EFFECT = "would be rebooted without a switchover"


def patch_hosts(
    file: Path,
    *,
    accept: Callable[[tuple[str, ...]], bool],
    say: Callable[[str], None],
    tell: Tell = nobody,
    others: OtherStacks = NO_OTHERS,
) -> Upgraded | None:
    """Upgrade all packages of each host that needs it, and reboot it; None if the user declined.

    `accept` gets the plan in sentences. Raises `Refused` before any change if a stack cannot do
    without one of the hosts.
    """
    again = f"pgstead {COMMAND} --reboot {file}{others.options}"
    stopping = {
        "message": "interrupted: some hosts may be patched, others not",
        "hint": f"run `{again}` again to continue",
    }
    with open_sessions(file, others, COMMAND) as sessions:
        first = sessions[0]
        if not isinstance(platform := first.platform, HostsPlatform):
            raise SpecError(
                f"--reboot is for stacks with platform.kind hosts, not {platform.kind}",
                hint="without it, the command upgrades the servers' packages",
            )
        hosts = hosts_at(first)
        refuse_strangers(sessions, others, hosts.values(), _EFFECT)
        stoppable(lambda: PackageUpgrade(first).ask_sources(say), **stopping, tell=tell)
        patches = for_each(lambda address: _patches(platform, hosts[address]), hosts)
        due = {address: hosts[address] for address in hosts if _is_due(sessions, address, patches)}
        if not due:
            return Upgraded((), 0.0, _left(sessions))
        resting = [address for address in due if _is_resting(sessions, address)]
        for address in resting or due:  # the others can be judged only once those are back
            maintenance.check(sessions, due[address])
        if not accept(tuple(_plan(sessions, due, patches))):
            return None
        began = time.monotonic()

        @working("download the packages")
        def download(address: str) -> None:
            if patches[address].packages:
                _upgrade_system(first, hosts[address], "--download-only")

        say("download the packages")
        stoppable(lambda: for_each(download, due), **stopping, tell=tell)
        done: list[str] = []
        while due:
            host = due.pop(_order(sessions, due)[0])
            maintenance.check(sessions, host)
            refuse_strangers(sessions, others, [host], _EFFECT)  # one may have started meanwhile
            work = maintenance.Reboot(partial(_install, sessions), spared=tuple(due))
            maintenance.rest(sessions, host, work, others=others, say=say, tell=tell, again=again)
            done.append(host)
        machines = tuple(name for host in done for name in platform.machines_on(host))
        return Upgraded(machines, time.monotonic() - began, _left(sessions), tuple(done))


def _patches(platform: HostsPlatform, host: str) -> SystemPatches:
    """Raises `Refused` for another release of the system, in which text may sort differently."""
    deployment = platform.deployment
    found = packages.system_patches(deployment.on_host(deployment.login(host)), host)
    old, new = (version.partition("-")[0] for version in found.packages.get("libc6", ("", "")))
    if old != new:
        raise Refused(
            f"the sources of {host} would take its C library from {old} to {new}, which is another"
            " release of the system",
            hint="nothing was changed; correct its sources, or see docs/os-upgrade.md",
        )
    return found


def _is_resting(sessions: Sequence[Session], address: str) -> bool:
    return any(hosts_at(one).get(address) in one.state.maintenance() for one in sessions)


def _programs(session: Session, address: str) -> Mapping[str, tuple[versions.Program, ...]]:
    here = (one for one in PackageUpgrade(session).machines.values() if one.address == address)
    return versions.look(session.platform, here, {}, seconds=60)


def _is_due(
    sessions: Sequence[Session], address: str, patches: Mapping[str, SystemPatches]
) -> bool:
    if patches[address].packages or patches[address].needs_reboot or _is_resting(sessions, address):
        return True
    for session in sessions:  # an interrupted run may have taken it back, and started nothing
        here = (
            name
            for name, machine in PackageUpgrade(session).machines.items()
            if machine.address == address
        )
        if not all(session.platform.power(machine).on for machine in here):
            return True
    found = (each for session in sessions for each in _programs(session, address).values())
    return any(program.is_behind for programs in found for program in programs)


def _order(sessions: Sequence[Session], hosts: Mapping[str, str]) -> list[str]:
    """Their addresses. A leader's host comes late, so that it hands over to one that is done."""

    def rank(address: str) -> tuple[bool, int]:
        leaders = (maintenance.leaders_on(session, address) for session in sessions)
        return not _is_resting(sessions, address), sum(map(len, leaders))

    return sorted(hosts, key=rank)


def _plan(
    sessions: Sequence[Session], due: Mapping[str, str], patches: Mapping[str, SystemPatches]
) -> Iterator[str]:
    for address in _order(sessions, due):
        names = sorted(patches[address].packages)
        gets = f"gets {counted(len(names), 'package')} ({some(names)}), and " if names else ""
        leading = [one.stack.name for one in sessions if maintenance.leaders_on(one, address)]
        first = f", after a switchover of {some(leading)}" if leading else ""
        yield f"{due[address]} {gets}is rebooted{first}."
    yield (
        "Sessions on a host get time to leave it (--drain), and then end. A switchover ends all"
        " sessions but those pooled in transaction mode."
    )


def _install(sessions: Sequence[Session], address: str) -> Steps:
    host = hosts_at(sessions[0])[address]
    yield Step(f"upgrade the packages of {host}", partial(_upgrade_system, sessions[0], host))
    for session in sessions:
        for machine, programs in _programs(session, address).items():
            if new := [program for program in programs if program.venv and program.can_be_had]:
                install = partial(PackageUpgrade(session).install, machine, new)
                yield Step(f"install {new[0].name} {new[0].available} on {machine}", install)


def _upgrade_system(session: Session, host: str, *options: str) -> None:
    assert isinstance(session.platform, HostsPlatform)  # noqa: S101 - `patch_hosts` has checked
    deployment = session.platform.deployment
    way = deployment.on_host(deployment.login(host))
    packages.upgrade_system(way, host, deployment.settings.http_proxy, *options)


def _left(sessions: Sequence[Session]) -> tuple[str, ...]:
    found = (versions.sentences(PackageUpgrade(session).programs()) for session in sessions)
    return tuple(sentence for sentences in found for sentence in sentences)
