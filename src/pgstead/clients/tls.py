"""TLS from PEM texts in memory: nothing secret stays on a disk."""

from __future__ import annotations

import ssl
import threading
from functools import lru_cache

from pgstead.agent.certificates.presented import unverifying_context
from pgstead.errors import ClientError
from pgstead.membership import TlsClient
from pgstead.pem_files import load_key_pair

_MAKING = threading.Lock()


def client_context(client: TlsClient) -> ssl.SSLContext:
    """A TLS context that trusts the client's authority alone and presents its certificate.

    Raises `ClientError` if a text is no PEM, or certificate and key do not match.
    """
    with _MAKING:  # threads that begin together would each make their own
        return _context(client)


@lru_cache(maxsize=64)
def _context(client: TlsClient) -> ssl.SSLContext:
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Python's servers, such as Patroni's, take this curve only, and let clients that begin with
        # another one begin again. Every TLS 1.3 server has it (RFC 8446, 9.1).
        context.set_ecdh_curve("prime256v1")
        context.load_verify_locations(cadata=client.ca)
        if client.certificate or client.key:
            load_key_pair(context, client.certificate, client.key)
    except (ssl.SSLError, ValueError) as error:
        raise ClientError(
            f"the operator's certificate cannot be used: {error}",
            hint="see the certificates in the stack's materials",
        ) from None
    return context


@lru_cache(maxsize=64)
def unverified_context(client: TlsClient | None) -> ssl.SSLContext:
    """A context only to read a server's certificate. Raises `OSError` for an unusable `client`."""
    context = unverifying_context()
    if client is not None and client.certificate:
        load_key_pair(context, client.certificate, client.key)
    return context
