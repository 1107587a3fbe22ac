"""The status of an etcd cluster: which members it lists, and which of them serve."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from pgstead.clients.etcd import WRONG_PASSWORD, EtcdClient, EtcdError, Health, Member
from pgstead.clients.http import Unreachable
from pgstead.clusters.etcd.membership import Seat, View
from pgstead.clusters.groups import EtcdCluster, Previous, user_key
from pgstead.connection import host_port
from pgstead.errors import ClientError
from pgstead.membership import EtcdMember
from pgstead.modules.parts.software import numbers
from pgstead.parallel import together
from pgstead.waiting import wait


class RootDenied(ClientError):
    """etcd refuses every password that its administrator may have."""


def peer_url(member: EtcdMember) -> str:
    """The address at which other members reach it."""
    return f"https://{host_port(member.peer_address, member.peer_port)}"


def look(cluster: EtcdCluster) -> View | None:
    """The cluster as its members describe it; None if none of them answers.

    A member lists the others without asking them. So one that serves, which has just agreed
    with its leader, is asked before one that does not. Raises `RootDenied` if they answer only
    to users that log in, and accept none of the administrator's passwords: such a cluster is
    not silent.
    """
    if not cluster.members:
        return None
    client = cluster.client()
    places = cluster.places
    health = _health(client, places)
    for name in sorted(places, key=lambda name: not health[name].serves):
        try:
            members = client.at(*places[name]).members()
        except ClientError as error:
            if isinstance(error, EtcdError) and WRONG_PASSWORD in error.reason:
                raise _denied(cluster, client) from error
            continue
        known = {places[name]: health[name] for name in places}
        full = any(one.no_space for one in health.values())
        healthy = {one: places[one] for one in places if health[one].serves}
        version = _oldest(client, healthy or {name: places[name]})
        return View(_seats(cluster, client, members, known), version, no_space=full)
    return None


def glance(cluster: EtcdCluster) -> View | None:
    """A quick view of the cluster, for callers that only ask whether all members are healthy.

    Health needs no login. Where no login works, the members that should be there are reported,
    with ids that are not etcd's.
    """
    try:
        return look(cluster)
    except RootDenied:
        client = cluster.client()
        health = _health(client, cluster.places)
        seats = (
            Seat(number, m.name, peer_url(m), started=True, healthy=health[name].serves)
            for number, (name, m) in enumerate(cluster.members.items())
        )
        full = any(one.no_space for one in health.values())
        return View(tuple(seats), no_space=full)


def _health(client: EtcdClient, places: Mapping[str, tuple[str, int]]) -> dict[str, Health]:
    """The health of the member at each place."""
    return together(lambda place: client.health(*place), places)


def _oldest(client: EtcdClient, places: Mapping[str, tuple[str, int]]) -> str:
    """The oldest version that a member runs: there are two while etcd is upgraded."""

    def version(place: tuple[str, int]) -> str:
        with suppress(ClientError):
            return client.at(*place).version()
        return ""

    return min(filter(None, together(version, places).values()), key=numbers, default="")


def _seats(
    cluster: EtcdCluster,
    client: EtcdClient,
    members: tuple[Member, ...],
    known: dict[tuple[str, int], Health],
) -> tuple[Seat, ...]:
    places = {member.id: _place(cluster, member) for member in members}
    others = {str(place): place for place in places.values() if place and place not in known}
    health = known | {others[key]: found for key, found in _health(client, others).items()}
    healthy = {place for place in health if health[place].serves}
    return tuple(
        Seat(m.id, m.name, m.peer_urls[0], m.started, m.is_learner, places[m.id] in healthy)
        for m in sorted(members, key=lambda member: (member.name, member.id))
        if m.peer_urls
    )


def _place(cluster: EtcdCluster, member: Member) -> tuple[str, int] | None:
    """Where pgstead reaches a member; None for one that never started."""
    if not member.client_urls:
        return None
    parts = urlsplit(member.client_urls[0])
    ours = cluster.members.values()
    outside = dict(pair for one in ours for pair in one.private_network)
    outside |= {one.peer_address: one.address for one in ours}
    host = parts.hostname or ""
    return (outside.get(host, host), parts.port or 2379)


def serving(cluster: EtcdCluster) -> EtcdClient:
    """A client of the members that serve now, so that one that hangs delays no call.

    Raises `Unreachable` if there is none.
    """
    client = cluster.client()
    places = cluster.places
    health = _health(client, places)
    client.endpoints = [places[name] for name in places if health[name].serves]
    if not client.endpoints:
        reasons = "; ".join(f"{name}: {health[name].reason}" for name in places)
        raise Unreachable(f"no member of etcd cluster {cluster.name} serves: {reasons}")
    return client


def roles(cluster: EtcdCluster) -> dict[str, str]:
    """Each machine's role in the cluster: leader, follower or learner.

    Raises `ClientError` if no member serves.
    """
    client = serving(cluster)
    leader = client.status().leader
    known = {url: one for one in client.members() for url in one.client_urls}
    found = {
        name: known.get(f"https://{host_port(member.peer_address, member.client_port)}")
        for name, member in cluster.members.items()
    }
    return {name: _role(one, leader) for name, one in found.items() if one is not None}


def _role(member: Member, leader: int) -> str:
    if member.id == leader:
        return "leader"
    return "learner" if member.is_learner else "follower"


def as_root(
    cluster: EtcdCluster, previous: Previous, *, endpoints: Sequence[tuple[str, int]] = ()
) -> EtcdClient:
    """A client as root, or as pgstead's own user, with whichever of its passwords works.

    The wanted password is tried first, then earlier ones. `endpoints` are those to ask, by
    default all of the cluster's. Raises `RootDenied` if no password works.
    """
    client = cluster.client()
    client.endpoints = endpoints or client.endpoints
    if client.user is None or client.password is None:
        return client
    earlier = previous(f"{cluster.address}/{user_key(client.user)}")
    for password in dict.fromkeys((client.password, *earlier)):
        tried = cluster.client(root_password=password)
        tried.endpoints = client.endpoints
        if _usable(tried, password):
            return tried
    raise _denied(cluster, client)


def _denied(cluster: EtcdCluster, client: EtcdClient) -> RootDenied:
    return RootDenied(
        f"etcd cluster {cluster.name} refuses the password of {client.user}, and earlier ones too",
        hint="`pgstead up` sets it again, by certificate",
    )


def _usable(client: EtcdClient, password: str) -> bool:
    """Whether root's calls would succeed: the password is right, or none is needed."""
    try:
        accepted = client.user is not None and client.accepts(client.user, password)
        return accepted or not client.authentication_enabled()
    except EtcdError:
        return False


def insist(
    attempt: Callable[[list[str]], bool],
    deadline: float,
    what: str,
    interval: tuple[float, float] = (0.1, 0.5),
) -> None:
    """Ask etcd until it agrees; `attempt` notes why it did not. Raises `NotReady`."""
    reasons: list[str] = []
    wait(
        lambda: attempt(reasons),
        deadline=deadline,
        what=what,
        error=lambda: reasons[0] if reasons else None,
        interval=interval,
    )
