"""A Patroni cluster that follows another site: Patroni's standby cluster.

Whether it follows is a fact of its dynamic configuration. Nothing here adds or removes that key.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from pgstead.agent.health.sites import replaced_on
from pgstead.clients.postgres import Login, connect
from pgstead.clusters import work
from pgstead.clusters.groups import PatroniScope, patch_config, status_of
from pgstead.clusters.logins import other_site_logins, superuser_login
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.bootstrap import FIRST_START_SECONDS, LOOKS
from pgstead.clusters.postgres import server_log
from pgstead.clusters.source.checks import other_processor
from pgstead.clusters.source.server import processor_of
from pgstead.engine.resource import Attribute, Step, Steps
from pgstead.errors import ClientError, NotReady, Refused
from pgstead.machine import OnChange
from pgstead.membership import STANDBY_CLUSTER, is_following
from pgstead.parallel import first_answer, together
from pgstead.platforms.base import Platform
from pgstead.waiting import wait

__all__ = [
    "attributes",
    "check_processor",
    "correct",
    "follows",
    "is_following",
    "values",
    "wait_copied",
]

SOURCE = "other_site"
_FAILED = "pg_basebackup: error"
_ATTEMPTS = 3
"""Patroni tries twice in each of its attempts."""


def follows(scope: PatroniScope) -> bool | None:
    """Whether the cluster follows; None if no member answers."""
    config = patroni_view.config(scope)
    return None if config is None else is_following(config)


def attributes(scope: PatroniScope) -> dict[str, Attribute]:
    """Where it streams from whenever it follows."""
    if (other := scope.first.other_site) is None:
        return {}
    label = f"servers of the other site, {other.name}"
    return {SOURCE: Attribute(_words(other.standby_cluster), OnChange.RELOAD, label)}


def values(scope: PatroniScope, config: Mapping[str, Any]) -> dict[str, str]:
    """The values of `attributes`; a cluster that leads has nothing that could be wrong."""
    if (other := scope.first.other_site) is None:
        return {}
    # A source would rewind a closed site, and only `promote --discard` may do that.
    has_source = is_following(config) and not replaced_on(config)
    there = config[STANDBY_CLUSTER] if has_source else other.standby_cluster
    return {SOURCE: _words(there)}


def _words(source: Mapping[str, Any]) -> str:
    hosts = ", ".join(dict.fromkeys(str(source.get("host")).split(",")))
    return f"{hosts}, port {source.get('port')}, slot {source.get('primary_slot_name') or 'none'}"


def correct(scope: PatroniScope) -> Steps:
    """The step that gives a cluster that follows the other site's present addresses."""
    if (other := scope.first.other_site) is None:
        return
    wanted = other.standby_cluster
    if values(scope, patroni_view.config(scope) or {})[SOURCE] != _words(wanted):
        patch = {STANDBY_CLUSTER: {"primary_slot_name": None, **wanted}}
        yield Step(f"follow {other.name} at {_words(wanted)}", partial(patch_config, scope, patch))


def wait_copied(platform: Platform, scope: PatroniScope) -> None:
    """Return once all members of a new cluster have the data, and stream.

    Raises `NotReady` with the servers' words if copies fail, or if none makes progress.
    """
    names = {name: name for name in scope.members}
    read = partial(server_log.read, platform, service="patroni")
    hint = (
        "every member must reach the other site's PostgreSQL servers at their own addresses;"
        " `pgstead logs` shows more, and `pgstead up` continues"
    )

    def failures() -> list[str]:
        logs = together(read, names).values()
        return [line for log in logs for line in log if _FAILED in line]

    known = len(failures())

    def copied() -> bool:
        nonlocal known
        answers = together(status_of, scope.members).values()
        if all(one and one.streams for one in answers) or follows(scope) is False:
            return True
        failed = failures()
        known = min(known, len(failed))
        if len(failed) >= known + _ATTEMPTS:
            raise NotReady(f"the copy for {scope.name} fails: {failed[-1].strip()}", hint=hint)
        return False

    wait(
        copied,
        deadline=FIRST_START_SECONDS,
        what=f"{scope.name} to copy the other site's data",
        interval=(0.5, LOOKS),
        progress=work.of_scope(scope),
        hint=hint,
    )


def check_processor(scope: PatroniScope) -> None:
    """Raise `Refused` for a copy on another architecture: a new VM could not be asked before."""

    def ask(login: Login) -> str | None:
        with suppress(ClientError), connect(login) as server:
            return processor_of(server)
        return None

    theirs = first_answer(ask, other_site_logins(scope.first))
    ours = first_answer(ask, {name: superuser_login(one) for name, one in scope.members.items()})
    if (other := scope.first.other_site) and (words := other_processor(theirs, ours)):
        hint = "`pgstead destroy --delete-data` removes this copy"
        raise Refused(f"{other.name} {words}", hint=hint)
