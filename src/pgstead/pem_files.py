"""Certificates and keys by a path, without leaving a usable key on a disk."""

from __future__ import annotations

import os
import secrets
import ssl
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def pem_file(text: str) -> Iterator[str]:
    """A path under which `text` can be read by this process while the context lasts.

    Some interfaces take certificates by path only. If it can, the path leads to memory. Otherwise
    it is a file in a private folder, which a kill leaves behind: give keys to `load_key_pair`.
    """
    if sys.platform == "linux" and _has_memory_files():
        with os.fdopen(os.memfd_create("pem"), "wb") as file:
            file.write(text.encode())
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
        return
    with tempfile.TemporaryDirectory(prefix="pgstead-") as folder:
        path = Path(folder, "pem")
        path.touch(mode=0o600)
        path.write_text(text, encoding="utf-8")
        yield str(path)


def load_key_pair(context: ssl.SSLContext, certificate: str, key: str) -> None:
    """Have a TLS context present that certificate. Raises `ssl.SSLError` for unusable texts.

    Without files in memory, the key is encrypted with a password that only this call knows.
    """
    password = secrets.token_hex(32).encode()
    if not _has_memory_files():
        key = _encrypted(key, password)
    with pem_file(f"{certificate}\n{key}") as path:
        context.load_cert_chain(path, password=password)


def _has_memory_files() -> bool:
    """Builds of Python for old C libraries lack the call on Linux, too."""
    return sys.platform == "linux" and hasattr(os, "memfd_create")


def _encrypted(key: str, password: bytes) -> str:
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - start-up time
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    try:
        loaded = serialization.load_pem_private_key(key.encode(), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        # Not chained: the parser's error may quote parts of the key.
        raise ssl.SSLError("the private key cannot be read") from None
    encryption = serialization.BestAvailableEncryption(password)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return loaded.private_bytes(pem, form, encryption).decode()
