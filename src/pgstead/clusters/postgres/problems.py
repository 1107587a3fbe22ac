"""Problems inside running PostgreSQL servers, in words, for `status` and alerts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import lost_slot
from pgstead.agent.patroni import lost_slots
from pgstead.clients.postgres import Configuration, Denied, PostgresClient
from pgstead.clusters.groups import Previous
from pgstead.clusters.patroni import slots
from pgstead.clusters.postgres import content, obstacles
from pgstead.clusters.postgres.provider import (
    Target,
    connected,
    earlier_passwords,
    given_parameters,
)
from pgstead.deadline import Question
from pgstead.errors import ClientError


class Problems(NamedTuple):
    """`shut_out` says why roles cannot log in, by role.

    They keep the sessions that they have, so nothing else shows it until these end. `late` are the
    machines whose server did not answer by the caller's deadline, and `lacks_settings` tells the
    same of the cluster's settings and slots. `slots` are the logical ones of a standalone server.
    """

    shut_out: Mapping[str, str]
    others: tuple[Finding, ...]
    late: tuple[str, ...] = ()
    lacks_settings: bool = False
    slots: tuple[str, ...] | None = None


def look(target: Target, previous: Previous) -> Problems:
    """Ask all servers, over one connection to each; those that are down are left out."""
    configurations: dict[str, Configuration] = {}

    def ask(machine: str) -> Problems | ClientError | None:
        try:
            with connected(target, machine, previous) as server:
                with suppress(ClientError):  # a superuser that lost its rights is reported below
                    configurations[machine] = server.configuration(target.parameters)
                if not server.in_recovery():
                    return _of_primary(target, server, previous)
        except ClientError as error:
            return error
        return None

    given = Question(partial(given_parameters, target))
    unsafe = Question(partial(_unsafe, target, previous))
    asked = {name: Question(partial(ask, name)) for name in target.servers}
    late = tuple(name for name, question in asked.items() if not question.is_answered())
    said = [question.answer() for name, question in asked.items() if name not in late]
    primary = next((one for one in said if isinstance(one, Problems)), None)
    if primary is None:
        denied = next((one for one in said if isinstance(one, Denied)), None)
        primary = Problems({target.access.superuser.name: denied.message} if denied else {}, ())
    seen = {name: configurations[name] for name in target.servers if name in configurations}
    refused = _not_in_effect(target, seen, given.answer_or(None))
    others = (*refused, *primary.others, *unsafe.answer_or(()))
    is_complete = given.is_answered() and unsafe.is_answered()
    return primary._replace(others=others, late=late, lacks_settings=not is_complete)


def _of_primary(target: Target, server: PostgresClient, previous: Previous) -> Problems:
    shut_out: dict[str, str] = {}
    others: list[Finding] = []
    names = None
    with suppress(ClientError):
        earlier = partial(earlier_passwords, target, previous)
        shut_out.update(content.hindered(server, target.access, earlier))
        homeless = obstacles.without_database(target.access, server.roles())
        others += (Finding(text, "role") for text in homeless)
        if target.scope is None and target.access.slots:
            names = tuple(slot.name for slot in server.logical_slots())
    return Problems(shut_out, tuple(others), slots=names)


def _not_in_effect(
    target: Target, seen: Mapping[str, Configuration], given: Mapping[str, object] | None
) -> Iterator[Finding]:
    """Settings that servers were given and do not use, without pending changes."""
    for key, has in content.in_use(seen, target.parameters, given, target.own_parameters):
        name = key.removeprefix(content.runs_key(""))
        if key == content.REFUSED and has != content.NONE:
            yield Finding(f"PostgreSQL refuses a part of its configuration: {has}", "settings")
        elif key != content.REFUSED and has != str(target.parameters[name]):
            text = f"{name} is {has}, not {target.parameters[name]} as the stack file says"
            yield Finding(text, "settings")


def _unsafe(target: Target, previous: Previous) -> list[Finding]:
    """Slots that a failover would lose, and those that are lost."""
    if target.scope is None or not target.logical:
        return []
    found = slots.look(replace(target.scope, previous=previous))
    lost = lost_slots.noted(found.config)
    return [
        *(lost_slot(target.scope.name, name, reason) for name, reason in lost.items()),
        *(
            Finding(
                f"replication slot {name} is not safe from a failover yet: run `pgstead up`", "slot"
            )
            for name in found.unsafe
            if name not in lost
        ),
    ]
