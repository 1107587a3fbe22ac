"""From machines to the resources of their clusters, and the order among all of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain

from pgstead.clusters import recorded_members
from pgstead.clusters.etcd import users as etcd_users
from pgstead.clusters.groups import Groups, group
from pgstead.clusters.patroni import config as patroni_config
from pgstead.clusters.pooler import provider as pooler
from pgstead.clusters.postgres import content, extensions
from pgstead.clusters.postgres import provider as postgres
from pgstead.engine.resource import Recorded, Resource
from pgstead.machine import Machine
from pgstead.membership import POOLER, AlertSender, EtcdMember, Watcher
from pgstead.platforms.base import Digest
from pgstead.spec.cluster import OWN_ROLES


def resources_of(machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
    """The resources `etcd.<cluster>`, `patroni.<scope>` and `postgres.<scope or server>`.

    Each comes after its members' machines. The last two do not wait for each other: roles are
    created as soon as there is a primary, while standbys still copy. `extensions.<scope or server>`
    waits for both, where databases should have some, and so does `pooler.<scope or server>`.
    """
    groups = group(machines)
    found = [etcd_users.resource_of(cluster, digest) for cluster in groups.etcd.values()]
    found += [patroni_config.resource_of(scope) for scope in groups.patroni.values()]
    servers = postgres.targets(groups).values()
    found += [postgres.resource_of(target, digest) for target in servers]
    found += [extensions.resource_of(target) for target in servers]
    found += [pooler.resource_of(target, groups) for target in servers]
    return tuple(resource for resource in found if resource is not None)


def order(machines: Iterable[Machine]) -> Mapping[str, tuple[str, ...]]:
    """What machines come after, in addition to what they say themselves.

    Patroni pauses for five seconds where etcd does not answer, so it starts after etcd. It does
    not wait for its user in etcd, which is created meanwhile: it works without a login while
    etcd requires none, and logs in as soon as etcd does.
    """
    groups = group(machines)
    found = [
        (name, groups.etcd.get(member.etcd_cluster or ""))
        for scope in groups.patroni.values()
        for name, member in scope.members.items()
    ]
    members = {
        f"machine.{name}": tuple(f"machine.{etcd}" for etcd in cluster.members)
        for name, cluster in found
        if cluster is not None
    }
    return {**members, **_watchers(groups)}


def _watchers(groups: Groups) -> dict[str, tuple[str, ...]]:
    """A sentinel comes after the whole cluster that it watches, so that it delays none of it.

    What sends alerts comes after all of them, and after the servers that stand alone.
    """
    clusters = {one.name: (one.address, one.postgres_address) for one in groups.patroni.values()}
    alone = tuple(f"machine.{name}" for name in groups.standalone)
    found: dict[str, tuple[str, ...]] = {}
    for name, one in groups.machines.items():
        if isinstance(one.membership, Watcher):
            found[f"machine.{name}"] = clusters[one.membership.scope]
        elif isinstance(one.membership, AlertSender):
            found[f"machine.{name}"] = (*chain(*clusters.values()), *alone)
    return found


def _alone(machines: Iterable[Machine]) -> frozenset[str]:
    """The machines that are the only member of their cluster: nobody else has their data."""
    groups = group(machines)
    members = [tuple(cluster.members) for cluster in groups.etcd.values()]
    members += [tuple(scope.members) for scope in groups.patroni.values()]
    return frozenset(f"machine.{names[0]}" for names in members if len(names) == 1)


ETCD_LOSS = (
    "what etcd holds: Patroni's leader key, dynamic configuration and history "
    "(PostgreSQL's own data is untouched)"
)


def annotate(resources: Iterable[Resource], machines: Iterable[Machine]) -> tuple[Resource, ...]:
    """Add the order above, and what the state records of members, to machine resources."""
    by_address = {f"machine.{machine.name}": machine for machine in machines}
    waits, alone = order(by_address.values()), _alone(by_address.values())

    def annotated(resource: Resource) -> Resource:
        address = resource.address
        machine = by_address.get(address)
        if machine is None:
            return resource
        is_etcd = isinstance(machine.membership, EtcdMember)
        return replace(
            resource,
            after=tuple(dict.fromkeys((*resource.after, *waits.get(address, ())))),
            place={**resource.place, **recorded_members.of(machine)},
            only_copy=resource.only_copy or address in alone,
            loss=ETCD_LOSS if is_etcd else resource.loss,
            refused=tuple(dict.fromkeys((*resource.refused, *machine.refused))),
        )

    return tuple(map(annotated, resources))


def left_behind(machines: Iterable[Machine], recorded: Mapping[str, Recorded]) -> Iterator[str]:
    """Roles and databases that were in the stack file, and stay on the servers, in sentences."""
    for target in postgres.targets(group(machines)).values():
        known = recorded.get(target.address)
        names = {
            "rights": {one.name for one in target.access.roles},
            "database": {one.name for one in target.access.databases},
        }
        for key, value in known.values.items() if known else ():
            kind, _, name = key.partition(":")
            if kind not in names or name in (*OWN_ROLES, POOLER) or value == content.DROPPED:
                continue
            if name not in names[kind]:
                what, where = _DECLARED[kind]
                yield (
                    f"{what} {name} is no longer in the stack file, and stays on the servers;"
                    f" `{name}: {{drop: true}}` in `{where}` removes it"
                )


_DECLARED = {"rights": ("role", "roles"), "database": ("database", "databases")}


def passwords(machines: Iterable[Machine]) -> dict[str, str]:
    """Every password that the cluster resources apply, by `<resource address>/<attribute key>`.

    Kept once a resource is ready, they can be given back as `previous` after a change, to reach
    servers that still have the old ones.
    """
    groups = group(machines)
    found: dict[str, str] = {}
    for cluster in groups.etcd.values():
        for key, password in etcd_users.passwords(cluster).items():
            found[f"{cluster.address}/{key}"] = password
    for target in postgres.targets(groups).values():
        for role in target.access.roles:
            key = content.password_key(role.name)
            found[f"{target.address}/{key}"] = role.password
    return found
