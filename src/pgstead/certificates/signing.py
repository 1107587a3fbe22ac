"""Makes certificate authorities, and certificates signed by them.

The extensions follow RFC 5280, section 4.2.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from pgstead.certificates.inspection import extension_of, is_authority, load_certificate
from pgstead.certificates.keys import (
    PrivateKey,
    derive_key,
    key_pem,
    load_key,
    make_key,
    signature_hash,
)
from pgstead.certificates.types import Authority, CertificateRequest, KeyKind, KeyPair
from pgstead.errors import SpecError

VALIDITY_HOURS = 10 * 365 * 24
"""An authority's default lifetime; no certificate can outlive its authority."""

TOLERANCE = timedelta(minutes=5)
"""Certificates are valid from so long ago, since the clocks of other machines may be behind."""


def make_authority(
    name: str,
    organization: str,
    *,
    key: KeyKind = "ecdsa-p256",
    validity_hours: int = VALIDITY_HOURS,
    now: datetime | None = None,
) -> Authority:
    """A new self-signed authority named `name` that signs certificates, but no authorities."""
    now = now or datetime.now(UTC)
    private = make_key(key)
    public = private.public_key()
    subject = _subject_name(name, organization)
    builder = _start_builder(subject, subject, public, now, now + timedelta(hours=validity_hours))
    certificate = _as_authority(builder, public).sign(private, signature_hash(private))
    return Authority(certificate=_certificate_pem(certificate), key=key_pem(private))


def derive_authority(parent: Authority) -> Authority:
    """A self-signed authority that is valid as long as `parent`; neither trusts the other.

    The same parent always gives the same text, so that it can be made again after the state was
    lost. For a parent without its key, the result is random.
    """
    given = load_certificate(parent.certificate)
    fingerprint = given.fingerprint(hashes.SHA256())
    source = load_key(parent.key, "key of the authority") if parent.key else make_key("ecdsa-p256")
    private = derive_key(source, b"pgstead internal authority " + fingerprint)
    subject = _subject_name(f"internal {fingerprint.hex()[:16]}", "pgstead")
    builder = x509.CertificateBuilder(
        issuer_name=subject,
        subject_name=subject,
        public_key=private.public_key(),
        serial_number=int.from_bytes(fingerprint[:16]) + 1,
        not_valid_before=given.not_valid_before_utc.replace(tzinfo=None),
        not_valid_after=given.not_valid_after_utc.replace(tzinfo=None),
    )
    builder = _as_authority(builder, private.public_key())
    certificate = builder.sign(private, hashes.SHA256(), ecdsa_deterministic=True)
    return Authority(certificate=_certificate_pem(certificate), key=key_pem(private))


def restate_authority(authority: Authority) -> str:
    """A self-signed certificate for the same name and key, with the extensions of RFC 5280.

    It verifies what the given certificate verifies, and keeps its period and its constraints. The
    same authority always gives the same text. Further certificates in the given text follow it.
    """
    given, *others = x509.load_pem_x509_certificates(authority.certificate.encode())
    private = load_key(authority.key or "", "key of the authority")
    builder = x509.CertificateBuilder(
        issuer_name=given.subject,
        subject_name=given.subject,
        public_key=given.public_key(),
        serial_number=max(given.serial_number, 1),  # what it has signed may name it by this
        not_valid_before=given.not_valid_before_utc.replace(tzinfo=None),
        not_valid_after=given.not_valid_after_utc.replace(tzinfo=None),
    )
    for extension in given.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            critical = extension.critical or isinstance(extension.value, x509.BasicConstraints)
            builder = builder.add_extension(extension.value, critical)
    present = {extension.oid for extension in given.extensions}
    if x509.KeyUsage.oid not in present:
        builder = builder.add_extension(_key_usage(signs=True), critical=True)
    if x509.SubjectKeyIdentifier.oid not in present:
        identifier = x509.SubjectKeyIdentifier.from_public_key(private.public_key())
        builder = builder.add_extension(identifier, critical=False)
    deterministic = isinstance(private, ec.EllipticCurvePrivateKey) or None
    restated = builder.sign(private, signature_hash(private), ecdsa_deterministic=deterministic)
    return "".join(map(_certificate_pem, (restated, *others)))


def _as_authority(
    builder: x509.CertificateBuilder, public: CertificatePublicKeyTypes
) -> x509.CertificateBuilder:
    return (
        builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def check_authority(name: str, authority: Authority) -> None:
    """Raise `SpecError` if this is not an authority, or its key does not match its certificate."""
    what = f"certificate authority {name!r}"
    certificate = load_certificate(authority.certificate, f"certificate of {what}")
    if not is_authority(certificate):
        raise SpecError(
            f"the certificate of {what} cannot sign other certificates",
            hint="it needs the basic constraint CA:TRUE",
        )
    if authority.key is None:
        return
    if not is_key_of(authority.key, authority.certificate, f"key of {what}"):
        raise SpecError(
            f"the key of {what} does not belong to its certificate",
            hint="use the private key that the certificate was made with",
        )


def is_key_of(key: str, certificate: str, what: str = "key") -> bool:
    """Whether a private key belongs to the first certificate in a text.

    Raises `SpecError` if one of them cannot be read; `what` is the key's name in it.
    """
    return load_key(key, what).public_key() == load_certificate(certificate).public_key()


def end_of(request: CertificateRequest, authority: Authority, now: datetime) -> datetime:
    """When a certificate issued now will expire: as requested, but not after its authority."""
    start, last = now.replace(microsecond=0), _signer(request, authority).not_valid_after_utc
    if request.validity_hours >= (last - start) / timedelta(hours=1):  # it may end after year 9999
        return last
    return start + timedelta(hours=request.validity_hours)


def issue(request: CertificateRequest, authority: Authority, *, now: datetime) -> KeyPair:
    """A new key and a certificate for it, signed by the authority.

    Raises `SpecError` for an authority that has no key or is not valid now, and for invalid names.
    """
    signer = _signer(request, authority)
    _check_period(request, signer, now)
    by = _signing_key(request, authority)
    private = make_key(request.key)
    builder = _start_builder(
        _subject_name(request.common_name, request.organization),
        signer.subject,
        private.public_key(),
        now,
        end_of(request, authority, now),
    )
    builder = _extended(builder, request, private)
    builder = builder.add_extension(_authority_identifier(signer, by), critical=False)
    certificate = builder.sign(by, signature_hash(by))
    return KeyPair(_certificate_pem(certificate), key_pem(private), authority.certificate)


def _extended(
    builder: x509.CertificateBuilder,
    request: CertificateRequest,
    private: PrivateKey,
) -> x509.CertificateBuilder:
    public = private.public_key()
    enciphers = isinstance(private, rsa.RSAPrivateKey)
    builder = (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs=False, enciphers=enciphers), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )
    if usages := _extended_usages(request):
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    if names := _alternative_names(request):
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder


def _alternative_names(request: CertificateRequest) -> list[x509.GeneralName]:
    addresses = dict.fromkeys(_address(request, each) for each in request.addresses)
    texts = dict.fromkeys([*request.names, *map(str, addresses)])
    try:
        names = [x509.DNSName(text) for text in texts]
    except ValueError as error:
        raise SpecError(
            f"a name of certificate {request.name!r} is not a DNS name: {error}",
            hint="write international names in their ASCII form (xn--...)",
        ).about("names", "certificate_names", "domains") from error
    return [*names, *map(x509.IPAddress, addresses)]


def _address(request: CertificateRequest, text: str) -> IPv4Address | IPv6Address:
    try:
        return ip_address(text)
    except ValueError:
        raise SpecError(
            f"{text!r} in certificate {request.name!r} is not an IP address",
            hint="host names belong in `names`",
        ) from None


def _extended_usages(request: CertificateRequest) -> list[x509.ObjectIdentifier]:
    wanted = {
        ExtendedKeyUsageOID.SERVER_AUTH: request.server,
        ExtendedKeyUsageOID.CLIENT_AUTH: request.client,
    }
    return [usage for usage, asked in wanted.items() if asked]


@lru_cache(maxsize=64)
def _load_signer(pem: str, name: str) -> x509.Certificate:
    return load_certificate(pem, f"certificate of certificate authority {name!r}")


def _signer(request: CertificateRequest, authority: Authority) -> x509.Certificate:
    return _load_signer(authority.certificate, request.authority)


def _signing_key(request: CertificateRequest, authority: Authority) -> PrivateKey:
    if authority.key is None:
        raise SpecError(
            f"certificate authority {request.authority!r} has no key to sign {request.name!r}",
            hint="add its `key`, or let pgstead create an authority",
        )
    return load_key(authority.key, f"key of certificate authority {request.authority!r}")


def _check_period(request: CertificateRequest, signer: x509.Certificate, now: datetime) -> None:
    # An internal authority has the period of its parent, which is the one that users can replace.
    name = request.authority.removesuffix("/internal")
    if signer.not_valid_before_utc > now:
        raise SpecError(
            f"certificate authority {name!r} is valid only from "
            f"{signer.not_valid_before_utc:%Y-%m-%d %H:%M} UTC",
            hint="check this machine's clock",
        )
    if signer.not_valid_after_utc <= now:
        raise SpecError(
            f"certificate authority {name!r} expired on "
            f"{signer.not_valid_after_utc:%Y-%m-%d %H:%M} UTC",
            hint="replace its certificate by a newer one",
        )


def _authority_identifier(signer: x509.Certificate, by: PrivateKey) -> x509.AuthorityKeyIdentifier:
    subject = extension_of(signer, x509.SubjectKeyIdentifier)
    if subject is None:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(by.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(subject)


def _start_builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: CertificatePublicKeyTypes,
    now: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    """The parts that every certificate has."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - TOLERANCE)
        .not_valid_after(end)
    )


def _subject_name(common_name: str | None, organization: str) -> x509.Name:
    """A subject, without its empty parts. Raises `SpecError` for texts that are not allowed."""
    parts = [(NameOID.ORGANIZATION_NAME, organization), (NameOID.COMMON_NAME, common_name)]
    try:
        return x509.Name([x509.NameAttribute(oid, text) for oid, text in parts if text])
    except ValueError as error:
        raise SpecError(
            f"{common_name!r} of {organization!r} cannot be part of a certificate: {error}",
            hint="a common name and an organization have 64 characters at most",
        ).about(
            "organization", "common_name", value=max(organization, common_name or "", key=len)
        ) from error


def _key_usage(*, signs: bool, enciphers: bool = False) -> x509.KeyUsage:
    """What the key may do: sign certificates, or prove its owner's identity in TLS."""
    return x509.KeyUsage(
        digital_signature=not signs,
        content_commitment=False,
        key_encipherment=enciphers,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _certificate_pem(certificate: x509.Certificate) -> str:

    return certificate.public_bytes(serialization.Encoding.PEM).decode()
