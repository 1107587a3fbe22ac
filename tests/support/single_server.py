"""The stack file of the server in `acceptance/single_server`, with passwords as people choose."""

from __future__ import annotations

from typing import Any

from support.stack import Stack

MD5 = "md5" + "0123456789abcdef" * 2
SCRAM = (
    "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
    ":wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
)
PASSWORDS = {
    "mart": "Grüße-2026",
    "decomposed": "Gru\u0308ße\xa0\u2168",
    "prohibited": "Gru\u0308ße\t\u2028 🐘",
    "punctuated": " 'a' \"b\" $$ #c:\\d\\ ",
    "long": "ä" * 2000,
    "md5": MD5,
    "scram": SCRAM,
}
ROLES: dict[str, Any] = {name: {"password": word} for name, word in PASSWORDS.items()}
SERVER = {
    "source": "postgres-server",
    "name": "db",
    "ca": "own",
    "key_length": None,
    "postgres_password": MD5,
    "pooler": {},
    "roles": ROLES,
    "databases": {"mart": {"extensions": ["pg_trgm"]}},
}


def write(stack: Stack, **more: Any) -> None:
    """Write it; `more` replaces keys of the server's module."""
    stack.write(certificate_authorities={"own": {}}, modules={"db": {**SERVER, **more}})
