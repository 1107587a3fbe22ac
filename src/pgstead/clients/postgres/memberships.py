"""Which roles are members of which, to follow in Python.

In SQL, `pg_has_role` answers for one pair of roles at a time, and so grows with their square.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Membership(NamedTuple):
    """One grant of a `group` to a `member`; since PostgreSQL 16, there is one for each grantor.

    One that `only_manages` the group, as CREATEROLE gives to a role's creator, is not meant to
    confer the group's rights.
    """

    group: str
    member: str
    inherited: bool = True
    only_manages: bool = False


class Memberships:
    """All memberships of a server. An answer costs as much as it has roles."""

    def __init__(self, memberships: Iterable[Membership]) -> None:
        self.of_member: dict[str, list[Membership]] = {}
        self._in_group: dict[str, list[Membership]] = {}
        for one in memberships:
            self.of_member.setdefault(one.member, []).append(one)
            self._in_group.setdefault(one.group, []).append(one)

    def members(self, roles: Iterable[str]) -> set[str]:
        """These roles and their members, direct or not."""
        return self._below(roles, only_inherited=False)

    def heirs(self, roles: Iterable[str]) -> set[str]:
        """These roles, and the members that have their privileges without SET ROLE."""
        return self._below(roles, only_inherited=True)

    def direct_members(self, group: str) -> set[str]:
        return {one.member for one in self._in_group.get(group, ())}

    def _below(self, roles: Iterable[str], *, only_inherited: bool) -> set[str]:
        found = set(roles)
        unvisited = list(found)
        while unvisited:
            for one in self._in_group.get(unvisited.pop(), ()):
                if one.member not in found and (one.inherited or not only_inherited):
                    found.add(one.member)
                    unvisited.append(one.member)
        return found
