"""A session that builds a stack's machines without asking a host, libvirt or a cloud.

What only they know is left open, or gets a placeholder. `plan` checks it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, cast

from pgstead.errors import Unreachable
from pgstead.modules.base import Facts
from pgstead.operations.session import Session
from pgstead.operations.session.ownership import Ownership
from pgstead.spec import interpolate
from pgstead.spec.hosts import HostsPlatform as HostsSettings
from pgstead.spec.libvirt import LibvirtPlatform as LibvirtSettings
from pgstead.spec.libvirt import driver
from pgstead.spec.models import is_address

if TYPE_CHECKING:
    from pgstead.clients.etcd import EtcdClient
    from pgstead.membership import EtcdMember
    from pgstead.operations.common.placeholders import StandIns
    from pgstead.platforms.base import Platform
    from pgstead.platforms.hosts import HostsPlatform
    from pgstead.platforms.hosts.network import Survey
    from pgstead.spec import ModuleSource


def offline(session: Session, stand_ins: StandIns, reason: Unreachable) -> Session:
    """The same stack and state, offline for that `reason`. This computer is still asked."""
    if not session.stack.platform.is_remote:
        return session
    return _Offline(
        session.file,
        session.stack,
        session.state,
        stand_ins=stand_ins,
        sharing=session.sharing,
        reason=reason,
    )


@dataclass(frozen=True, slots=True)
class _Unasked:
    """In place of libvirt or a cloud, so that not even their Python packages are needed."""

    kind: str
    reason: Unreachable
    has_servers = True

    def allocate(self, _machines: Iterable[str], _taken: Mapping[str, str]) -> Mapping[str, str]:
        raise self.reason


@dataclass
class _Offline(Session):
    reason: Unreachable = field(kw_only=True)

    def new_platform(self) -> Platform:
        settings = self.stack.platform
        if not isinstance(settings, HostsSettings):
            return cast("Platform", _Unasked(settings.kind, self.reason))
        from pgstead.platforms.hosts.network import Network  # noqa: PLC0415 - start-up time

        platform = cast("HostsPlatform", super().new_platform())
        places = [one.place for one in self.state.recorded().values()]
        platform.deployment.network = Network(settings.hosts, lambda: places, self._survey)
        return platform

    @cached_property
    def facts(self) -> Facts:
        settings = self.stack.platform
        if isinstance(settings, LibvirtSettings):
            uris = [host.uri for host in settings.hosts.values()] or [settings.uri]
            return Facts(settings.kind, has_watchdog="lxc" not in map(driver, uris))
        if not isinstance(settings, HostsSettings):
            return Facts(self.platform.kind)
        known = self.platform.resolve()
        return Facts(
            known.platform,
            has_watchdog=known.has_watchdog,
            private_address=known.private_address,
            dns_name=known.dns_name,
            private_network=known.private_network,
            host_address=known.host_address,
            port_offset=known.port_offset,
        )

    def read(self, machine: str, path: str) -> None:
        del machine, path

    def _told_by_etcd(self, ask: Callable[[EtcdClient], str | None], member: EtcdMember) -> None:
        del ask, member

    @cached_property
    def ownership(self) -> Ownership:
        return Ownership(self, offline=True)

    def _survey(self, _names: Sequence[str]) -> Survey:
        """The hosts' DNS names resolve to placeholders that agree with the file's addresses."""
        from pgstead.platforms.hosts.network import Survey  # noqa: PLC0415 - start-up time

        assert self.stand_ins is not None  # noqa: S101 - `offline` gave them
        modules = self.stack.modules.values()
        only_six = any(":" in self._address(one, "virtual_ip") for one in modules)
        written = {
            self._text(one, "host"): ip for one in modules if (ip := self._address(one, "ip"))
        }
        own: dict[str, frozenset[str]] = {}
        names: dict[str, frozenset[str]] = {}
        for key, host in cast("HostsSettings", self.stack.platform).hosts.items():
            for name in host.dns_names:
                four, six = self.stand_ins.of_name(name, self.reason)
                names[name] = frozenset([six] if only_six else [four, six])
            if key in written:
                names[host.address] = frozenset([written[key]])
            own[key] = frozenset().union(*(names[name] for name in host.dns_names))
        return Survey(own, names, names, {})

    def _address(self, module: ModuleSource, key: str) -> str:
        address = self._text(module, key).partition("/")[0]
        return address if is_address(address) else ""

    def _text(self, module: ModuleSource, key: str) -> str:
        return str(interpolate(module.variables.get(key), str, self.stack.source))
