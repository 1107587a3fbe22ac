"""Types for the variables of several modules."""

from __future__ import annotations

import re
from ipaddress import ip_address, ip_network
from typing import Annotated, TypeVar

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr

from pgstead.spec import Line, Problems
from pgstead.spec.models import matching, normalized_by
from pgstead.spec.virtual import Address

Item = TypeVar("Item")


def reveal(secret: SecretStr | None) -> str:
    """The text of a secret; empty where there is none."""
    return "" if secret is None else secret.get_secret_value()


def problem(words: str, *path: str) -> Problems:
    """What a model's own rule found wrong with the variable at `path`, from the model down."""
    return Problems([(path, words)])


def _blank(value: object) -> object:
    """None for an empty text, which stands for a variable that is not given."""
    return None if value == "" else value


def _mac(text: str) -> str:
    octets = text.lower().split(":")
    if len(octets) != 6 or not all(re.fullmatch("[0-9a-f]{2}", octet) for octet in octets):  # noqa: PLR2004 - an octet is two digits, an address six
        raise ValueError("must be a MAC address such as 52:54:00:de:e3:64")
    if int(octets[0], 16) & 1:
        raise ValueError("is a multicast address, which no interface can have")
    return ":".join(octets)


_AN_ADDRESS = "must be an IPv4 address such as 192.168.1.10, or one of IPv6"
AnyAddress = Annotated[str, normalized_by(ip_address, _AN_ADDRESS)]
"""An IPv4 or IPv6 address."""

Blank = BeforeValidator(_blank)
"""Turns an empty text into None."""

MaybeAddress = Annotated[Address | None, Blank]
"""An IPv4 address; an empty text is none."""

Mac = Annotated[Annotated[str, AfterValidator(_mac)] | None, Blank]
"""A MAC address in lower case; an empty text is none."""

_A_HOST_NAME = "must be a host name: letters, digits and inner hyphens, at most 63"
HostName = Annotated[str, matching(r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)", _A_HOST_NAME)]
"""The name of a machine or of a cluster's member."""

MaybeLine = Annotated[Line | None, Blank]
"""Text of one line; an empty one is none."""

Hours = Annotated[int, Field(gt=0)]
"""A period in hours."""

Many = tuple[Item, ...]
"""A list in the stack file."""


Network = Annotated[str, normalized_by(ip_network, "must be a network such as 192.168.1.0/24")]
"""An IPv4 or IPv6 network, written `address/bits`."""
