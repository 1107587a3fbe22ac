"""Reads certificates, and checks whether they are due for renewal or still match a request."""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import lru_cache
from ipaddress import ip_address

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from pgstead.certificates.keys import key_kind
from pgstead.certificates.types import CertificateInfo, CertificateRequest
from pgstead.errors import SpecError


def load_certificate(pem: str, what: str = "certificate") -> x509.Certificate:
    """Read the first certificate in `pem`. Raises `SpecError`, which calls it `what`."""
    try:
        return x509.load_pem_x509_certificate(pem.encode())
    except ValueError:
        raise SpecError(
            f"the {what} is not a certificate in PEM",
            hint="it should start with the line `-----BEGIN CERTIFICATE-----`",
        ) from None


@lru_cache(maxsize=1024)  # a plan asks several times about each
def read(pem: str, what: str = "certificate") -> CertificateInfo:
    """The contents of the first certificate in `pem`. Raises `SpecError`, which calls it `what`."""
    found = load_certificate(pem, what)
    names = extension_of(found, x509.SubjectAlternativeName) or ()
    usages = list(extension_of(found, x509.ExtendedKeyUsage) or ())
    return CertificateInfo(
        subject=found.subject.rfc4514_string(),
        issuer=found.issuer.rfc4514_string(),
        common_name=_of_subject(found, NameOID.COMMON_NAME),
        organization=_of_subject(found, NameOID.ORGANIZATION_NAME),
        names=tuple(sorted(name.value for name in names if isinstance(name, x509.DNSName))),
        addresses=tuple(
            sorted(str(name.value) for name in names if isinstance(name, x509.IPAddress))
        ),
        server=ExtendedKeyUsageOID.SERVER_AUTH in usages,
        client=ExtendedKeyUsageOID.CLIENT_AUTH in usages,
        is_authority=is_authority(found),
        not_before=found.not_valid_before_utc,
        not_after=found.not_valid_after_utc,
        serial=f"{found.serial_number:x}",
        fingerprint=found.fingerprint(hashes.SHA256()).hex(),
        key=key_kind(found.public_key()),
    )


def due(pem: str, early_renewal_hours: float, now: datetime) -> bool:
    """Whether the certificate expires within so many hours of `now` (which has a time zone)."""
    left = load_certificate(pem).not_valid_after_utc - now
    return left <= timedelta(hours=early_renewal_hours)


def signed_by(pem: str, authority: str) -> bool:
    """Whether the certificate was signed by this authority, given by its certificate."""
    try:
        load_certificate(pem).verify_directly_issued_by(load_certificate(authority))
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def matches(pem: str, request: CertificateRequest) -> bool:
    """Whether a certificate has the requested subject, names, usages and kind of key.

    Does not check its authority or its lifetime.
    """
    found = read(pem)
    addresses = {str(ip_address(each)) for each in request.addresses}
    return (
        (found.common_name, found.organization) == (request.common_name, request.organization)
        and set(found.addresses) == addresses
        and set(found.names) == addresses | set(request.names)
        and (found.server, found.client) == (request.server, request.client)
        and found.key == request.key
    )


def is_authority(certificate: x509.Certificate) -> bool:
    """Whether it may sign other certificates."""
    constraints = extension_of(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def extension_of[E: x509.ExtensionType](certificate: x509.Certificate, kind: type[E]) -> E | None:
    """The value of its extension of that kind, if it has one."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _of_subject(certificate: x509.Certificate, what: x509.ObjectIdentifier) -> str | None:
    found = certificate.subject.get_attributes_for_oid(what)
    return str(found[0].value) if found else None
