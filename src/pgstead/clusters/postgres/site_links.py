"""The stream between two sites, as a cluster's leader sees it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pgstead.agent.health.finding import Finding
from pgstead.agent.health.sites import (
    SITES_QUERY,
    closed_problem,
    follower_problems,
    lag_words,
    source_problems,
)
from pgstead.clients.patroni import ClusterView
from pgstead.clients.postgres import Login, connect
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.clusters.logins import other_site_logins
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.errors import ClientError
from pgstead.membership import OtherSite
from pgstead.parallel import together


@dataclass(frozen=True, slots=True)
class SiteLink:
    """Another `site`: one that this cluster `follows`, or else one that follows it.

    `lag` are the bytes that the follower has not replayed; None if that is unknown. `lag_seconds`
    is the age of its data, and 0 while it lacks nothing. `host` is the server that sends.
    """

    site: str
    follows: bool
    streaming: bool
    lag: int | None = None
    lag_seconds: float | None = None
    host: str = ""

    def __str__(self) -> str:
        """A sentence for `status`."""
        how = "not streaming"
        if self.streaming:
            how = lag_words({"lag": self.lag, "seconds": self.lag_seconds})
        if not self.follows:
            return f"followed by {self.site}: {how}"
        return f"follows {self.site}{f' at {self.host}' if self.host else ''}, read-only: {how}"


def look(
    groups: Groups, view: ClusterView | None, file: Path
) -> tuple[tuple[SiteLink, ...], tuple[Finding, ...]]:
    """The link to the other site, if there is one, and its problems.

    A leader that does not answer gives none: that is told elsewhere.
    """
    scope = groups.patroni.get(view.scope) if view else None
    machine = scope.machine_of(view.leader.name) if scope and view and view.leader else None
    if not (view and scope and machine and (scope.first.other_site or view.follows)):
        return (), ()
    try:
        with as_superuser(scope, scope.members[machine]) as server:
            facts = server.last_value(SITES_QUERY)
    except ClientError:
        return (), ()
    other = scope.first.other_site
    name = other.name if other else "the other site"
    if view.follows:
        source = facts["source"]
        link = SiteLink(name, follows=True, streaming=bool(source))
        link = replace(_with_lag(link, source), host=source["host"]) if source else link
        problems = tuple(source_problems(scope.name, machine, facts, file, name))
    elif follower := facts["follower"]:
        link = _with_lag(SiteLink(name, follows=False, streaming=follower["active"]), follower)
        problems = tuple(follower_problems(scope.name, facts, name))
    else:
        return (), ()
    if other and other.stack_id and not (link.streaming or facts.get("replaced")):
        problems = tuple(_not_one_writer(scope, other, file, follows=view.follows)) or problems
    return (link,), problems


def _with_lag(link: SiteLink, said: Mapping[str, Any]) -> SiteLink:
    seconds = round(float(said["seconds"]), 1) if said["lag"] else 0.0
    return replace(link, lag=int(said["lag"]), lag_seconds=seconds if link.streaming else None)


def _not_one_writer(
    scope: PatroniScope, other: OtherSite, file: Path, *, follows: bool
) -> Iterator[Finding]:
    """The problem if both sites take writes, or neither, or if the other one is closed."""

    def facts_at(login: Login) -> Any:
        with suppress(ClientError), connect(login) as server:
            return server.last_value(SITES_QUERY)
        return None

    answers = together(facts_at, other_site_logins(scope.first))
    writer = next((host for host, one in answers.items() if one and not one["standby"]), None)
    if writer and not follows:
        yield Finding(
            f"two sites take writes: {scope.name}, and {other.name} at {writer}",
            "writers",
            "run `pgstead promote` with the stack file of the one that is to lead",
            cluster=scope.name,
        )
    elif any(one and one["replaced"] for one in answers.values()):
        yield closed_problem(scope.name, other.name, scope.name)
    elif follows and not writer and all(answers.values()):
        yield Finding(
            f"no site takes writes: the servers of {other.name} are standbys, too",
            "writers",
            f"`pgstead promote {file}` lets {scope.name} lead",
            cluster=scope.name,
        )
