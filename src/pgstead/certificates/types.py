"""The data types of this package."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

KeyKind = Literal["ecdsa-p256", "rsa-2048", "rsa-3072", "rsa-4096"]

UNATTENDED_HOURS = 3 * 366 * 24
"""How long a stack has to serve after its last `up`."""

RESERVE_HOURS = (3 * 365 + 90) * 24
"""`up` renews a certificate that has less time left, and warns of such an authority."""

LIFETIME_HOURS = 4 * 365 * 24


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority in PEM; without a key it cannot sign anything new."""

    certificate: str
    key: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate, its private key and the authority that signed it, in PEM.

    Programs that verify strictly must trust `strict_ca` in place of `ca`, unless it is empty.
    """

    certificate: str
    key: str = field(repr=False)
    ca: str = ""
    strict_ca: str = ""


@dataclass(frozen=True, slots=True)
class CertificateRequest:
    """What a certificate should be like.

    `name` is unique in the stack and never changes. Without a `common_name` the subject has only an
    organization: etcd would take a client's common name for its user. Every address in `addresses`
    is written as iPAddress and as dNSName, since libpq before 15 and some others match only the
    latter.
    """

    name: str
    authority: str
    common_name: str | None
    organization: str
    addresses: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    server: bool = True
    client: bool = False
    validity_hours: int = LIFETIME_HOURS
    early_renewal_hours: int = RESERVE_HOURS
    key: KeyKind = "ecdsa-p256"


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """The contents of a certificate.

    `subject` and `issuer` are RFC 4514 texts; `names` are the dNSNames and `addresses` the
    iPAddresses, sorted; `serial` and `fingerprint` (SHA-256) are lower-case hexadecimal;
    `key` is a `KeyKind`, or another algorithm's name such as `ed25519`.
    """

    subject: str
    issuer: str
    common_name: str | None
    organization: str | None
    names: tuple[str, ...]
    addresses: tuple[str, ...]
    server: bool
    client: bool
    is_authority: bool
    not_before: datetime
    not_after: datetime
    serial: str
    fingerprint: str
    key: str
