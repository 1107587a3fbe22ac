"""The server beside which an agent runs, as its settings describe it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Tls:
    """The files with which servers are verified, and those of a client certificate, if any."""

    ca: str
    certificate: str | None = None
    key: str | None = None


@dataclass(frozen=True)
class EtcdLogin:
    """Patroni's own way into etcd. `prefix` is that of its cluster, e.g. `/service/shop/`."""

    endpoints: list[str]
    prefix: str
    tls: Tls
    user: str = ""
    password: str = field(default="", repr=False)


@dataclass(frozen=True)
class LocalMember:
    """A standalone server has no `api` and no `etcd`, and its `cluster` is its own name.

    The other servers know it by `address`. If that is private, it has a `public_address` too.
    """

    name: str
    cluster: str
    address: str
    port: int
    data: str
    sockets: str
    programs: str
    superuser: str
    password: str = field(repr=False)
    tls: Tls
    api: str | None = None
    etcd: EtcdLogin | None = None
    public_address: str = ""

    @property
    def addresses(self) -> list[str]:
        return [one for one in (self.address, self.public_address) if one]


def member_from(settings: Mapping[str, Any]) -> LocalMember:
    """The member that `modules/agent/software.py` describes."""
    given = {**settings, "tls": Tls(**settings["tls"])}
    if etcd := given.get("etcd"):
        given["etcd"] = EtcdLogin(**{**etcd, "tls": Tls(**etcd["tls"])})
    return LocalMember(**given)


def endpoint_of(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def address_in(endpoint: str) -> str:
    return endpoint.rpartition(":")[0].strip("[]")
