"""Check all hosts of a stack at once: login, system, room, kernel, clock, and network."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial

from pgstead import agent, programs
from pgstead.agent.common.units import format_size
from pgstead.agent.files.paths import SERVICE_USERS
from pgstead.errors import PgsteadError
from pgstead.parallel import for_each
from pgstead.platforms import releases
from pgstead.platforms.finding import Finding, program_finding
from pgstead.platforms.hosts import preflight
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.kernel import kernel_findings
from pgstead.platforms.hosts.ports import offset_advice
from pgstead.platforms.hosts.systems import Systems, mixed_architectures
from pgstead.spec.hosts import HostsPlatform
from pgstead.spec.layout import running

SECONDS = 30.0
GIB = 1024**3
LEAST_MEMORY = GIB
LEAST_FREE = 5 * GIB
SMALL = 4
"""A host without PostgreSQL needs so many times less of both."""

CLOCK_SECONDS = 1.0
"""How far apart clocks may be: etcd warns of more, and logs get hard to read together."""


@dataclass(frozen=True, slots=True)
class Host:
    """A host's system and resources; sizes in bytes, `ahead` is its clock's lead in seconds."""

    release: str
    name: str
    memory: int
    free: int
    zone: str
    ahead: float
    kernel: Mapping[str, str] = field(default_factory=dict)
    exposed: Sequence[str] = ()
    """Owner and path of each folder of a service's user, from `platform.folder` upwards."""


def doctor(
    settings: HostsPlatform, stack: str, ports: Mapping[str, Sequence[int]]
) -> list[Finding]:
    """What is right and wrong with the hosts; `ports` are those that each of them will serve."""
    found = [program_finding(*each) for each in programs.SSH.items()]
    if not all(one.ok for one in found):
        return found
    deployment = Deployment(settings, stack, "", dict)
    systems = Systems(deployment)
    servers = running(settings.hosts, "postgres")
    try:
        seen: dict[str, Host] = {}
        for host, answer in for_each(lambda host: _look(deployment, host), settings.hosts).items():
            if isinstance(answer, Finding):
                found.append(answer)
            else:
                seen[host] = answer
                found += _own(host, answer, settings.folder, small=host not in servers)
        found += _alike(seen, servers)
        asked = [host for host in servers if host in seen]
        if words := mixed_architectures(for_each(systems.architecture, asked)):
            found.append(Finding("architectures", True, "differ", hint=words, advice=True))
        if len(seen) == len(settings.hosts):
            found += _between(deployment, ports)
        return found
    finally:
        deployment.close()


def _look(deployment: Deployment, host: str) -> Host | Finding:
    way = deployment.on_host(deployment.login(host))
    try:
        # This also opens the connection, which takes its time.
        told = way.run(agent.command("hosts/system.sh"), timeout=SECONDS).stdout
        if refusal := releases.System.parse(told).refusal("it"):
            problem = refusal.removesuffix(f": {releases.ADVICE}")
            return Finding(f"{host}: system", False, problem, hint=releases.ADVICE)
        began = time.time()
        words = agent.command("hosts/doctor.sh", deployment.settings.folder)
        done = way.run(words, timeout=SECONDS)
        here = (began + time.time()) / 2
        settings = way.run(agent.command("hosts/kernel.sh"), timeout=SECONDS).stdout
    except PgsteadError as error:
        return Finding(f"{host}: login", False, error.message, hint=error.hint)
    lines = done.stdout.splitlines()
    if done.code != 0 or len(lines) < 6:  # noqa: PLR2004 - what the script prints
        said = done.stderr.strip() or "it gave no answer"
        return Finding(f"{host}: system", False, said, hint=releases.ADVICE)
    release, name, memory, free, zone, clock, *owners = lines
    exposed = tuple(line for line in owners if line.partition(" ")[0] in SERVICE_USERS)
    kernel = dict(line.partition("=")[::2] for line in settings.splitlines())
    return Host(
        release, name, int(memory) * 1024, int(free), zone, float(clock) - here, kernel, exposed
    )


def _own(host: str, seen: Host, folder: str, *, small: bool = False) -> Iterator[Finding]:
    yield Finding(f"{host}: login", True, "becomes root")
    fits = seen.release.split()[0] in releases.OLDEST
    is_new = fits and seen.release not in releases.TESTED
    found = f"{seen.name} (pgstead was not run on it)" if is_new else seen.name
    yield Finding(f"{host}: system", fits, found, hint=None if fits else releases.ADVICE)
    for what, size, least, hint in (
        ("memory", seen.memory, LEAST_MEMORY, "the servers that it runs need more"),
        ("free disk", seen.free, LEAST_FREE, f"make room, or choose another folder than {folder}"),
    ):
        enough = size >= (least / SMALL if small else least)
        yield Finding(f"{host}: {what}", enough, format_size(size), hint=None if enough else hint)
    for user, _, place in (line.partition(" ") for line in seen.exposed):
        words = f"{place} belongs to {user}, who could replace what root runs below it"
        yield Finding(f"{host}: folder", False, words, hint=f"chown root: {place}")
    yield from kernel_findings(host, seen.kernel, seen.memory, postgres=not small)


def _alike(seen: Mapping[str, Host], servers: Sequence[str]) -> Iterator[Finding]:
    """Check what should be the same on all hosts; the release only on those of the `servers`."""
    if len(seen) < 2:  # noqa: PLR2004 - one alone differs from none
        return
    clocks = [one.ahead for one in seen.values()]
    apart = max(clocks) - min(clocks)
    together = apart <= CLOCK_SECONDS
    hint = None if together else "have them follow a time server, e.g. apt-get install chrony"
    yield Finding("clocks", together, f"{apart:.1f} s apart", hint=hint)
    for what, values, advice in (
        ("time zones", {host: one.zone for host, one in seen.items()}, "timedatectl set-timezone"),
        ("releases", {host: seen[host].name for host in servers if host in seen}, None),
    ):
        if not values:
            continue
        same = len(set(values.values())) == 1
        words = next(iter(values.values())) if same else ", ".join(map(" ".join, values.items()))
        way = advice or "text sorts differently there: only a cluster with C.UTF-8 can have both"
        yield Finding(what, same, words, hint=None if same else way)


def _between(deployment: Deployment, ports: Mapping[str, Sequence[int]]) -> Iterator[Finding]:
    """Each port of each host, tried from each other one."""
    try:
        looks = preflight.look(deployment, ports)
    except PgsteadError as error:
        yield Finding("ports", False, error.message, hint=error.hint)
        return
    advice = cache(partial(offset_advice, deployment, ports))
    known = {host: deployment.network.of(host) for host in looks}
    addresses = {one.address: host for host, one in known.items()}
    private = ((one.private_address, host) for host, one in known.items())
    addresses |= {address: f"{host} at {address}" for address, host in private if address}
    for host, one in known.items():
        if one.name:
            yield Finding(f"{host}: address", True, f"{one.name} is {one.address}")
    for host, seen in looks.items():
        for program in seen.lacking:
            package = preflight.PROGRAMS[program]
            hint = f"on {host}: apt-get install {package}"
            yield Finding(f"{host}: {program}", False, "not installed", hint=hint)
        for port, who in seen.listeners.items():
            hint = f"stop it, or {advice()}"
            yield Finding(f"{host}: port {port}", False, f"used by {who}", hint=hint)
        for words, hint in seen.address_problems():
            yield Finding(f"{host}: address", False, words, hint=hint)
        for address, closed in seen.unreachable.items():
            words = f"cannot reach {addresses[address]}: {', '.join(map(str, closed))}"
            hint = "open these ports in the firewall between them"
            yield Finding(f"{host}: ports", False, words, hint=hint)
        if not (seen.lacking or seen.unreachable):
            yield Finding(f"{host}: ports", True, "reaches all others")
