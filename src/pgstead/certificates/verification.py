"""Asks OpenSSL whether it accepts a certificate, by a TLS handshake in memory.

From Python 3.13 on, Patroni verifies strictly, by the rules of RFC 5280. A certificate authority
from a plain `openssl req -x509` breaks them, since it has no key usage.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from dataclasses import replace

from pgstead.certificates.inspection import read
from pgstead.certificates.signing import issue, restate_authority
from pgstead.certificates.types import Authority, CertificateRequest, KeyPair
from pgstead.pem_files import load_key_pair

_STRICT = ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
"""As in `ssl.create_default_context` of Python 3.13, and in urllib3 there."""

_NO_CHECK_TIME = 0x200000
"""From OpenSSL's x509_vfy.h. Expiry has its own warnings."""

_FLIGHTS = 3
"""After so many exchanges, each side of a handshake has seen the other's certificate."""


def rejection(pair: KeyPair, *, strict: bool, client: bool = False) -> str:
    """OpenSSL's reason against a server's or a client's certificate; empty if it has none.

    It trusts `pair.ca`, and checks neither host names nor dates. Texts that it cannot load are
    left to the servers to report.
    """
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client_context.check_hostname = False
    verifier = server_context if client else client_context
    client_context.verify_mode = ssl.CERT_NONE
    verifier.verify_mode = ssl.CERT_REQUIRED
    verifier.verify_flags |= _NO_CHECK_TIME | (_STRICT if strict else 0)
    try:
        verifier.load_verify_locations(cadata=pair.ca)
        for context in (client_context, server_context):
            load_key_pair(context, pair.certificate, pair.key)
        _shake_hands(client_context, server_context)
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    except ssl.SSLError, ValueError, TypeError:
        return ""
    return ""


def _shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> None:
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, True)
    for end in ends * _FLIGHTS:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def for_strict_verifiers(authority: Authority, request: CertificateRequest) -> str:
    """The authority's certificate, restated if only strict verification rejects what it signs."""
    begin = read(authority.certificate).not_before
    sample = issue(replace(request, key="ecdsa-p256"), authority, now=begin)
    if rejection(sample, strict=True) and not rejection(sample, strict=False):
        return restate_authority(authority)
    return authority.certificate
