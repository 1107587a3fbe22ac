"""Takes the literals and comments out of a statement, so that it can be stored.

The tokens are those of PostgreSQL's scan.l. Where it is not certain how the server has read a text,
the rest of the text is dropped.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

LONGEST_STATEMENT = 500
"""Characters that are kept."""

LONGEST_QUERY = 4096
"""Characters that are read from the server."""

_CUT = " ..."
"""Ends a text whose rest is unknown. The dots of a shortened list follow a comma."""

_LETTER = r"A-Za-z_\x80-\U0010ffff"
_TAG_LETTER = r"A-Za-z_\x80-\ufffc"
"""U+FFFD stands for any invalid byte, so two tags with it may only seem to be the same."""

_PREFIX = r"(?:[bBeEnNxX]|[uU]&)"

_TOKEN = re.compile(
    rf"""
      (?P<space> [ \t\n\r\f\v]+ | --[^\n\r]* )
    | (?P<comment> /\* )
    | (?P<literal>
          {_PREFIX}? ' (?:[^'\\]|''|\\[^'])* '(?!')
        | (?P<tag> \$ (?:[{_TAG_LETTER}][{_TAG_LETTER}0-9]*)? \$ ) .*? (?P=tag)
        | [$.]?[0-9] (?:[eE][-+][0-9]|[{_LETTER}0-9.])* (?![{_LETTER}0-9.$])
        | (?ai:true|false) (?![{_LETTER}0-9$]) )
    | (?! {_PREFIX}' ) (?P<kept> [{_LETTER}][{_LETTER}0-9$]* | "[^"]*" | [^'"$0-9] )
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
_LAST_WORD = re.compile(r"\b\w+&?$")


def without_literals(statement: str, *, is_cut: bool = False) -> str:
    """The statement on one line, with `?` for each literal and parameter, and with short lists.

    So its text in pg_stat_activity gives the same result as that in pg_stat_statements.
    """
    text = " ".join("".join(_tokens(statement)).split())
    text = _BARE_VALUE.sub(r"\1 ?", text)
    text = _ROWS.sub(r"\1, ...", _LIST.sub("?, ...", _SIGN.sub(r"\1?", text)))
    text = text.rstrip("; ")
    if is_cut:
        text = _certain_part(text) + _CUT
    return f"{text[:LONGEST_STATEMENT]}..." if text[LONGEST_STATEMENT:] else text


def _certain_part(text: str) -> str:
    """What the whole statement's text begins with too, wherever in a word or a list it was cut."""
    text = _LAST_WORD.sub("", text)
    end = len(text.rstrip("?,.()-/& "))
    return text[: text.find("?", end) + 1 or end]


def whole_texts(texts: Iterable[str]) -> dict[str, str]:
    """For each text that was cut, the other one that continues it, if there is exactly one.

    pg_stat_activity has only a statement's first bytes, while pg_stat_statements has all of it.
    """
    wholes: dict[str, str] = {}
    kept: list[str] = []
    for text in sorted(texts, key=lambda text: (_was_cut(text), -len(text), text)):
        beginning = text.removesuffix(_CUT) if _was_cut(text) else ""
        longer = [other for other in kept if other.startswith(beginning)] if beginning else []
        if len(longer) == 1:
            wholes[text] = longer[0]
        else:
            kept.append(text)
    return wholes


def _was_cut(text: str) -> bool:
    return text.endswith(_CUT) and not text.endswith(f",{_CUT}")


def _tokens(statement: str) -> Iterator[str]:
    position = 0
    while position < len(statement):
        token = _TOKEN.match(statement, position)
        if token is None:
            yield _CUT if statement[position] == '"' else f"?{_CUT}"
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
