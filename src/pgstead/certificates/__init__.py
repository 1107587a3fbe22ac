"""Certificate authorities and certificates, on `cryptography`."""

from pgstead.certificates.inspection import due, matches, read, signed_by
from pgstead.certificates.signing import (
    check_authority,
    derive_authority,
    end_of,
    issue,
    make_authority,
)
from pgstead.certificates.types import (
    Authority,
    CertificateInfo,
    CertificateRequest,
    KeyKind,
    KeyPair,
)

__all__ = [
    "Authority",
    "CertificateInfo",
    "CertificateRequest",
    "KeyKind",
    "KeyPair",
    "check_authority",
    "derive_authority",
    "due",
    "end_of",
    "issue",
    "make_authority",
    "matches",
    "read",
    "signed_by",
]
