"""The keys under `platform` for existing hosts, reached by SSH."""

from __future__ import annotations

import ipaddress
import re
import shlex
from collections.abc import Iterator
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from pgstead.agent.common.urls import ESCAPES, parse_url
from pgstead.spec.layout import Runs
from pgstead.spec.models import Label, Line, Location, Model, Problems, Text, is_address, matching
from pgstead.spec.postgresql_mirror import Mirrored

FOLDER = "/var/lib/pgstead"
MOST_OFFSET = 5000
ADDRESS_KEYS = ("address", "private_address")

_USER = matching(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}", "must be the name of a user")
_FOLDER = matching(
    r"(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+",
    "must be an absolute path of letters, digits, dots, hyphens and _",
)
_DNS_LABEL = r"(?!-)[a-z0-9-]{1,63}(?<!-)"
_DNS_NAME = re.compile(rf"(?=.{{1,253}}$)({_DNS_LABEL}\.)*(?!\d+$){_DNS_LABEL}")
"""Its last label is no number, so that a mistyped address is not taken for a name."""


def _proxy(value: str) -> str:
    if not value.startswith(("http://", "https://")):
        raise ValueError("must be a URL such as http://proxy.example.org:3128")
    url = parse_url(value)
    if not url.host or url.target.strip("/") or " " in value:
        raise ValueError(f"must have a host, and neither a path nor a space; {ESCAPES}")
    return value.rstrip("/")


def _address(value: str) -> str:
    """An address or a DNS name, each in its one spelling."""
    if not is_address(value):
        name = value.lower().removesuffix(".")
        if not _DNS_NAME.fullmatch(name):
            raise ValueError(
                "must be an IP address or a DNS name, without a port or brackets, such as"
                " 192.168.1.10, 2001:db8::11 or db1.example.org"
            )
        return name
    found = ipaddress.ip_address(value)
    if isinstance(found, ipaddress.IPv6Address):
        if found.is_link_local or found.scope_id:
            raise ValueError("must not be link-local or name an interface: use a routed address")
        found = found.ipv4_mapped or found
    if found.is_unspecified or found.is_multicast:
        raise ValueError("is not an address that a host can have")
    return str(found)


HostAddress = Annotated[Text, AfterValidator(_address)]


def _address_alone(value: Any) -> Any:
    return {"address": value} if isinstance(value, str) else value


def _command(value: str) -> str:
    """A command; `Problems` do not show it, since it may hold a password."""
    try:
        words = shlex.split(value)
    except ValueError as error:
        raise Problems([((), f"is not a command: {str(error).lower()}")]) from None
    if not words:
        raise Problems([((), "must not be empty")])
    return value


Command = Annotated[Line, AfterValidator(_command)]


class PowerCommands(Model):
    """Commands that see and switch a host's power, for a host that does not answer by ssh.

    They run on the computer that runs `pgstead sentinel`. Words are separated as in a shell, but no
    shell runs: use `sh -c '...'` for one. {host} and {address} stand for the host's name and
    address, and so do the variables PGSTEAD_HOST and PGSTEAD_ADDRESS.
    """

    state: Command = Field(
        description=(
            "Says within 5 s whether a host has power: by a line that ends in on or off, and exit"
            " code 0 or 2, as ipmitool and fence agents do; running and stopped will do as well."
            " E.g. ipmitool -I lanplus -H {host}-bmc -U pgstead -E chassis power status."
        ),
    )
    off: Command | None = Field(
        None,
        description=(
            "Powers a host off at once, without shutting it down. `state` must say off within 60 s."
        ),
    )
    on: Command | None = Field(
        None,
        description=(
            "Switches a host on again after it was fenced. Without it, somebody has to do that."
        ),
    )
    may_stop_everything: bool | None = Field(
        None,
        description=(
            "Your agreement that everything on a host stops when `off` is used, not only its"
            " PostgreSQL. Needed with `off`; false means that `off` is never used."
        ),
    )

    @model_validator(mode="after")
    def _agreed(self) -> PowerCommands:
        if self.off is not None and self.may_stop_everything is None:
            words = (
                "is missing: `off` stops everything on a host, not only its PostgreSQL; agree with"
                " `may_stop_everything: true`"
            )
            raise Problems([(("may_stop_everything",), words)])
        return self


class HostSettings(Model):
    """One host; its address alone is enough."""

    address: HostAddress = Field(
        description=(
            "Its IPv4 or IPv6 address, or its DNS name. Clients and pgstead connect to it, and"
            " without `private_address` the other servers too."
        )
    )
    ssh: Line | None = Field(
        None,
        description=(
            "What ssh connects to. By default the host's name, if ~/.ssh/config has settings for"
            " it, or else its address."
        ),
    )
    private_address: HostAddress | None = Field(
        None,
        description=(
            "Its address or DNS name in a network that only the hosts need to reach: for"
            " replication, etcd, Patroni's calls, and from the load balancers to PostgreSQL. All"
            " hosts have one, or none. It cannot be changed while the host has machines."
        ),
    )
    runs: Runs | None = Field(
        None,
        description=(
            "What it runs, e.g. [etcd]. Once a host has `runs` or `never_leads`, the numbers of"
            " members follow from the hosts, and a host without `runs` runs all three."
        ),
    )
    never_leads: bool = Field(
        False,
        description=(
            "Whether its PostgreSQL stays a standby that never leads: for reports, or in a far"
            " room. Commits wait for it only while no other standby runs."
        ),
    )

    @property
    def name(self) -> str | None:
        """The DNS name that clients get, if `address` is one."""
        return None if is_address(self.address) else self.address

    @property
    def dns_names(self) -> tuple[str, ...]:
        """Those of its addresses that are written as names."""
        written = filter(None, (self.address, self.private_address))
        return tuple(one for one in written if not is_address(one))


class HostsPlatform(Model):
    """Hosts that exist already, reached by SSH: Debian, or Ubuntu (not tested)."""

    is_remote: ClassVar[bool] = True

    kind: Literal["hosts"] = Field("hosts", description="Hosts that exist already.")
    hosts: dict[
        Label,
        Annotated[
            HostSettings,
            BeforeValidator(_address_alone, json_schema_input_type=HostSettings | str),
        ],
    ] = Field(
        min_length=1,
        description=(
            "The hosts by name, each with its IP address or DNS name, e.g. {db1: 10.0.0.11, db2:"
            " db2.example.org}."
            " Members of one kind are always on different hosts."
        ),
    )
    user: Annotated[Text, _USER] | None = Field(
        None,
        description=(
            "User to log in as: root, or one who may use sudo. By default the one that"
            " ~/.ssh/config names, or who runs pgstead."
        ),
    )
    ssh_key: Location | None = Field(
        None,
        description=(
            "Private SSH key to log in with; by default those of ~/.ssh/config and of the agent."
        ),
    )
    ssh_config: Location | None = Field(
        None, description="Configuration of ssh to use instead of ~/.ssh/config."
    )
    folder: Annotated[Text, _FOLDER] = Field(
        FOLDER,
        description=(
            "Folder on the hosts for everything that pgstead puts there, data too; its disk should"
            " be the fast one."
        ),
    )
    port_offset: int = Field(
        0,
        ge=0,
        le=MOST_OFFSET,
        description=(
            "Added to each port that the stack serves, also to those that the file names, so that"
            " several stacks fit on the same hosts. It cannot be changed once the stack exists."
        ),
    )
    packages: Literal["install", "push"] = Field(
        "install",
        description=(
            "How the hosts get packages: they install them from their own apt sources and PyPI, or"
            " this computer downloads them and pushes them by ssh, for hosts without internet"
            " access."
        ),
    )
    http_proxy: Annotated[Text, AfterValidator(_proxy)] | None = Field(
        None,
        repr=False,
        description=(
            "HTTP proxy by which the hosts download packages, e.g. http://proxy.example.org:3128."
            " With USER:PASSWORD@ before the host, best as ${env:NAME} or ${file:PATH}."
        ),
    )

    power: PowerCommands | None = Field(
        None,
        description=(
            "Commands by which `pgstead sentinel` sees and switches the power of a host that does"
            " not answer by ssh. They run beside the sentinel, without a shell; {host} and"
            " {address} in them stand for the host's. Without them, a leader on such a host keeps"
            " its role until its lease expires."
        ),
    )
    postgresql_mirror: Mirrored = None

    @model_validator(mode="after")
    def _different(self) -> HostsPlatform:
        if found := [(("hosts", name), words) for name, words in _conflicts(self.hosts)]:
            raise Problems(found)
        return self


def _conflicts(hosts: dict[str, HostSettings]) -> Iterator[tuple[str, str]]:
    """The hosts whose addresses do not fit those of the others, each with the reason."""
    private = next((name for name, one in hosts.items() if one.private_address), None)
    owners: dict[str, str] = {}
    first: dict[str, str] = {}
    for name, host in hosts.items():
        if private is not None and host.private_address is None:
            yield name, f"needs a private_address, since {private} has one"
        for key in ADDRESS_KEYS:
            if (address := getattr(host, key)) is None:
                continue
            if owners.get(address) == name:
                yield name, f"has {address} twice: leave out private_address"
            elif address in owners:
                yield name, f"another host has the address {address} as well"
            owners.setdefault(address, name)
            if is_address(address) and (":" in address) != (":" in first.setdefault(key, address)):
                yield name, f"{address} cannot reach {first[key]}: use IPv4 or IPv6 for all hosts"
