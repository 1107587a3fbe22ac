"""What a restore has brought back although the stack file removes it; `up` leaves that alone."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Self

from pgstead.engine.state.records import decode
from pgstead.membership import PatroniMember, PostgresAccess, Role, StandaloneServer

if TYPE_CHECKING:
    from pgstead.clients.postgres import RoleSeen
    from pgstead.machine import Machine

ENTRY = "spared"


@dataclass(frozen=True, slots=True)
class Spared:
    """`memberships` are each a role and its group.

    `slots` are those that a standalone server lost in a restore, which `up` must not recreate.
    """

    databases: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    memberships: tuple[tuple[str, str], ...] = ()
    slots: tuple[str, ...] = ()

    @classmethod
    def from_json(cls, noted: Mapping[str, Any]) -> Self:
        spared: Self = decode(cls, noted)
        return spared

    @classmethod
    def of(
        cls, access: PostgresAccess, roles: Mapping[str, RoleSeen], databases: Collection[str]
    ) -> Self:
        """What `up` would remove of a server's roles and databases."""
        held = tuple((name, group) for name, one in roles.items() for group in one.member_of)
        return cls(tuple(databases), tuple(roles), held).still_removed(access)

    def still_removed(self, access: PostgresAccess) -> Self:
        """Without what the stack file no longer removes: its next removal is meant."""
        databases = {one.name for one in access.databases if one.drop}
        roles = {one.name for one in access.roles if one.drop}
        exact = {
            r.name: r.member_of for r in access.roles if not r.drop and r.member_of is not None
        }
        return replace(
            self,
            databases=tuple(one for one in self.databases if one in databases),
            roles=tuple(one for one in self.roles if one in roles),
            memberships=tuple(
                (role, group)
                for role, group in self.memberships
                if role in exact and group not in exact[role]
            ),
        )

    def applied(self, access: PostgresAccess) -> PostgresAccess:
        """What the stack file says, without removing these."""

        def with_groups(role: Role) -> Role:
            more = {group for name, group in self.memberships if name == role.name}
            if role.member_of is None or not more:
                return role
            return replace(role, member_of=tuple(sorted({*role.member_of, *more})))

        roles = (one for one in access.roles if not (one.drop and one.name in self.roles))
        return replace(
            access,
            roles=tuple(map(with_groups, roles)),
            databases=tuple(
                one for one in access.databases if not (one.drop and one.name in self.databases)
            ),
            slots=tuple(one for one in access.slots if one.drop or one.name not in self.slots),
        )

    def warnings(self) -> Iterator[str]:
        """What stays, and how the user ends that."""
        for kind, names in (("database", self.databases), ("role", self.roles)):
            for name in names:
                yield (
                    f"{kind} {name} came back with a restore, so its `drop: true` is ignored:"
                    " remove that from the stack file, and run `pgstead up`; after that,"
                    " `drop: true` works again"
                )
        for role, group in self.memberships:
            yield (
                f"role {role} is a member of {group} again since a restore, and stays one: add"
                f" {group} to its `member_of` and run `pgstead up`; after that, you can remove it"
            )


ByServer = dict[str, Spared]
"""What the journal keeps: one for each cluster or server, by its name."""


def accesses(machines: Iterable[Machine]) -> dict[str, PostgresAccess]:
    """The roles and databases of each cluster and standalone server, by its name."""
    return {
        _owner(one): one.membership.access
        for one in machines
        if isinstance(one.membership, PatroniMember | StandaloneServer)
    }


def sparing(machine: Machine, spared: Mapping[str, Spared]) -> Machine:
    """The machine, without the removal of what is spared."""
    member = machine.membership
    if not isinstance(member, PatroniMember | StandaloneServer) or _owner(machine) not in spared:
        return machine
    access = spared[_owner(machine)].applied(member.access)
    return replace(machine, membership=replace(member, access=access))


def _owner(machine: Machine) -> str:
    member = machine.membership
    return member.scope if isinstance(member, PatroniMember) else machine.name
