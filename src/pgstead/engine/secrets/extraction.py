"""Reads secrets back from a rendered file, if they are lost everywhere else.

The same file, rendered now with other secrets, shows where each of them is: between which words,
and after which line. Other parts of the file may have changed since.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import pairwise

from pgstead.machine import replace_tokens

_MARK = re.compile("\0(\\d+)\0")
_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
_BASE64 = r"[A-Za-z0-9+/=\s]+?"
_WORD = r"[\w=-]+"
"""The characters of pgstead's passwords."""


def read_back[T](made: str, texts: Mapping[T, str], there: str) -> dict[T, str]:
    """Find in `there` what is in the places where `made` has the `texts`; skip what is not found.

    `made` may contain tokens (`machine.path`). PEM blocks are found with those that follow them.
    """
    names = list(texts)
    for number, text in enumerate(texts.values()):
        made = made.replace(text.strip(), f"\0{number}\0")
    found: dict[T, str] = {}
    for before, line in pairwise(["", *made.split("\n")]):
        marks = [int(mark[1]) for mark in _MARK.finditer(line)]
        if marks and (seen := re.search(_pattern(before, line, list(texts.values())), there)):
            found |= {names[mark]: seen[f"_{mark}"] for mark in marks}
    return found


def _pattern(before: str, line: str, texts: list[str]) -> str:
    """A regular expression for a line and, if possible, the one before; with a group per text."""
    if not before.strip() or _MARK.search(before):
        return rf"(?m)^{_line(line, texts)}$"
    return rf"(?m)^{_line(before, texts)}\n{_line(line, texts)}$"


def _line(line: str, texts: list[str]) -> str:
    parts = _MARK.split(replace_tokens(line, lambda *_: "\1"))
    return "".join(_group(int(p), texts) if n % 2 else _fixed(p) for n, p in enumerate(parts))


def _fixed(text: str) -> str:
    return re.escape(text).replace("\1", r".*?")


def _group(number: int, texts: list[str]) -> str:
    kind = _BEGIN.match(texts[number].strip())
    if kind is None:
        return rf"(?P<_{number}>{_WORD})"
    words = re.escape(kind[1])
    block = rf"-----BEGIN {words}-----{_BASE64}-----END {words}-----"
    return rf"(?P<_{number}>{block}(?:\s+{block})*)"


def blocks(pem: str) -> Iterator[str]:
    """The single PEM blocks, each with a line break at its end."""
    for found in re.finditer(rf"-----BEGIN [^-]+-----{_BASE64}-----END [^-]+-----", pem):
        yield f"{found[0]}\n"
