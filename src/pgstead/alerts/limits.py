"""Alerts on limits: etcd's space, and WAL kept for inactive slots.

None of it needs a login: etcd shows its metrics to those with a certificate, and PostgreSQL's
numbers are read on its own machine.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from pgstead.agent.alerts.problems import (
    etcd_space,
    in_time,
    is_subscribers,
    uncopied_slots,
    unread_slot,
)
from pgstead.clients.http import Https
from pgstead.clusters.groups import group
from pgstead.errors import PgsteadError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember
from pgstead.modules.metrics import numbers_command
from pgstead.monitoring.pages import samples
from pgstead.platforms.base import Platform

SECONDS = 10.0
"""For all machines together; one that has not answered by then is left out."""


def running_out(
    platform: Platform, machines: Sequence[Machine], leader: str | None, file: object
) -> tuple[str, ...]:
    """Problems with etcd's space and slots. `leader` is PostgreSQL's machine."""
    asked: dict[str, Callable[[], list[str]]] = {}
    for one in machines:
        if isinstance(one.membership, EtcdMember):
            asked[f"{one.name} space"] = partial(_etcd_space, one.name, one.membership, file)
        if one.name == leader:
            asked[f"{one.name} slots"] = partial(_slots, platform, one.name)
            asked[f"{one.name} copies"] = partial(_uncopied, platform, one.name, machines, file)
    answers = in_time(asked, SECONDS)
    return tuple(problem for name in asked for problem in answers.get(name, ()))


def _etcd_space(name: str, member: EtcdMember, file: object) -> list[str]:
    with suppress(PgsteadError):
        answer = Https(member.address, member.client_port, member.operator).ask("GET", "/metrics")
        return etcd_space(name, answer.text, file)
    return []


def _numbers(platform: Platform, machine: str) -> str:
    """PostgreSQL's metrics; none from an unreachable machine."""
    with suppress(PgsteadError):
        return platform.reach(machine).run(numbers_command(), timeout=SECONDS).stdout
    return ""


def _slots(platform: Platform, leader: str) -> list[str]:
    return list(unread(_numbers(platform, leader), leader))


def _uncopied(
    platform: Platform, leader: str, machines: Iterable[Machine], file: object
) -> list[str]:
    """Subscribers' slots that only the leader has."""

    def logical(machine: str) -> set[str]:
        found = (one.labels for one in samples(_numbers(platform, machine)))
        return {one["slot_name"] for one in found if one.get("slot_type") == "logical"}

    scopes = group(machines).patroni.values()
    standbys = next(one.members.keys() - {leader} for one in scopes if leader in one.members)
    names = set(filter(is_subscribers, logical(leader) if standbys else ()))
    for standby in standbys:
        if names:
            names -= logical(standby)
    return uncopied_slots(names, file)


def unread(page: str, leader: str) -> Iterator[str]:
    """Slots that nobody reads, and for which the leader keeps much WAL or none, by its numbers."""
    found = [one for one in samples(page) if one.name.startswith("pg_replication_slots_")]
    read = {one.labels["slot_name"] for one in found if one.name.endswith("_active") and one.value}
    kept = {one.labels["slot_name"]: one.value for one in found if one.name.endswith("_lsn_diff")}
    kinds = {one.labels["slot_name"]: one.labels.get("slot_type") for one in found}
    for slot, kind in kinds.items():
        if slot not in read:
            yield from unread_slot(leader, slot, kept.get(slot), logical=kind == "logical")
