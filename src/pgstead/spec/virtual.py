"""Types for `platform` that libvirt and OpenStack have in common."""

from __future__ import annotations

import ipaddress
from typing import Annotated

from pydantic import Field

from pgstead.spec.models import Model, Text, checked_by, matching, normalized_by

_USER = matching(r"[a-z_][a-z0-9_-]{0,31}", "must be the name of a user")
_ADDRESS = normalized_by(ipaddress.IPv4Address, "must be an IPv4 address such as 192.168.1.10")
_NAME = matching(
    r"[A-Za-z0-9_.-]{1,64}", "must be 1 to 64 letters, digits, dots, hyphens and underscores"
)


def span(value: str) -> tuple[ipaddress.IPv4Address, ipaddress.IPv4Address]:
    """The first and last address of a range `a-b`. Raises `ValueError` for what is none."""
    first, _, last = (part.strip() for part in value.partition("-"))
    try:
        found = ipaddress.IPv4Address(first), ipaddress.IPv4Address(last)
    except ValueError:
        raise ValueError("must be two addresses, e.g. 192.168.1.50-192.168.1.80") from None
    if found[0] > found[1]:
        raise ValueError(f"begins at {first}, after its end {last}")
    return found


Name = Annotated[Text, _NAME]
Address = Annotated[Text, _ADDRESS]
AddressRange = Annotated[Text, checked_by(span)]
"""Two addresses, `a-b`: the first and the last one."""


class FirstUser(Model):
    """The first user of machines that have none of their own."""

    user: Annotated[Text, _USER] = Field(
        "ubuntu", description="Name of the user, who may become root without a password."
    )
    public_key: Text | None = Field(
        None, description="Public SSH key that may log in, besides pgstead's own."
    )
