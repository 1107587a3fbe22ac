"""Which line of pg_hba.conf decides about a login, as the server itself read the file. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from pgstead.clients.postgres import AccessLine

ENCRYPTED = ("host", "hostssl")
"""The types of lines that hold for connections with TLS."""

_UNENCRYPTED = ("host", "hostnossl")


@dataclass(frozen=True, slots=True)
class Attempt:
    """A login: `groups` are the roles whose rights the role has, itself included."""

    role: str
    database: str
    address: str
    groups: Collection[str] = ()
    tls: bool = True


def decisive(lines: Iterable[AccessLine], attempt: Attempt) -> AccessLine | None:
    """The first line that holds for it; without one, PostgreSQL refuses the login."""
    possible = (line for line in lines if _is_login(line, attempt))
    return next((line for line in possible if _is_address(line, attempt.address)), None)


def by_host_name(lines: Iterable[AccessLine], attempt: Attempt) -> list[AccessLine]:
    """The lines that may hold for it, by a host's name, samehost or samenet."""
    named = (line for line in lines if line.address not in (None, "all") and line.netmask is None)
    return from_anywhere(named, attempt)


def from_anywhere(lines: Iterable[AccessLine], attempt: Attempt) -> list[AccessLine]:
    """The lines that hold for it at some address."""
    return [line for line in lines if _is_login(line, attempt)]


def _is_login(line: AccessLine, attempt: Attempt) -> bool:
    return (
        line.kind in (ENCRYPTED if attempt.tls else _UNENCRYPTED)
        and any(_is_database(one, attempt) for one in line.databases)
        and any(_is_role(one, attempt) for one in line.roles)
    )


def _is_database(word: str, attempt: Attempt) -> bool:
    if word in ("samerole", "samegroup"):
        return attempt.database in attempt.groups
    if word == "sameuser":
        return attempt.database == attempt.role
    return word == "all" or _is_named(word, attempt.database)


def _is_role(word: str, attempt: Attempt) -> bool:
    if word.startswith("+"):
        return word[1:] in attempt.groups
    return word == "all" or _is_named(word, attempt.role)


def _is_named(word: str, name: str) -> bool:
    """Whether a line's word is the name, or a regular expression (since PostgreSQL 16)."""
    return re.search(word[1:], name) is not None if word.startswith("/") else word == name


def _is_address(line: AccessLine, address: str) -> bool:
    if line.address in (None, "all"):
        return True
    if line.netmask is None:  # a host's name, samehost, samenet: only the server can tell
        return False
    length = int(ip_address(line.netmask)).bit_count()
    return ip_address(address) in ip_network(f"{line.address}/{length}", strict=False)
