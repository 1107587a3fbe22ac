"""Secrets that this process knows, removed from every text that it shows or keeps."""

from __future__ import annotations

import json
import os
import re
import threading
from collections.abc import Iterable, Iterator

from pgstead.agent.common.urls import url_secrets
from pgstead.passwords import unambiguous

SHORTEST = 6
"""Shorter secrets would blank out ordinary words; they are refused as passwords anyway."""

_VERIFIER = re.compile(r"(SCRAM-SHA-256\$)\d+:[\w+/=]+\$[\w+/=]+:[\w+/=]+")
"""Programs quote the statement that failed, also one with the verifier of a user's own role."""

_PASSWORD = re.compile(r"""(?:password|pwd)\s*=\s*("[^"]*"|'[^']*'|\S+)""", re.IGNORECASE)

_URL_VARIABLE = re.compile(r"_proxy$|^(pip|uv|os)_", re.IGNORECASE)

_known: list[str] = []
"""The longest first, since a secret may hold another one."""

_adding = threading.Lock()
"""Several stacks may be opened at once, and each adds its secrets."""


def remember(secrets: Iterable[str]) -> None:
    """Remove these values from every text from now on, in any quoted form too."""
    spelled = {one for secret in secrets for one in (secret, unambiguous(secret))}
    new = {form for secret in spelled if len(secret) >= SHORTEST for form in _forms(secret)}
    with _adding:
        _known[:] = sorted(new.union(_known), key=len, reverse=True)


def remember_urls(texts: Iterable[str]) -> None:
    """Remove the passwords of the URLs and connection strings among these texts, from now on."""
    for text in texts:
        remember(url_secrets(text.strip()) if ":/" in text else ())
        remember(_PASSWORD.findall(text))


def remember_environment() -> None:
    """Remove the passwords of proxies and package indexes: apt and pip quote the one that fails."""
    remember_urls(value for name, value in os.environ.items() if _URL_VARIABLE.search(name))


def _forms(secret: str) -> Iterator[str]:
    """The secret as it is, and as quoted in JSON, YAML, SQL, postgresql.conf and a shell."""
    yield secret
    for ascii_only in (True, False):
        yield json.dumps(secret, ensure_ascii=ascii_only)[1:-1]
    doubled = secret.replace("'", "''")
    yield doubled
    yield doubled.replace("\\", "\\\\")
    yield secret.replace("'", "'\"'\"'")


def redact(text: str) -> str:
    """`text` with every known secret and every SCRAM verifier replaced by `***`."""
    for secret in _known:
        if secret in text:
            text = text.replace(secret, "***")
    return _VERIFIER.sub(r"\1***", text)
