"""What a report leaves out of a stack file and of the servers' logs."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from pgstead.agent.common.urls import parse_url
from pgstead.operations.monitoring.logs import Line
from pgstead.spec.loader import written_tree
from pgstead.spec.source import Tree
from pgstead.spec.writer import dump

HIDDEN = "***"

_SECRET_KEY = re.compile(
    r"pass|pwd|secret|token|key|webhook|heartbeat|alertmanager|^(value|url)$", re.IGNORECASE
)
"""It also fits names that the user chooses, such as those of PostgreSQL's parameters."""

_REFERENCE = re.compile(r"\$\{((env|file):|(modules|passwords)\.)[\w./~-]+\}")
_NAME = re.compile(r"[\w.-]+")
_PLAIN = re.compile(r"[\w ./:,*+%~-]{0,100}")
"""A text with no room for a literal, an assignment or a login."""

_LARGEST_PORT = 65535


def masked_stack_file(file: Path, *, is_valid: bool) -> str:
    """The stack file as YAML, without comments, secrets and statements. Raises `SpecError`.

    In a file with errors a secret may stand anywhere, so only its keys and small numbers are kept.
    """
    return dump(_masked(written_tree(file), is_valid=is_valid))


def _masked(tree: Tree, *, is_valid: bool, is_secret: bool = False) -> Tree:
    if isinstance(tree, bool | None) or _REFERENCE.fullmatch(str(tree)):
        return tree
    if isinstance(tree, dict) and (is_valid or not is_secret):
        return {
            key: _masked(value, is_valid=is_valid, is_secret=bool(_SECRET_KEY.search(key)))
            for key, value in tree.items()
            if is_valid or (value is not None and _NAME.fullmatch(key))
        }
    if is_secret:
        return HIDDEN
    if isinstance(tree, list):
        return [_masked(item, is_valid=is_valid) for item in tree]
    if not is_valid:
        return tree if isinstance(tree, int) and tree <= _LARGEST_PORT else HIDDEN
    return _masked_text(tree) if isinstance(tree, str) else tree


def _masked_text(text: str) -> str:
    if "://" not in text:
        return text if _PLAIN.fullmatch(text) else HIDDEN
    try:
        url = parse_url(text)
    except ValueError:
        return HIDDEN
    has_more = url.login or url.query or url.path.strip("/")
    server = url.server if "@" not in url.target else ""
    return f"{url.scheme}://{server}/{HIDDEN}" if has_more else text


_QUOTES_DATA = re.compile(
    r"\b(?:STATEMENT|QUERY|DETAIL|CONTEXT):  "
    r"|\bLOG:  (?:duration: \S+ ms  )?(?:statement|execute|parse|bind|plan|AUDIT|cron job)\b"
    r"|\b(?:ERROR|FATAL|WARNING):  .*?(?=: \"| at or near |value \"|')"
)
"""What precedes a statement or a value in a line of PostgreSQL's log."""


def without_statements(lines: Iterable[Line]) -> Iterator[Line]:
    """Each line is cut where PostgreSQL begins to quote.

    A message's further lines are left out. They begin with a tab, or in a journal with blanks.
    """
    for line in lines:
        if not line.text[:1].isspace():
            quote = _QUOTES_DATA.search(line.text)
            yield (
                replace(line, text=f"{line.text[: quote.end()].rstrip()} {HIDDEN}")
                if quote
                else line
            )
