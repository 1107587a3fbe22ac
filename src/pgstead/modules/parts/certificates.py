"""Issue certificates for modules, and write them to files."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from typing import Annotated, Literal, cast

from pydantic import AfterValidator, Field

from pgstead.certificates import Authority, CertificateRequest, KeyKind, KeyPair
from pgstead.certificates.types import LIFETIME_HOURS, RESERVE_HOURS
from pgstead.errors import SpecError
from pgstead.machine import File, OnChange, path
from pgstead.membership import TlsClient
from pgstead.modules.base import Context
from pgstead.modules.parts.model import Hours, reveal
from pgstead.spec import Model, Secret
from pgstead.spec.models import is_address

MONTH = 30 * 24
YEAR = 365 * 24
LONG = 10 * YEAR


def _no_pem(name: str) -> str:
    if "-----BEGIN" in name:
        raise ValueError(
            "takes the name of an authority, or {key, certificate}, but not PEM itself"
        )
    return name


AuthorityName = Annotated[str, AfterValidator(_no_pem)]
"""Errors show an unknown name, so it must not be a private key."""


class SigningAuthority(Model):
    """A certificate authority that the stack file gives."""

    key: Secret = Field(description="Private key that signs, in PEM.")
    key_algorithm: str = Field(
        default="",
        description=(
            "Kind of the key, e.g. RSA or ECDSA; it has no effect, since the kind is read from"
            " the key."
        ),
    )
    certificate: str = Field(description="Certificate of the authority, in PEM.")


class Issuing(Model):
    """Variables of a module that has its certificates issued."""

    ca: AuthorityName | SigningAuthority | None = Field(
        default=None,
        description=(
            "Authority that signs the certificates: the name of one in"
            " certificate_authorities, or your own as {key, certificate}."
        ),
    )
    organization: str = Field(
        default="pgstead", min_length=1, description="Organization in the certificates."
    )
    certificate_validity_period: Hours = Field(
        default=LIFETIME_HOURS, description="How long a certificate is valid, in hours."
    )
    certificate_early_renewal_period: Hours | None = Field(
        default=None,
        description=(
            "How long before its end a certificate is renewed, in hours. By default 3 years"
            " and 90 days; 30 days for one that is valid for less than 4 years."
        ),
    )
    key_length: Literal[2048, 3072, 4096] | None = Field(
        default=None,
        description="Length of the RSA keys in bits; without one, keys are ECDSA P-256.",
    )

    @property
    def early_renewal(self) -> int:
        """How long before its end a certificate is renewed, in hours."""
        lasts = self.certificate_validity_period >= LIFETIME_HOURS
        return self.certificate_early_renewal_period or (RESERVE_HOURS if lasts else MONTH)


def issue(
    context: Context,
    variables: Issuing,
    what: str,
    *,
    common_name: str | None,
    hosts: Iterable[str] = (),
    server: bool = False,
    client: bool = False,
) -> KeyPair:
    """The certificate `<module>/<what>`, signed by the variables' authority.

    One that a `client` shows is signed by the internal authority, if there is one.

    `hosts` are addresses and names alike; a host's address brings its private one and its DNS name
    along. Raises `SpecError` for an unknown authority.
    """
    given, facts = tuple(hosts), context.facts
    addresses = [one for one in given if is_address(one)]
    others = (*map(facts.private_address, addresses), *map(facts.dns_name, addresses))
    hosts = tuple(dict.fromkeys((*given, *filter(None, others))))
    signer = _for_clients if client else _authority
    request = CertificateRequest(
        name=f"{context.module}/{what}",
        authority=signer(context, variables.ca),
        common_name=common_name,
        organization=variables.organization,
        addresses=tuple(host for host in hosts if is_address(host)),
        names=tuple(host for host in hosts if not is_address(host)),
        server=server,
        client=client,
        validity_hours=variables.certificate_validity_period,
        early_renewal_hours=variables.early_renewal,
        key=_key_kind(variables.key_length),
    )
    with _about_authority(context, variables.ca):
        return context.materials.certificate(request)


def operator(context: Context, variables: Issuing, server: KeyPair | None = None) -> TlsClient:
    """The certificate with which pgstead itself reaches the `server`, and others of its authority.

    It has no common name: etcd would take one for its user.
    """
    name = _authority(context, variables.ca)
    pair = context.materials.certificate(
        CertificateRequest(
            name=f"{name}/operator",
            authority=_for_clients(context, variables.ca),
            common_name=None,
            organization="pgstead",
            server=False,
            client=True,
        )
    )
    return TlsClient(ca=(server or pair).ca, certificate=pair.certificate, key=pair.key)


def tls_files(
    folder: str, texts: Mapping[str, str], *, owner: str, service: str | None
) -> tuple[File, ...]:
    """Certificates and keys as files in a folder, from `{name: PEM}`; private keys are secret.

    A change needs only a reload: these servers read certificates again without a restart.
    """
    return tuple(
        File(
            path=f"{folder}/{name}",
            content=text if text.endswith("\n") else f"{text}\n",
            mode=0o644 if name.endswith(".crt") else 0o600,
            owner=owner,
            secret=not name.endswith(".crt"),
            on_change=OnChange.RELOAD,
            service=service,
        )
        for name, text in texts.items()
    )


def server_files(
    folder: str, pair: KeyPair, *, owner: str, service: str | None
) -> tuple[File, ...]:
    """A server's certificate, its key and its authority as files in a folder."""
    texts = {"ca.crt": pair.ca, "server.crt": pair.certificate, "server.key": pair.key}
    return tls_files(folder, texts, owner=owner, service=service)


def tls_paths(folder: str) -> dict[str, str]:
    """The paths of `server_files`, for a template."""
    names = {"ca": "ca.crt", "certificate": "server.crt", "key": "server.key"}
    return {key: path(f"{folder}/{name}") for key, name in names.items()}


def lifetime_cautions(variables: Issuing) -> Iterator[str]:
    """A warning about certificates that are valid for too long."""
    if variables.ca is not None:
        yield from too_long("certificate_validity_period", variables.certificate_validity_period)


def too_long(variable: str, hours: int) -> Iterator[str]:
    """A warning if that variable lets certificates be valid for too many hours."""
    if hours > LONG:
        yield (
            f"{variable} is {hours // YEAR} years: a stolen key stays good for as long."
            f" {LIFETIME_HOURS} (four years) is enough, since `up` renews certificates without a"
            " restart."
        )


def identity(context: Context, ca: str | SigningAuthority) -> str:
    """The same text for an authority, whether a module gives it by name or by its certificate."""
    source = context.authorities.get(ca) if isinstance(ca, str) else ca
    return str(ca) if source is None or isinstance(source, int) else source.certificate.strip()


def has_internal(context: Context, ca: str | SigningAuthority | None) -> bool:
    """Whether an internal authority signs for the servers' own clients.

    Once it does, it stays: running servers could not go back to `ca` all at once.
    """
    if ca is None:
        return False
    key = f"internal/{_authority(context, ca)}"
    if identity(context, ca) not in context.with_internal and not context.materials.recall(key):
        return False
    context.materials.remember(key, "yes")
    return True


def _for_clients(context: Context, ca: str | SigningAuthority | None) -> str:
    name = _authority(context, ca)
    return context.materials.internal_authority(name) if has_internal(context, ca) else name


def _authority(context: Context, ca: str | SigningAuthority | None) -> str:
    if isinstance(ca, SigningAuthority):
        given = Authority(certificate=ca.certificate, key=reveal(ca.key))
        name = f"given-{sha256(ca.certificate.strip().encode()).hexdigest()[:12]}"
        with _about_authority(context, ca):
            context.materials.authority(name, given)
        return name
    if ca is None or ca not in context.authorities:
        raise SpecError(
            f"there is no certificate authority {ca!r}",
            hint=f"Declare it: certificate_authorities: {{{ca}: {{}}}}",
        ).about(f"modules.{context.module}.ca")
    with _about_authority(context, ca):
        context.materials.authority(ca, context.authorities[ca])
    return ca


@contextmanager
def _about_authority(context: Context, ca: str | SigningAuthority | None) -> Iterator[None]:
    try:
        yield
    except SpecError as error:
        named = isinstance(ca, str)
        error.about(f"certificate_authorities.{ca}" if named else f"modules.{context.module}.ca")
        raise


def _key_kind(length: int | None) -> KeyKind:
    return "ecdsa-p256" if length is None else cast("KeyKind", f"rsa-{length}")
