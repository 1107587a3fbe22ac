"""Reads URLs, which may hold a password. No error quotes one."""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass
from urllib.parse import unquote, unquote_to_bytes

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*(?=://)")
_PARTS = re.compile(r"(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#[^@]*)?")
_LIBPQ_PARTS = re.compile(
    r"(?:([^/?]*|[^/@]*|[^/?@:]*:[^?@]*)@)?([^/?]*)([^?]*)(?:\?([^=@]*(?:=.*)?))?"
)
"""libpq knows no fragment. A password may have bare signs, as long as its end is clear."""
_SERVER = re.compile(r"(?:\[([0-9A-Fa-f:.]+(?:%[\w.%-]+)?)\]|([\w.%~-]*))(?::([0-9]{0,5}))?")
_SECRET_PARAMETER = re.compile(r"[?&]\w*(?:password|secret|token)=([^&]+)", re.IGNORECASE)

ESCAPES = "in a user or password, write @ as %40, / as %2F, ? as %3F, # as %23 and % as %25"


@dataclass(frozen=True, repr=False)
class Url:
    """The parts as they are written, but for `scheme`, which is in lower case.

    `login` is what stands before the `@`. `server` is the host with its port. A URL of PostgreSQL
    may name several servers: `host` and `port` are then those of the first.
    """

    scheme: str
    login: str
    server: str
    host: str
    port: int | None
    path: str
    query: str

    @property
    def user(self) -> str:
        return unquote(self.login.partition(":")[0])

    @property
    def password(self) -> str:
        return unquote(self.login.partition(":")[2])

    @property
    def target(self) -> str:
        """The path with the query."""
        return f"{self.path}?{self.query}" if self.query else self.path

    @property
    def without_login(self) -> str:
        """For a request. Its path and its query may still hold a token."""
        return f"{self.scheme}://{self.server}{self.target}"

    @property
    def basic_authorization(self) -> str | None:
        """The value of HTTP's header `Authorization`, if there is a login."""
        return f"Basic {_basic_token(self.login)}" if self.login else None

    def __repr__(self) -> str:
        """Safe to show, unless the path is the secret, as that of a webhook is."""
        if "@" in self.target:
            # What was taken for the server may be the start of a password with a bare slash.
            return f"{self.scheme}://***"
        login, query = "***@" if self.login else "", "?***" if self.query else ""
        return f"{self.scheme}://{login}{self.server}{self.path}{query}"


def parse_url(text: str) -> Url:
    """Raises `ValueError`, whose message can follow the name of a key."""
    start = _SCHEME.match(text)
    if start is None:
        raise ValueError("must be a URL, which starts with a scheme and ://")
    if not text.isprintable():
        raise ValueError("must not have line breaks or other control characters")
    scheme = start[0].lower()
    is_libpq = scheme.startswith("postgres")
    parts = (_LIBPQ_PARTS if is_libpq else _PARTS).fullmatch(text, start.end() + len("://"))
    if parts is None or (is_libpq and re.search("@.*[/:]", parts[3])):
        raise ValueError(f"has an @ after its host; {ESCAPES}")
    login, server, path, query = parts.groups("")
    addresses = [_address(address) for address in (server.split(",") if is_libpq else [server])]
    return Url(scheme, login, server, *addresses[0], path, query)


def _address(server: str) -> tuple[str, int | None]:
    parts = _SERVER.fullmatch(server)
    if parts is None or (parts[3] and not 0 < int(parts[3]) < 2**16):
        raise ValueError(f"has a malformed host or port; {ESCAPES}")
    return parts[1] or parts[2], int(parts[3]) if parts[3] else None


def _basic_token(login: str) -> str:
    user, _, password = login.partition(":")
    return base64.b64encode(unquote_to_bytes(f"{user}:{password}")).decode()


def safe_url(text: str) -> str:
    """The URL without its login and its query; of a malformed one, only the scheme."""
    try:
        return repr(parse_url(text))
    except ValueError:
        start = _SCHEME.match(text)
        return f"{start[0]}://***" if start else "***"


def url_secrets(text: str) -> list[str]:
    """What has to be hidden of a URL: its passwords as written, decoded, and with their user.

    A malformed URL has its login up to the last `@`. In HTTP, a user without a password is a token.
    """
    try:
        login = parse_url(text).login
    except ValueError:
        login = re.sub("^[^/@]*:/+", "", text).rpartition("@")[0]
    user, _, password = login.partition(":")
    secrets = [password or (user if text.startswith("http") else "")]
    secrets += _SECRET_PARAMETER.findall(text)
    forms = [form for secret in secrets if secret for form in (secret, unquote(secret))]
    if secrets[0] and login.isprintable():
        forms += [login, _basic_token(login)]
    return list(dict.fromkeys(forms))
