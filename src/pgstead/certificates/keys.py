"""Creates private keys, and reads and writes them as PKCS #8 PEM."""

from __future__ import annotations

from functools import lru_cache

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from pgstead.certificates.types import KeyKind
from pgstead.errors import SpecError

PrivateKey = (
    ec.EllipticCurvePrivateKey
    | rsa.RSAPrivateKey
    | ed25519.Ed25519PrivateKey
    | ed448.Ed448PrivateKey
)


def make_key(kind: KeyKind) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    """A new private key from the operating system's random source."""
    if kind == "ecdsa-p256":
        return ec.generate_private_key(ec.SECP256R1())
    return rsa.generate_private_key(public_exponent=65537, key_size=int(kind.split("-")[1]))


def derive_key(parent: PrivateKey, purpose: bytes) -> ec.EllipticCurvePrivateKey:
    """A P-256 key that follows from `parent` and `purpose`, and reveals nothing about `parent`."""
    if isinstance(parent, ec.EllipticCurvePrivateKey):
        secret = b"%x" % parent.private_numbers().private_value
    elif isinstance(parent, rsa.RSAPrivateKey):
        secret = b"%x" % parent.private_numbers().d
    else:
        secret = parent.private_bytes_raw()
    # 64 bits more than the order has, so that the remainder is uniform (FIPS 186-5, A.2.1).
    number = int.from_bytes(HKDF(hashes.SHA256(), 40, salt=None, info=purpose).derive(secret))
    curve = ec.SECP256R1()
    return ec.derive_private_key(number % (curve.group_order - 1) + 1, curve)


def key_pem(key: PrivateKey) -> str:
    """The key as unencrypted PKCS #8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    ).decode()


@lru_cache(maxsize=64)
def load_key(pem: str, what: str) -> PrivateKey:
    """Read a private key. Raises `SpecError`; `what` is the key's name in it."""
    try:
        key = serialization.load_pem_private_key(pem.encode(), password=None)
    except TypeError as error:
        raise SpecError(
            f"the {what} is encrypted with a passphrase",
            hint="decrypt it first, e.g. `openssl pkey -in FILE -out FILE.plain`",
        ) from error
    except ValueError, UnsupportedAlgorithm:
        # Not chained: the parser's error may quote parts of the key.
        raise SpecError(
            f"the {what} is not a private key in PEM",
            hint="it should start with a line like `-----BEGIN PRIVATE KEY-----`",
        ) from None
    if not isinstance(key, PrivateKey):
        raise SpecError(
            f"the {what} is of a kind that cannot sign certificates",
            hint="use an RSA, EC (P-256, P-384, P-521) or Ed25519 key",
        )
    return key


def signature_hash(key: PrivateKey) -> hashes.SHA256 | None:
    """The hash for signatures by `key`; the Edwards curves have their own."""
    if isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey):
        return None
    return hashes.SHA256()


def key_kind(public: object) -> str:
    """The name of a public key's algorithm, as in `KeyKind`."""
    if isinstance(public, rsa.RSAPublicKey):
        return f"rsa-{public.key_size}"
    if isinstance(public, ec.EllipticCurvePublicKey):
        return "ecdsa-p256" if public.curve.name == "secp256r1" else f"ecdsa-{public.curve.name}"
    return type(public).__name__.removesuffix("PublicKey").lower()
