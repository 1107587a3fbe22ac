"""Cluster members as the state records them, so that a removed machine can leave its cluster."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from pgstead.engine.lost import CLUSTER
from pgstead.engine.resource import Recorded
from pgstead.machine import Machine
from pgstead.membership import EtcdMember, PatroniMember

KEY = "membership"
TOKEN = "token"  # noqa: S105 - a word that etcd hashes, no secret


@dataclass(frozen=True, slots=True)
class RecordedMember:
    """A former member: `kind` is etcd or patroni, `group` its cluster or scope."""

    kind: str
    group: str
    name: str
    address: str
    port: int
    etcd_cluster: str = ""
    prefix: str = ""


def of(machine: Machine) -> dict[str, Any]:
    """What to record: the resource of its cluster, and the member's name and address there."""
    member = machine.membership
    if isinstance(member, EtcdMember):
        place = RecordedMember(
            "etcd", member.cluster, member.name, member.peer_address, member.peer_port
        )
    elif isinstance(member, PatroniMember):
        etcd, prefix = member.etcd_cluster or "", member.prefix
        place = RecordedMember(
            "patroni", member.scope, member.name, member.address, member.api_port, etcd, prefix
        )
    else:
        return {}
    kept = {name: getattr(place, name) for name in RecordedMember.__dataclass_fields__}
    return {CLUSTER: f"{place.kind}.{place.group}", KEY: kept}


def with_token(cluster: Recorded) -> Recorded:
    """An etcd cluster that starts over, with a new token (hexadecimal).

    etcd derives a cluster's id from its members' URLs and its token. With the same id, Patroni
    would take the new cluster, whose raft term begins at 1, for a member that is behind.
    """
    return replace(cluster, place={**cluster.place, TOKEN: secrets.token_hex(4)})


def token(cluster: Recorded | None) -> str:
    """The token from `with_token`; empty for a cluster that is created for the first time."""
    return str(cluster.place.get(TOKEN, "")) if cluster else ""


def read(place: Mapping[str, Any]) -> RecordedMember | None:
    """What `of` recorded; None for a machine that belongs to no cluster."""
    kept = place.get(KEY)
    return RecordedMember(**kept) if kept else None
