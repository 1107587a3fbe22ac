"""Names and statements from a server, made safe to show; and figures in words."""

from __future__ import annotations

import codecs
import re
from functools import cache

from pgstead.redaction import redact

HIDDEN = "***"

_UNPRINTABLE = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]",
)
"""What steers a terminal, or turns the direction of writing."""

_SETS_PASSWORD = re.compile(
    r"\b(?:create|alter)\s+(?:role|user|group|subscription|server)\b|\bdblink", re.IGNORECASE
)
_PASSWORD = re.compile(r"password\b", re.IGNORECASE)
_VALUES = re.compile(
    r"""
      (password(?!')"?\s*+[=:]?\s*+) (?: e'(?:[^'\\]|\\.?|'')*'? | (?:u&)?'(?:[^']|'')*'? )
    | (password"\s*:\s*) "(?:[^"\\]|\\.?)*"?
    | (password=) (?!\$\d) [^\s'&]+
    | (://[^\s:/@']*:) [^\s@']++ (?=@|$)
    """,
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
"""A password's value in SQL, JSON, a connection string or a URI; the server may have cut it off."""


@cache
def _codec(encoding: bytes) -> str:
    """Python's name of a server encoding; SQL_ASCII is any bytes, and most often UTF-8."""
    try:
        return codecs.lookup(encoding.decode().replace("WIN", "cp").replace("KOI8", "koi8_")).name
    except LookupError:
        return "utf-8"


def decoded(value: bytes | None, encoding: bytes | None = None) -> str:
    """The text, with an escape for each byte that its encoding does not have."""
    return (value or b"").decode(_codec(encoding or b"UTF8"), "backslashreplace")


def printable(text: str, keep: str = "") -> str:
    """The text with an escape for each control character, other than those to `keep`."""
    return _UNPRINTABLE.sub(lambda one: one[0] if one[0] in keep else ascii(one[0])[1:-1], text)


def name(value: bytes | None, encoding: bytes | None = None) -> str:
    """A name that any user of the server may have chosen."""
    return printable(decoded(value, encoding))


def statement(value: bytes | None, encoding: bytes | None = None) -> str:
    """A statement without the passwords that can be recognised in it."""
    text = redact(decoded(value, encoding))
    # Such a statement may be quoted within another one, so nobody knows where the value ends.
    if (sets := _SETS_PASSWORD.search(text)) and (word := _PASSWORD.search(text, sets.end())):
        text = f"{text[: word.end()]} {HIDDEN}"
    text = _VALUES.sub(lambda one: f"{one[one.lastindex or 0]}{HIDDEN}", text)
    return printable(text.replace("\r\n", "\n"), keep="\n\t")


def duration(seconds: float) -> str:
    """From `0.05 ms` to `12 d`."""
    for unit, length in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    value, unit = (seconds, "s") if seconds >= 1 else (seconds * 1000, "ms")
    digits = 0 if value >= 10 or not value else 1 if value >= 1 else 2  # noqa: PLR2004
    return f"{value:.{digits}f} {unit}"


def rounded(number: int) -> str:
    """A count in at most five characters: `9,999`, `31k`, `3.4M`."""
    for unit, size in (("G", 10**9), ("M", 10**6)):
        if number >= size:
            return f"{number / size:.{int(number < 10 * size)}f}{unit}"
    return f"{number:,}" if number < 10**4 else f"{number / 1000:.0f}k"


def percent(share: float) -> str:
    """`12%`; what is not nothing is never `0%`."""
    return "<1%" if 0 < share < 0.01 else f"{share:.0%}"  # noqa: PLR2004
