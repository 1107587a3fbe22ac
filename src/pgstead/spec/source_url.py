"""The URL of a PostgreSQL to follow or to import. No error quotes it: it holds a password."""

from __future__ import annotations

import getopt
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from pgstead.agent.common import urls

__all__ = ["UNQUOTED", "SourceUrl", "libpq_parameters", "may_show_password", "parse_url"]

UNQUOTED = (
    "the login failed. The reason is not shown, since a part of the password may have been read as"
    f" the user or the database; {urls.ESCAPES}"
)
"""In place of libpq's error, if that `may_show_password`."""

_EXAMPLE = "postgresql://postgres:PASSWORD@db1:5432,db2:5432/postgres"
_UNREADABLE = f"expected a URL like {_EXAMPLE}"
_TAKEN = {"host", "port", "user", "password", "dbname", "sslmode"}
_IGNORED = {"target_session_attrs", "connect_timeout", "application_name"}
_VERIFIED, _UNVERIFIED = ("verify-full", "verify-ca"), ("require", "prefer")

_SCHEME = re.compile(
    r"(?:jdbc:|r2dbc:)?(?:postgres(?:ql)?|postgis|pgsql|psql|pg|ecto)(?:[+_]\w+)?://", re.IGNORECASE
)
_SHELL = re.compile(r"""^psql\s|^(?:export\s+)?(?:[A-Z_]+=.*\s)?PG(?:HOST|USER|PASSWORD)=""")
_VARIABLE = re.compile(r"""^(?:export\s+)?[A-Z_]+\s*=\s*(?=['"]|[\w:+]+://|[\w: ]+=|psql\s)""")
_PREFIX = re.compile(r"^(?:pgsql|dbi:pg|pg):(?!//)", re.IGNORECASE)
"""Of PHP's PDO, Perl's DBI and GDAL."""
_HOST_PAIR = re.compile(
    r"(?:^|;)\s*(?:host|server|data source)\s*=\s*[^\s;]*\s*(?:;|$)", re.IGNORECASE
)
_PAIR = re.compile(
    r"\s*([\w ]+)=\s*"
    r"""(?:"((?:[^"]|"")*)"|'((?:[^']|'')*)'|\{((?:[^}]|\}\})*)\}|([^;]*))\s*(?:;+|$)"""
)
_SECRET = re.compile(r"(?:password|pwd)\s*=", re.IGNORECASE)

_PSQL = {"h": "host", "p": "port", "U": "user", "username": "user", "d": "dbname"}
_SYNONYMS = {
    **dict.fromkeys(("server", "datasource"), "host"),
    **dict.fromkeys(("username", "userid", "uid"), "user"),
    **dict.fromkeys(("database", "db", "initialcatalog"), "dbname"),
    "pwd": "password",
    "rootcertificate": "sslrootcert",
    "sslcertificate": "sslcert",
}
_OF_APPLICATIONS = re.compile(
    r"\w*(?:pool|timeout|keepalive|lifetime)\w*|(?:current)?schema|searchpath|connectionlimit"
    r"|driver|encoding|includeerrordetail|persistsecurityinfo|pgbouncer|preparethreshold"
    r"|rewritebatchedinserts|stringtype|targetservertype|trustservercertificate"
)
"""Parameters of other drivers that say neither where the server is nor how to verify it."""


@dataclass(frozen=True, slots=True)
class SourceUrl:
    """A superuser's login. `ca` is the authority of the servers' certificates, in PEM, or empty."""

    hosts: tuple[str, ...]
    port: int
    user: str
    password: str = field(repr=False)
    database: str
    sslmode: str
    ca: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"{','.join(self.hosts)} (port {self.port})"


def libpq_parameters(text: str) -> dict[str, str]:
    """The parameters in a URL, a connection string, or a call of psql. Raises `ValueError`."""
    text = text.strip()
    if not _SHELL.match(text):
        text = _PREFIX.sub("", _unquoted(_VARIABLE.sub("", text)))
    given = _of_shell(text) if _SHELL.match(text) else _of_string(_unquoted(text))
    # An empty value takes the next word for itself, as in `user= password=...`.
    shown = (given.get(key, "") for key in ("host", "port", "user", "dbname"))
    if any(map(_SECRET.search, shown)):
        raise ValueError("the password is a part of another value; is the one before it empty?")
    hosts, ports = given.get("host", "").split(","), given.get("port", "")
    if not re.fullmatch(r"[\d, ]*", ports) or any(re.match(r"[^/@].*@", one) for one in hosts):
        raise ValueError(f"has a malformed host or port; {urls.ESCAPES}")
    return given


def may_show_password(parameters: Mapping[str, str]) -> bool:
    """Whether libpq's errors may: it quotes values, and these read like the rest of a login."""
    others = (value for key, value in parameters.items() if not key.endswith("password"))
    user, database = parameters.get("user", ""), parameters.get("dbname", "")
    return ":" in user or "@" in database or any(map(_SECRET.search, others))


def _unquoted(text: str) -> str:
    return re.sub(r"""^(['"])(.*)\1$""", r"\2", text)


def _of_string(text: str) -> dict[str, str]:
    if scheme := _SCHEME.match(text):
        return _of_url(f"postgresql://{text[scheme.end() :]}")
    return _of_pairs(text) if ";" in text and _HOST_PAIR.search(text) else _of_libpq(text)


def _of_libpq(text: str) -> dict[str, str]:
    import psycopg.conninfo  # noqa: PLC0415 - heavy

    try:
        return {key: str(value) for key, value in psycopg.conninfo.conninfo_to_dict(text).items()}
    except psycopg.Error, UnicodeError:  # libpq's words would quote the password
        raise ValueError(_UNREADABLE) from None


def _of_url(url: str) -> dict[str, str]:
    """Libpq ends a login at its first `@` or `/`, and takes the rest for the host or the port."""
    parts = urls.parse_url(url)
    if {"@", "/"} & set(parts.login):
        raise ValueError(f"has a bare @ or / before its host; {urls.ESCAPES}")
    pairs = [one.partition("=")[::2] for one in parts.query.split("&") if one]
    known = _in_libpqs_terms(
        pairs, may_name=not ("@" in parts.target or _SECRET.search(parts.path))
    )
    query = "&".join(f"{key}={value}" for key, value in known)
    return _of_libpq(url.removesuffix(parts.query) + query)


def _of_pairs(text: str) -> dict[str, str]:
    """`Host=db;Username=me`, as .NET, ODBC and PDO have it."""
    pairs, at = [], 0
    while at < len(text):
        if not (pair := _PAIR.match(text, at)):
            raise ValueError('expected KEY=VALUE; pairs; a value with a ; belongs in "quotes"')
        key, *quoted, bare = pair.groups()
        closed = zip(quoted, "\"'}", strict=True)
        values = (one.replace(sign * 2, sign) for one, sign in closed if one is not None)
        pairs.append((key, next(values) if bare is None else bare.strip()))
        at = pair.end()
    given = dict(_in_libpqs_terms(pairs))
    if "sslmode" in given:
        given["sslmode"] = re.sub("^verify-?", "verify-", given["sslmode"].lower())
    if re.search(r"(?:^|,)(?:[^:,]+|\[.+\]):\d+(?:,|$)", given.get("host", "")):
        places = _of_url(f"postgresql://{given['host']}")
        ports = (one or given.get("port", "") for one in places["port"].split(","))
        given |= {"host": places["host"], "port": ",".join(ports)}
    return given


def _in_libpqs_terms(
    pairs: Iterable[tuple[str, str]], *, may_name: bool = True
) -> Iterator[tuple[str, str]]:
    """An unknown key is not named after a password, whose rest it may be."""
    known = {key.replace("_", ""): key for key in (*_keywords(), "ssl", "requiressl")} | _SYNONYMS
    for key, value in pairs:
        plain = re.sub("[ _]", "", unquote(key)).lower()
        if plain in known:
            yield known[plain], value
        elif not _OF_APPLICATIONS.fullmatch(plain):
            what = key.strip() if may_name and plain.isalnum() else "a parameter"
            raise ValueError(f"has {what}, which libpq lacks; take that out, or quote the password")
        may_name = may_name and not known.get(plain, "").endswith("password")


def _keywords() -> dict[str, str]:
    """Libpq's parameters, each with its environment variable."""
    from psycopg import pq  # noqa: PLC0415 - heavy

    return {
        one.keyword.decode(): (one.envvar or b"").decode() for one in pq.Conninfo.get_defaults()
    }


def _of_shell(text: str) -> dict[str, str]:
    """Variables such as PGHOST, and then perhaps psql with its arguments."""
    try:
        words = [one for one in shlex.split(text) if one != "export"]
        at = words.index("psql") if "psql" in words else len(words)
        variables = dict(one.split("=", 1) for one in words[:at])
        names = ["host=", "port=", "username=", "dbname=", "set=", "password", "no-password"]
        options, rest = getopt.gnu_getopt(words[at + 1 :], "h:p:U:d:wW", names)
    except ValueError, getopt.GetoptError:
        raise ValueError(_UNREADABLE) from None
    if len(rest) > 1:
        raise ValueError("has more than one argument of psql; put the URL in quotes")
    given = {key: variables[name] for key, name in _keywords().items() if name in variables}
    for option, value in (*options, *(("d", one) for one in rest)):
        key = _PSQL.get(option.lstrip("-"), option.lstrip("-"))
        if key == "set" or (key == "dbname" and re.search("=|://", value)):
            given |= _of_string(value)
        elif value:
            given[key] = value
    return given


def parse_url(url: str, ca: str | None = None) -> SourceUrl:
    """Raises `ValueError`."""
    parts = libpq_parameters(url)
    if "sslrootcert" in parts:
        raise ValueError('take sslrootcert out of the URL, and add ca: "${file:PATH}" to `follow`')
    if others := sorted(parts.keys() - _TAKEN - _IGNORED):
        raise ValueError(f"take {', '.join(others)} out of the URL: the members cannot use that")
    hosts = tuple(dict.fromkeys(parts.get("host", "").split(",")))
    ports = {one or "5432" for one in parts.get("port", "").split(",")}
    is_whole = all(re.fullmatch(r"[\w.:-]+", one) for one in hosts) and parts.get("user")
    has_ports = all(one.isdecimal() and 0 < int(one) < 2**16 for one in ports)
    if not (is_whole and has_ports):
        raise ValueError(f"expected a user and hosts, as in {_EXAMPLE}")
    if len(ports) > 1:
        raise ValueError("all hosts of the URL need the same port: Patroni takes only one")
    modes = _VERIFIED if ca else _UNVERIFIED
    mode = parts.get("sslmode", modes[0])
    if mode not in modes:
        raise ValueError(
            f"{'with' if ca else 'without'} `ca`, the URL's sslmode must be {' or '.join(modes)}"
        )
    login = parts["user"], parts.get("password", ""), parts.get("dbname", "postgres")
    return SourceUrl(hosts, int(ports.pop()), *login, mode, ca or "")
