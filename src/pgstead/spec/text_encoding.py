"""Decode a file that a person saved, in the encoding that its first bytes indicate.

Windows' tools write UTF-16, or a mark before UTF-8. Without a mark, a zero byte beside the first
character shows the encoding (YAML 1.2, 5.2), since no text in UTF-8 has one.
"""

from __future__ import annotations

import codecs
import re

__all__ = ["NotText", "decoded"]

_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32-le",  # begins with UTF-16's
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_ZEROS = {
    re.compile(rb"[^\0]\0\0\0"): "utf-32-le",
    re.compile(rb"\0\0\0[^\0]"): "utf-32-be",
    re.compile(rb"[^\0]\0"): "utf-16-le",
    re.compile(rb"\0[^\0]"): "utf-16-be",
}
_DOS_END = re.compile(r"\x1a\s*\Z")
"""Ctrl-Z, with which DOS ended a text; some programs still do."""


class NotText(ValueError):
    """The bytes are not text; `line` says where, counted from 1."""

    def __init__(self, words: str, line: int) -> None:
        super().__init__(words)
        self.line = line


def decoded(content: bytes) -> str:
    """The text, without a mark at its beginning. Raises `NotText`."""
    mark, encoding = _encoding(content)
    content = content[len(mark) :]
    try:
        return _DOS_END.sub("", content.decode(encoding))
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding, "replace").count("\n") + 1
        name = encoding.upper().removesuffix("-LE").removesuffix("-BE")
        told = f", as which it is marked: {error.reason}" if name != "UTF-8" or mark else ""
        raise NotText(f"is not {name} text{told}", line) from None


def _encoding(content: bytes) -> tuple[bytes, str]:
    for mark, encoding in _MARKS.items():
        if content.startswith(mark):
            return mark, encoding
    found = (encoding for zeros, encoding in _ZEROS.items() if zeros.match(content))
    return b"", next(found, "utf-8")
