"""Which Patroni cluster a command means, since a stack of modules may have several."""

from __future__ import annotations

from pgstead.clusters.groups import PatroniScope
from pgstead.errors import SpecError
from pgstead.membership import PatroniMember
from pgstead.operations.session import Session


def patroni_members(session: Session) -> tuple[PatroniMember, ...]:
    """The members of all clusters. Raises `SpecError` if there are none."""
    memberships = [machine.membership for machine in session.machines]
    members = tuple(member for member in memberships if isinstance(member, PatroniMember))
    if not members:
        raise SpecError(f"the stack {session.stack.name} has no Patroni cluster")
    return members


def chosen_cluster(session: Session, name: str | None, member: str | None) -> PatroniScope:
    """The cluster of that `name`, else the only one, else the one that has the `member`.

    Raises `SpecError` if there is no such cluster, or if it is not clear which is meant.
    """
    members = patroni_members(session)
    clusters = session.groups_with_reach.patroni
    stack = session.stack.name
    known = "; ".join(
        f"{scope} ({', '.join(each.name for each in members if each.scope == scope)})"
        for scope in clusters
    )
    if name is not None:
        if name not in clusters:
            raise SpecError(f"the stack {stack} has no cluster {name}", hint=f"it has {known}")
        return clusters[name]
    if len(clusters) == 1:
        return next(iter(clusters.values()))
    with_member = [scope for scope in clusters.values() if member and scope.machine_of(member)]
    if len(with_member) == 1:
        return with_member[0]
    if member and not with_member:
        raise SpecError(f"there is no member {member}", hint=f"the clusters are {known}")
    raise SpecError(
        f"the stack {stack} has several Patroni clusters: {known}",
        hint="name one with --cluster NAME, or its new leader with --to MEMBER",
    )
