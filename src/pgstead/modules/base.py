"""The inputs of every module besides its variables: facts about the platform, and materials."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from types import MappingProxyType
from typing import Protocol

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.certificates import Authority, CertificateRequest, KeyPair
from pgstead.membership import EtcdMember, OtherSite
from pgstead.modules.connections.budget import Budget
from pgstead.spec.backup import Backup
from pgstead.spec.postgresql_mirror import PostgresqlMirror
from pgstead.spec.source import TreePath, dotted


@dataclass(frozen=True, slots=True)
class Facts:
    """What the platform knows before anything is built.

    `versions` are those of the servers that will run, e.g. `{"postgresql": "15.18"}`.
    `has_watchdog` is whether machines can have a watchdog that resets only them. `lacks_extension`
    is whether PostgreSQL of a major version has no such extension; False if nobody knows.
    `lacks_locale` says why it cannot use a locale, and what to do; None if it can, or if nobody
    knows yet. `port_address` gives the first fixed address of a cloud's port, by id or
    name; None where there are no such ports. It raises `PlatformError` for a port that does not
    exist or has no address. For a machine's address, `private_address` gives the one of its host in
    a network for the servers alone, and `dns_name` the name that clients get; None if it has none.
    `private_network` gives the address that belongs to each private one of a recorded machine.
    `host_address` gives the address of a shared host by its key; None if there is no such host.
    `verifies_strictly` is whether Patroni is known to run on Python 3.13 or newer.
    `replication_warning` says why PostgreSQL should not replicate between the machines with those
    addresses; None if nothing is known against it.
    `postgresql_mirror` stands for PostgreSQL's apt repository.
    `port_offset` is added to each port that a machine serves.
    """

    platform: str
    versions: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))

    has_watchdog: bool = True
    port_address: Callable[[str], str | None] = field(default=lambda _port: None, compare=False)

    lacks_locale: Callable[[str, str | None], tuple[str, str] | None] = field(
        default=lambda _locale, _major: None, compare=False
    )
    lacks_extension: Callable[[str, str | None], bool] = field(
        default=lambda _name, _major: False, compare=False
    )
    private_address: Callable[[str], str | None] = field(default=lambda _one: None, compare=False)
    dns_name: Callable[[str], str | None] = field(default=lambda _one: None, compare=False)
    private_network: Callable[[], Mapping[str, str]] = field(default=dict, compare=False)
    host_address: Callable[[str], str | None] = field(default=lambda _host: None, compare=False)
    verifies_strictly: Callable[[], bool] = field(default=lambda: False, compare=False)
    replication_warning: Callable[[Collection[str]], str | None] = field(
        default=lambda _addresses: None, compare=False
    )
    postgresql_mirror: PostgresqlMirror | None = field(default=None, compare=False)
    port_offset: int = 0

    def port(self, usual: int) -> int:
        return usual + self.port_offset

    def peer_address(self, address: str) -> str:
        """The address at which other servers reach the machine that has this one."""
        return self.private_address(address) or address

    def listen_addresses(self, address: str) -> tuple[str, ...]:
        """Where a cluster's member listens: for the other servers first, then for pgstead."""
        return tuple(dict.fromkeys((self.peer_address(address), address)))

    @property
    def shares_kernel(self) -> bool:
        """Whether the machines share one kernel, and so its addresses and devices."""
        return self.platform == "local"

    @property
    def shares_host(self) -> bool:
        """Whether machines of several kinds are on one host, with a system that is not theirs."""
        return self.platform == "hosts"

    @property
    def alone(self) -> bool:
        """Whether each machine has a system to itself."""
        return not (self.shares_kernel or self.shares_host)

    @property
    def lacks_virtual_ip(self) -> str | None:
        """Why an address cannot move from one machine to another; None if it can."""
        return _FIXED_ADDRESSES.get(self.platform)


_FIXED_ADDRESSES = {
    "local": "all machines are on this computer and have loopback addresses",
    "openstack": "a cloud's port lets through only the address of its own server",
}


@dataclass(frozen=True, slots=True)
class Backups:
    """Backups as the stack file wants them; `place` is the stack's own folder of the repository.

    `in_user_data` is only accepted, for programs that give it: `Context.in_user_data` decides.
    `second_place` is the stack's folder in the second repository, if it has one.
    A stack `has_new_defaults` unless an earlier release has set its backups up.
    """

    settings: Backup
    place: str
    in_user_data: bool = False
    second_place: str = ""
    has_new_defaults: bool = False

    def of_each_repository(self) -> dict[str, Backups]:
        """The settings and the place of each repository, by its name."""
        places = {FIRST: self.place, SECOND: self.second_place}
        each = self.settings.of_each_repository()
        return {
            name: Backups(settings, places[name], has_new_defaults=self.has_new_defaults)
            for name, settings in each.items()
        }


class Materials(Protocol):
    """Addresses, passwords and certificates of a stack: made when first asked for, then kept."""

    def address(self, machine: str, wanted: str | None = None) -> str:
        """The machine's IP address; `wanted` is one that the stack file gives."""

    def reserve(self, machines: Iterable[str], besides: Iterable[str] = ()) -> None:
        """Find addresses for all of those machines that have none, in one go.

        None of them gets an address in `besides`.
        """

    def password(self, name: str, *, generation: int = 1) -> str:
        """The password of that name; a higher `generation` than before gives a new one."""

    def authority(self, name: str, source: Authority | int = 1) -> Authority:
        """The certificate authority of that name; its key is None if it cannot sign.

        `source` is an authority from the stack file, which is used as it is and not kept, or the
        generation of one that pgstead makes. It holds for all certificates asked for later.
        """

    def internal_authority(self, name: str) -> str:
        """The name of the internal authority that belongs to this one, and is replaced with it."""

    def certificate(self, request: CertificateRequest) -> KeyPair:
        """A certificate for that request, renewed before it expires or if the request changed.

        Its `ca` contains every authority to trust: several while one is being replaced.
        """

    def recall(self, name: str) -> str | None:
        """What was remembered under that name in this or an earlier run, if anything."""

    def remember(self, name: str, value: str) -> None:
        """Keep a value for later runs; it is forgotten unless each run keeps it again."""


class Edition(Enum):
    """An unreachable machine keeps the files that it was created with: others would replace it."""

    CURRENT = auto()
    OF_0_4_0 = auto()
    FIRST = auto()


@dataclass(frozen=True, slots=True)
class Context:
    """Everything a module may depend on besides its own variables.

    `module` is its key in the stack file, and `problem` says something of one of its variables,
    with file and line; `authorities` are those of the stack file by name, a generation for the
    ones that pgstead makes itself. `look` gives the text of a file on a machine; None where there
    is none, or no way to see it. `etcd_version` asks that member for the version of its cluster's
    data, e.g. "3.4.0", and `etcd_release` for the one that it runs, e.g. "3.4.23"; None where it
    does not answer. `recorded` is the status of a resource that an earlier run began, None for a
    new one. `etcd_managed` are the tokens of etcd clusters whose users pgstead sets up, and
    `patroni_members` the addresses of each Patroni cluster's members, by namespace and scope.
    `virtual_ips` are the addresses of the load balancers that share each virtual address, and
    `balancers` is how many load balancers there are, and `balancer_addresses` where.
    `with_internal` are the authorities that have an internal one (`modules.authorities`).
    `unreachable` is whether pgstead has no way into the machines: a changed file replaces one.
    `in_user_data` is whether a machine's files must fit into OpenStack's user data.
    `own_parameters` are those of Patroni members that are larger than others, by machine.
    `tuned` is whether the stack has servers, and all of them have sized settings.
    `other_site` is that of the stack's cluster; with `starts_following`, a new one copies it.
    `recorded_values` are those that the state has of a resource; none for a new one.
    `edition` is that of this machine's files.
    `closed` are the clusters and servers that wait for their data (`modules.closed_servers`).
    `is_staging` is whether they restore another stack's backups, and have none of their own.
    `budget` divides the connections of this server, or of the one behind this pooler.
    `replaced_by` gives the former passwords that still have to work beside this one.
    """

    facts: Facts
    materials: Materials
    module: str = ""
    problem: Callable[[TreePath, str], str] = lambda path, words: f"{dotted(path)}: {words}"
    authorities: Mapping[str, Authority | int] = field(default_factory=lambda: MappingProxyType({}))
    etcd_managed: frozenset[str] = frozenset()
    patroni_members: Mapping[tuple[str, str], tuple[str, ...]] = field(
        default_factory=lambda: MappingProxyType({})
    )
    virtual_ips: Mapping[str, tuple[str, ...]] = field(default_factory=lambda: MappingProxyType({}))
    backups: Backups | None = None
    look: Callable[[str, str], str | None] = lambda _machine, _path: None
    recorded: Callable[[str], str | None] = lambda _address: None
    etcd_version: Callable[[EtcdMember], str | None] = lambda _member: None
    etcd_release: Callable[[EtcdMember], str | None] = lambda _member: None
    balancers: int = 1
    with_internal: frozenset[str] = frozenset()
    balancer_addresses: tuple[str, ...] = ()
    unreachable: bool = False
    in_user_data: bool = False
    own_parameters: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    tuned: bool = False
    other_site: OtherSite | None = None
    starts_following: bool = False
    recorded_values: Callable[[str], Mapping[str, object]] = lambda _address: {}
    edition: Edition = Edition.CURRENT
    closed: frozenset[str] = frozenset()
    budget: Budget | None = None
    is_staging: bool = False
    replaced_by: Callable[[str], tuple[str, ...]] = lambda _password: ()

    @property
    def is_current(self) -> bool:
        return self.edition is Edition.CURRENT

    @property
    def former_first_boot(self) -> bool:
        return self.edition is Edition.FIRST
