"""The hosts' operating systems and architectures, and their packages' version of PostgreSQL."""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from pgstead import agent
from pgstead.errors import PlatformError
from pgstead.parallel import for_each, side_by_side
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.releases import System
from pgstead.spec.layout import running

SECONDS = 30.0

ANYWHERE = ("C", "POSIX", "C.UTF-8")
"""Locales that sort in the same way on every system."""

OWN_POSTGRESQL = {"debian 12": "15", "debian 13": "17", "ubuntu 24.04": "16", "ubuntu 26.04": "18"}
"""The version that a release brings, for a host that has no lists of packages yet."""

_BEFORE_PYTHON_3_13 = ("debian 12", "ubuntu 24.04")


class Systems:
    """The hosts' systems; they are asked when that is first needed."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._asking = {host: threading.Lock() for host in deployment.settings.hosts}
        self._known: dict[str, System] = {}
        self._architectures: dict[str, str | None] = {}

    @property
    def versions(self) -> Mapping[str, str]:
        """The version of PostgreSQL that a new server gets, as `Facts.versions`."""
        return _Versions(self)

    def lacks_locale(self, locale: str, major: str | None) -> tuple[str, str] | None:
        """Why a new cluster cannot be sorted by that locale, and what to do; None if it can."""
        del major
        if locale in ANYWHERE or (problem := self.differing(self._servers)) is None:
            return None
        self.require(self._servers)
        return problem, "Use hosts of one release, or the locale C.UTF-8."

    def verifies_strictly(self) -> bool:
        """See `Facts`."""
        return any(self.of(host).release not in _BEFORE_PYTHON_3_13 for host in self._servers)

    def differing(self, hosts: Iterable[str]) -> str | None:
        """Why data on those hosts cannot be sorted by a language's rules; None if it can."""
        found = {self.of(host).release: f"{host} has {self.of(host).name}" for host in hosts}
        if len(found) == 1:
            return None
        return f"{', '.join(found.values())}: they sort differently, which breaks indexes"

    def require(self, hosts: Collection[str]) -> None:
        """Raise `PlatformError` if the system of one of those hosts cannot work."""
        if refused := [words for words in side_by_side(self._refusal, hosts) if words]:
            raise PlatformError("\n".join(refused)).about("platform.hosts")

    def _refusal(self, host: str) -> str | None:
        """A host on which the stack has machines already is not refused."""
        places = (one.place for one in self._deployment.recorded().values())
        if any(one.get("host") == host and self._deployment.is_wanted(one) for one in places):
            return None
        return self.of(host).refusal(f"host {host}")

    def architecture(self, host: str) -> str | None:
        """Debian's name for the architecture of a host, e.g. arm64; None if it does not say."""
        with self._asking[host]:
            if host not in self._architectures:
                way = self._deployment.on_host(self._deployment.login(host))
                try:
                    said = way.run(["dpkg", "--print-architecture"], timeout=SECONDS).stdout
                except PlatformError:  # `observe` tells of a host that does not answer
                    said = ""
                self._architectures[host] = said.strip() or None
            return self._architectures[host]

    def servers_architecture(self) -> str | None:
        """That of the first host for PostgreSQL that says it."""
        return next(filter(None, map(self.architecture, self._servers)), None)

    def of(self, host: str) -> System:
        """One host's system. Raises `PlatformError` if it cannot tell."""
        with self._asking[host]:
            if host not in self._known:
                self._known[host] = self._ask(host)
            return self._known[host]

    @property
    def all(self) -> Mapping[str, System]:
        """Each host's system, by the host's name. Raises `PlatformError` if one cannot tell."""
        return for_each(self.of, self._deployment.settings.hosts)

    def _ask(self, host: str) -> System:
        way = self._deployment.on_host(self._deployment.login(host))
        done = way.run(agent.command("hosts/system.sh"), timeout=SECONDS)
        system = System.parse(done.stdout)
        if done.code != 0 or not system.name:
            said = done.stderr.strip() or "it has no /etc/os-release"
            raise PlatformError(f"host {host} does not say what it runs: {said}")
        return replace(system, postgresql=system.postgresql or OWN_POSTGRESQL.get(system.release))

    @property
    def postgresql(self) -> str:
        """The version that all of its hosts have. Raises `PlatformError` where they differ."""
        found = {self.all[host].postgresql: host for host in self._servers}
        self.require(self.all)
        if len(found) > 1 or None in found:
            words = ", ".join(f"{host} has {version or 'none'}" for version, host in found.items())
            raise PlatformError(
                f"the hosts' packages have different versions of PostgreSQL: {words}",
                hint="choose one: cluster.postgres.version, with package_source: postgresql",
            )
        return str(next(iter(found)))

    @property
    def _servers(self) -> list[str]:
        """The hosts that may run PostgreSQL."""
        return running(self._deployment.settings.hosts, "postgres")


def mixed_architectures(found: Mapping[str, str | None]) -> str | None:
    """Why PostgreSQL should not replicate between hosts of those architectures; None if it may.

    C's `char` is signed on x86 and unsigned on ARM, and some indexes are sorted by it.
    """
    known = {host: one for host, one in found.items() if one}
    if len(set(known.values())) <= 1:
        return None
    hosts = ", ".join(f"{host} is {one}" for host, one in known.items())
    return (
        f"{hosts}: PostgreSQL does not support replication between architectures, and indexes such"
        " as those of pg_trgm can miss rows on a standby or after a failover. Give all hosts that"
        " run PostgreSQL the same architecture"
    )


class _Versions(Mapping[str, str]):
    """`Facts.versions`, which asks the hosts only when it is looked into."""

    def __init__(self, systems: Systems) -> None:
        self._systems = systems

    def __getitem__(self, name: str) -> str:
        if name != "postgresql":
            raise KeyError(name)
        return self._systems.postgresql

    def __iter__(self) -> Iterator[str]:
        return iter(("postgresql",))

    def __len__(self) -> int:
        return 1
