"""Clusters whose members have all lost their data. Pure.

A single lost member is simply created again, since the others have the same data. All members
together are the only copy, so the user has to accept the loss.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace

from pgstead.engine.plan import Change
from pgstead.engine.resource import Observed, Recorded, Resource

CLUSTER = "cluster"
"""The key in a resource's `place` that holds its cluster's address."""

SERVED = ("ready", "updating")


def cluster_of(resource: Resource | Recorded) -> str:
    """The address of the cluster that the resource is a member of; empty if there is none."""
    return str(resource.place.get(CLUSTER, ""))


def has_served(known: Recorded | None) -> bool:
    """Whether the resource was complete once, and is not being removed."""
    return known is not None and known.status in SERVED


def clusters(
    desired: Collection[Resource],
    recorded: Mapping[str, Recorded],
    observed: Mapping[str, Observed],
) -> frozenset[str]:
    """The clusters whose members are all gone.

    A cluster that is still being created has nothing to lose yet.
    """
    return frozenset(
        cluster
        for cluster in {cluster_of(resource) for resource in desired if resource.loss}
        if _is_lost(cluster, recorded, observed)
    )


def _is_lost(
    cluster: str, recorded: Mapping[str, Recorded], observed: Mapping[str, Observed]
) -> bool:
    known = recorded.get(cluster)
    if known is not None and not has_served(known):
        return False
    made = _made(cluster, recorded)
    return bool(made) and all(observed.get(address) is None for address in made)


def _made(cluster: str, recorded: Mapping[str, Recorded]) -> list[str]:
    members = (one for one in recorded.values() if cluster_of(one) == cluster)
    return [one.address for one in members if has_served(one)]


def accepted(
    lost: Collection[str], recorded: Mapping[str, Recorded], recreate: Collection[str]
) -> frozenset[str]:
    """The lost clusters that may be created again: the user named them, or all their members."""
    named = set(recreate)
    return frozenset(
        cluster
        for cluster in lost
        if cluster in named or named.issuperset(_made(cluster, recorded))
    )


def renewed(clusters: Collection[str], recorded: Mapping[str, Recorded]) -> dict[str, Recorded]:
    """The records of clusters that start from nothing: they are being created again."""
    return {
        cluster: replace(recorded[cluster], status="creating")
        for cluster in sorted(clusters)
        if cluster in recorded
    }


def names(refused: Collection[Change]) -> tuple[str, ...]:
    """The addresses to name to create these again: a cluster instead of its members."""
    sizes = Counter(map(_group, refused))
    found = (_group(change) if sizes[_group(change)] > 1 else change.address for change in refused)
    return tuple(dict.fromkeys(found))


def _group(change: Change) -> str:
    """The cluster that is lost, or the resource itself."""
    resource = change.resource
    return cluster_of(resource) if resource and resource.loss else change.address
