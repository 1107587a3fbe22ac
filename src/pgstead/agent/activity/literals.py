"""Takes the literals and comments out of a statement, so that it can be stored.

The tokens are those of PostgreSQL's scan.l. Where it is not certain how the server has read a text,
the rest of the text is dropped.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

LONGEST_STATEMENT = 500
"""Characters that are kept."""

_LETTER = r"A-Za-z_\x80-\U0010ffff"
_TAG_LETTER = r"A-Za-z_\x80-\ufffc"
"""U+FFFD stands for any invalid byte, so two tags with it may only seem to be the same."""

_TOKEN = re.compile(
    rf"""
      (?P<space> [ \t\n\r\f\v]+ | --[^\n\r]* )
    | (?P<comment> /\* )
    | (?P<literal>
          (?:[bBeEnNxX]|[uU]&)? ' (?:[^'\\]|''|\\[^'])* '(?!')
        | (?P<tag> \$ (?:[{_TAG_LETTER}][{_TAG_LETTER}0-9]*)? \$ ) .*? (?P=tag)
        | [$.]?[0-9] (?:[eE][-+][0-9]|[{_LETTER}0-9.])* (?![{_LETTER}0-9.$])
        | (?ai:true|false) (?![{_LETTER}0-9$]) )
    | (?P<kept> [{_LETTER}][{_LETTER}0-9$]* | "[^"]*" | [^'"$0-9] )
    """,
    re.VERBOSE | re.DOTALL,
)
"""A string with a backslash before a quote is no token: whether it ends there depends on the
session's `standard_conforming_strings`, which another session cannot see."""

_COMMENT_MARK = re.compile(r"/\*|\*/")

_BARE_VALUE = re.compile(
    r"""((?:^|;)\ ?(?:
        (?:(?:alter|create)\b[^;]*?\b)? set\ (?:local\ |session\ )?[^ =;]+ (?:\ ?=|\ to\b)
      | (?:alter|create)\ (?:role|user|group)\b[^;]*?\bpassword\b
    )).*""",
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
"""A setting's value needs no quotes, and a password may lack them by mistake."""

_SIGN = re.compile(r"([-+*/<>=(,\[] ?)-\?")
_LIST = re.compile(r"\?(?: ?, ?\?)+")
_ROWS = re.compile(r"(\([?,. ]+\))(?: ?, ?\([?,. ]+\))+")


def without_literals(statement: str) -> str:
    """The statement on one line, with `?` for each literal and parameter, and with short lists.

    So its text in pg_stat_activity gives the same result as that in pg_stat_statements.
    """
    text = " ".join("".join(_tokens(statement)).split())
    text = _BARE_VALUE.sub(r"\1 ?", text)
    text = _ROWS.sub(r"\1, ...", _LIST.sub("?, ...", _SIGN.sub(r"\1?", text)))
    text = text.rstrip("; ")
    return f"{text[:LONGEST_STATEMENT]}..." if text[LONGEST_STATEMENT:] else text


def _tokens(statement: str) -> Iterator[str]:
    position = 0
    while position < len(statement):
        token = _TOKEN.match(statement, position)
        if token is None:
            yield "? ..."
            return
        position = token.end()
        if token["comment"]:
            position = _end_of_comment(statement, position)
        yield token["kept"] or ("?" if token["literal"] else " ")


def _end_of_comment(statement: str, position: int) -> int:
    depth = 1
    for mark in _COMMENT_MARK.finditer(statement, position):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(statement)
