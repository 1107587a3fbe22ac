"""Alerts on limits that `status` does not check: etcd's space, and slots that no standby has."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from pgstead.agent.common.wait import in_time
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import etcd_space, is_subscribers, uncopied_slots
from pgstead.clients.http import Https
from pgstead.clusters.groups import Groups
from pgstead.clusters.postgres.checks import Answers
from pgstead.errors import PgsteadError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember

SECONDS = 10.0
"""For all machines together; one that has not answered by then is left out."""


def running_out(machines: Iterable[Machine], file: object) -> tuple[Finding, ...]:
    """Problems with etcd's space. It shows its metrics to those with a certificate."""
    asked = {
        one.name: partial(_etcd_space, one.name, one.membership, file)
        for one in machines
        if isinstance(one.membership, EtcdMember)
    }
    answers = in_time(asked, SECONDS)
    return tuple(problem for name in asked for problem in answers.get(name, ()))


def _etcd_space(name: str, member: EtcdMember, file: object) -> list[Finding]:
    with suppress(PgsteadError):
        answer = Https(member.address, member.client_port, member.operator).ask("GET", "/metrics")
        return etcd_space(name, answer.text, file)
    return []


def uncopied(groups: Groups, answers: Answers, file: object) -> Iterator[Finding]:
    """Subscribers' slots that only a cluster's leader has."""
    for scope in groups.patroni.values():
        slots: dict[bool, set[str]] = {False: set(), True: set()}
        for said in (answers.get(one, "") for one in scope.members):
            if not isinstance(said, str):
                slots[said["standby"]] |= {one["name"] for one in said["slots"] if one["logical"]}
        if len(scope.members) > 1:
            yield from uncopied_slots(filter(is_subscribers, slots[False] - slots[True]), file)
