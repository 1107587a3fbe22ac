"""Passwords of PostgreSQL's roles: which ones can be used, and which spellings are the same."""

from __future__ import annotations

import re
import stringprep
import unicodedata

_PROHIBITED = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)

_SOFT_HYPHEN = "\xad"
"""SASLprep drops it."""

_MISREAD = re.compile(r"\Am(?=d5[0-9a-f]{32}\Z)|\AS(?=CRAM-SHA-256\$)|\$(?=\$)")
"""PostgreSQL and PgBouncer take a password that looks like a hash for one. Patroni's bootstrap puts
passwords into a block `DO $$ ... $$` (`create_or_update_role`)."""

POOLER_BYTES = 995
"""PgBouncer 1.18 stops reading its auth_file at a longer password (MAX_PASSWORD)."""


def is_one_line(password: str) -> bool:
    """Whether a password file can hold it."""
    return not re.search(r"[\r\n]", password)


def check(password: str) -> None:
    """Like `check_any`, for a password that pgstead writes to password files."""
    if not is_one_line(password):
        raise ValueError("must be one line: a password file cannot hold a line break")
    check_any(password)


def check_any(password: str) -> None:
    """Raise `ValueError`, without the password, if PostgreSQL does not take it."""
    if "\0" in password:
        raise ValueError("must not have a NUL character: PostgreSQL takes none")
    if re.search(r"[\ud800-\udfff]", password):
        raise ValueError("must be text in UTF-8")


def prepared(password: str) -> str:
    """The text that PostgreSQL and libpq hash: SASLprep (RFC 4013), as in their saslprep.c.

    Unlike the RFC, they look for prohibited characters before they normalize, and take a password
    that has some as it is.
    """
    mapped = "".join(
        " " if stringprep.in_table_c12(one) else "" if stringprep.in_table_b1(one) else one
        for one in password
    )
    if not mapped or any(table(one) for one in mapped for table in _PROHIBITED):
        return password
    right_to_left = list(map(stringprep.in_table_d1, mapped))
    if any(right_to_left) and (
        any(map(stringprep.in_table_d2, mapped)) or not (right_to_left[0] and right_to_left[-1])
    ):
        return password
    return unicodedata.normalize("NFKC", mapped)


def unambiguous(password: str) -> str:
    """The same password, spelled so that initdb, Patroni and PgBouncer do not misread it.

    Most stay as they are. So do those that have no other spelling: see `check_own`.
    """
    spelled = _MISREAD.sub(rf"\g<0>{_SOFT_HYPHEN}", password)
    return spelled if spelled != password and prepared(spelled) == prepared(password) else password


def check_own(password: str) -> None:
    """Like `check`, for a role whose password is in the servers' own files."""
    check(password)
    if _MISREAD.search(unambiguous(password)):
        raise ValueError(
            "would be misread by the servers: with two dollar signs in a row, or SCRAM-SHA-256$ at"
            " its start, it must have no emoji, control characters or right-to-left letters"
        )


def check_pooler(password: str) -> None:
    """Like `check_own`, for the connection pooler's role."""
    check_own(password)
    if len(unambiguous(password).replace('"', '""').encode()) > POOLER_BYTES:
        raise ValueError(f"must have at most {POOLER_BYTES} bytes: PgBouncer reads no more")
