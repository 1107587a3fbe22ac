"""The part of the backup program that a machine gets with `delivery: user_data`.

OpenStack accepts 64 kB of user data, and each change to it replaces the machine. So this part has
no comments, and only the verbs that the machine calls by itself. The check of backups does not fit.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from itertools import accumulate

VERBS = ("backup", "closed", "copy", "look", "missed", "ready")

_TABLE = re.compile(r"(?<=^VERBS: ).*?^}", re.MULTILINE | re.DOTALL)
_ENTRY = re.compile(r'^    "([\w-]+)": .*\n', re.MULTILINE)
_TEXT = re.compile(r"""#[^\n]*|"{3}.*?"{3}|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'""", re.DOTALL)
"""A comment or a string. `tokenize` splits f-strings in some versions of Python only."""
_SPACES = re.compile(r' ?([^\w "]) ?')


@cache
def resident(program: str, also: tuple[str, ...] = ()) -> str:
    """The program without other verbs, and without what only those use."""
    verbs = (*VERBS, *also)
    text = _TABLE.sub(
        lambda table: _ENTRY.sub(lambda one: one[0] if one[1] in verbs else "", table[0]), program
    )
    lines = text.splitlines(keepends=True)
    pieces = ("".join(_code(one, lines)) for one in _needed(ast.parse(text).body))
    return "".join(dict.fromkeys(pieces))  # the joined files repeat their imports


@cache
def bare(program: str) -> str:
    """Any program without comments, docstrings, layout and the annotations of its functions."""
    lines = program.encode().splitlines(keepends=True)
    starts = [0, *accumulate(map(len, lines))]
    code, cuts = bytearray(program.encode()), []

    def end(node: ast.expr) -> int:
        return starts[(node.end_lineno or 1) - 1] + (node.end_col_offset or 0)

    for node in ast.walk(ast.parse(program)):
        if isinstance(node, ast.arg) and node.annotation:
            begin = starts[node.lineno - 1] + node.col_offset + len(node.arg)
            cuts.append((begin, end(node.annotation)))
        elif isinstance(node, ast.FunctionDef) and node.returns:
            cuts.append((code.rindex(b" -> ", 0, end(node.returns)), end(node.returns)))
    for begin, stop in sorted(cuts, reverse=True):
        del code[begin:stop]
    text = code.decode()
    kept = (one for one in ast.parse(text).body if not _is_docstring(one))
    left = text.splitlines(keepends=True)
    return _narrow("".join(line for one in kept for line in _code(one, left)))


def _narrow(program: str) -> str:
    """The same code with one line for each statement, and hardly any spaces."""
    texts = (text for text in _TEXT.findall(program) if text[0] != "#")
    code = _TEXT.sub(lambda text: "" if text[0][0] == "#" else '"', program)
    statements, statement = [], ""
    for line in code.splitlines():
        statement += line
        if sum(map(statement.count, "([{")) == sum(map(statement.count, ")]}")):
            depth = (len(statement) - len(statement.lstrip())) // 4
            statements.append(" " * depth + _SPACES.sub(r"\1", " ".join(statement.split())) + "\n")
            statement = ""
    return re.sub('"', lambda _: next(texts), "".join(statements))


def _needed(statements: list[ast.stmt]) -> list[ast.stmt]:
    """All but docstrings, and definitions that nothing refers to."""
    defining = {name: one for one in statements for name in _defines(one)}
    todo = [one for one in statements if not any(_defines(one)) and not _is_docstring(one)]
    needed = set(todo)
    while todo:
        found = {defining[name] for name in _uses(todo.pop()) if name in defining} - needed
        needed |= found
        todo += found
    return [one for one in statements if one in needed]


def _uses(statement: ast.stmt) -> set[str]:
    """The names that it reads and does not set itself."""
    names = [one for one in ast.walk(statement) if isinstance(one, ast.Name)]
    own = {one.id for one in names if isinstance(one.ctx, ast.Store)}
    own |= {one.arg for one in ast.walk(statement) if isinstance(one, ast.arg)}
    return {one.id for one in names} - own


def _defines(statement: ast.stmt) -> Iterator[str]:
    if isinstance(statement, ast.FunctionDef | ast.ClassDef):
        yield statement.name
    elif isinstance(statement, ast.Assign | ast.AnnAssign):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        inside = (one for target in targets for one in ast.walk(target))
        yield from (one.id for one in inside if isinstance(one, ast.Name))


def _is_docstring(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _lines(node: ast.stmt | ast.expr) -> range:
    return range(node.lineno - 1, node.end_lineno or node.lineno)


def _code(statement: ast.stmt, lines: list[str]) -> Iterator[str]:
    """Its own lines. `ast.unparse` would give another text in each version of Python."""
    texts: set[int] = set()
    docstrings: set[int] = set()
    for node in ast.walk(statement):
        if isinstance(node, ast.Constant | ast.JoinedStr):
            texts.update(_lines(node))
        elif isinstance(node, ast.FunctionDef | ast.ClassDef) and len(node.body) > 1:
            docstrings.update(*(_lines(one) for one in node.body if _is_docstring(one)))
    first = min(one.lineno for one in (statement, *getattr(statement, "decorator_list", ())))
    for number in range(first - 1, _lines(statement).stop):
        is_code = lines[number].strip()[:1] not in ("", "#")
        if number not in docstrings and (is_code or number in texts):
            yield lines[number]
