"""A Python program with all that it imports, as one short text.

That is for `python3 -c` on a machine that may lack the package, and for OpenStack's 64 kB of user
data. The text has only the statements that the program needs, without comments, docstrings,
annotations and layout. Each file keeps its own namespace and its name.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from itertools import accumulate
from string import ascii_uppercase

from pgstead.agent._package import module_of, text_of, with_imports

_TEXT = re.compile(r"""#[^\n]*|"{3}.*?"{3}|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'""", re.DOTALL)
"""A comment or a string. `tokenize` splits f-strings in some versions of Python only."""
_WORD = re.compile(r"(?<![\w\\])\w+")
_SPACES = re.compile(r' ?([^\w "]) ?')

_LOADER = """\
from __future__ import annotations
import sys
def _load(name, text, main=False):
    module = sys.modules["__main__"] if main else sys.modules.setdefault(name, type(sys)(name))
    exec(compile(text, name.replace(".", "/") + ".py", "exec"), vars(module))
"""

_INHERITING_LOADER = f"""{_LOADER}\
_public = {{}}
def _load(name, text, main=False, load=_load):
    names = vars(sys.modules.setdefault("__main__" if main else name, type(sys)(name)))
    names.update(_public)
    load(name, text, main)
    _public.update(item for item in names.items() if item[0][0] != "_")
"""


@cache
def joined(
    *names: str,
    verbs: tuple[str, ...] | None = None,
    keeps_lines: bool = False,
    inherits: bool = False,
    never: str = "",
) -> str:
    """A program that imports those files and runs the last.

    With `verbs`, the table `VERBS` of the last file has only those entries. `keeps_lines` gives
    tracebacks the files' line numbers. It is not for a text that is installed, which would then
    change whenever a statement moves. A file that `inherits` the public names of those before it
    does without most of its imports, and has short names of its own. `never` is a condition that is
    false wherever the text runs, so the code below `if CONDITION:` and after `CONDITION and` is
    left out.
    """
    main = names[-1]
    files = {
        module_of(name): _File(text_of(name), verbs if name == main else None, never)
        for name in with_imports(*names)
    }
    for module, file in files.items():
        for statement in file.statements:
            if _is_run(
                statement, named=module in map(module_of, names), main=module == module_of(main)
            ):
                _need(files, file, statement)
    used = {module for module, file in files.items() if file.needed}
    if inherits:
        _drop_inherited_imports(files)
        for file in files.values():
            _drop_lone_docstrings(file)
            _abbreviate(file)
    codes = {module: file.code(keeps_lines=keeps_lines) for module, file in files.items()}
    loads = (
        f"_load({module!r}, {_quoted(code)}{', True' * (module == module_of(main))})\n"
        for module, code in codes.items()
        if module in used
    )
    return (_INHERITING_LOADER if inherits else _LOADER) + "".join(loads)


class _File:
    """A file's statements, and which of them and of its names the program needs."""

    def __init__(self, text: str, verbs: Collection[str] | None, never: str = "") -> None:
        self.lines = _shortened(text, verbs, never).split("\n")
        self.statements = ast.parse("\n".join(self.lines)).body
        self.definitions: dict[str, list[ast.stmt]] = defaultdict(list)
        for statement in self.statements:
            for name in _defined(statement):
                self.definitions[name].append(statement)
        self.needed: set[ast.stmt] = set()
        self.names: set[str] = set()

    def code(self, *, keeps_lines: bool) -> str:
        """The needed lines. `ast.unparse` would give another text in each version of Python."""
        lines = [""] * len(self.lines)
        for statement in self.needed:
            if isinstance(statement, ast.ImportFrom):
                used = (alias for alias in statement.names if _bound(alias) in self.names)
                names = ", ".join(map(ast.unparse, used))
                lines[statement.lineno - 1] = f"from {statement.module} import {names}"
            else:
                for number in _code_lines(statement):
                    lines[number] = self.lines[number]
        return _narrow("\n".join(lines), keeps_lines=keeps_lines).rstrip() + "\n"


def _drop_inherited_imports(files: dict[str, _File]) -> None:
    origins: dict[str, tuple[str | None, str]] = {}
    for module, file in files.items():
        for statement in (each for each in file.statements if each in file.needed):
            if not isinstance(statement, ast.Import | ast.ImportFrom):
                bound = [*_defined(statement)] or re.findall(r"\w+", ast.unparse(statement))
                origins |= {name: (module, name) for name in bound}
                continue
            for alias in (alias for alias in statement.names if _bound(alias) in file.names):
                name, origin = _bound(alias), (getattr(statement, "module", None), alias.name)
                if (
                    name[0] != "_"
                    and origins.get(name) == origin
                    and len(file.definitions[name]) == 1
                ):
                    file.names.remove(name)
                origins[name] = origin
            if file.names.isdisjoint(_defined(statement)):
                file.needed.remove(statement)


def _drop_lone_docstrings(file: _File) -> None:
    for node in (node for statement in file.needed for node in ast.walk(statement)):
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and len(node.body) == 1:
            (body,) = node.body
            if ast.get_docstring(node):
                for number in _span(body):
                    file.lines[number] = ""
                file.lines[body.lineno - 1] = " " * body.col_offset + "pass"


def _abbreviate(file: _File) -> None:
    """Number the file's private names, and give letters to the variables of each function.

    A file gets the same ones in every program, so that programs are compressed together.
    """
    taken = _other_words(*file.statements, but=(ast.Name, ast.FunctionDef, ast.ClassDef))
    private = (name for name in file.definitions if re.match("_[^_]", name) and name not in taken)
    numbers = {name: f"_{number}" for number, name in enumerate(private)}
    _rename(file, range(len(file.lines)), numbers)
    tops = (top.body if isinstance(top, ast.ClassDef) else [top] for top in file.needed)
    for function in (node for top in tops for node in top if isinstance(node, ast.FunctionDef)):
        names = [node for node in ast.walk(function) if isinstance(node, ast.Name)]
        names.sort(key=lambda name: (name.lineno, name.col_offset))
        taken = _other_words(function, but=(ast.Name,)).union(file.definitions)
        stored = dict.fromkeys(name.id for name in names if isinstance(name.ctx, ast.Store))
        variables = (name for name in stored if len(name) > 1 and name not in taken)
        _rename(file, _span(function), dict(zip(variables, ascii_uppercase, strict=False)))


def _other_words(*trees: ast.AST, but: tuple[type[ast.AST], ...]) -> set[str]:
    """Those of attributes, parameters, imports and texts, which others may know."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    docstrings = {id(vars(node)["value"]) for node in nodes if _is_docstring(node)}
    others = (node for node in nodes if not isinstance(node, but) and id(node) not in docstrings)
    texts = (
        text for node in others for text in vars(node).values() if isinstance(text, str | bytes)
    )
    return set(re.findall(r"\w+", " ".join(map(str, texts))))


def _rename(file: _File, lines: range, names: Mapping[str, str]) -> None:
    for number in lines:
        file.lines[number] = _WORD.sub(lambda word: names.get(word[0], word[0]), file.lines[number])


def _is_run(statement: ast.stmt, *, named: bool, main: bool) -> bool:
    """Whether it does more than define names. A decorator in a `named` file may register a task."""
    if isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'":
        return main
    if isinstance(statement, ast.FunctionDef):
        return named and bool(statement.decorator_list)
    return not any(_defined(statement)) and not _is_docstring(statement)


def _need(files: dict[str, _File], file: _File, statement: ast.stmt) -> None:
    """Keep a statement, and all that it reads, in whichever file."""
    todo = [(file, name) for name in _read(statement)]
    file.needed.add(statement)
    while todo:
        file, name = todo.pop()
        if name in file.names:
            continue
        file.names.add(name)
        for definition in file.definitions.get(name, ()):
            file.needed.add(definition)
            todo += [(file, read) for read in _read(definition)]
            if isinstance(definition, ast.ImportFrom) and definition.module in files:
                aliases = (alias for alias in definition.names if _bound(alias) == name)
                todo += [(files[definition.module], alias.name) for alias in aliases]


def _read(statement: ast.stmt) -> set[str]:
    return {node.id for node in ast.walk(statement) if isinstance(node, ast.Name)}


def _defined(statement: ast.stmt) -> Iterator[str]:
    if isinstance(statement, ast.FunctionDef | ast.ClassDef):
        yield statement.name
    elif isinstance(statement, ast.Import | ast.ImportFrom):
        yield from map(_bound, statement.names)
    elif isinstance(statement, ast.Assign | ast.AnnAssign):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        names = (node for target in targets for node in ast.walk(target))
        yield from (
            node.id
            for node in names
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
        )


def _bound(alias: ast.alias) -> str:
    return alias.asname or alias.name.partition(".")[0]


def _shortened(text: str, verbs: Collection[str] | None, never: str) -> str:
    """The text without annotations, the other verbs and what `never` runs; each line stays."""
    code = bytearray(text.encode())
    starts = [0, *accumulate(len(line) for line in code.splitlines(keepends=True))]

    def begin(node: ast.expr | ast.stmt | ast.arg) -> int:
        return starts[node.lineno - 1] + node.col_offset

    def end(node: ast.expr | ast.stmt) -> int:
        return starts[(node.end_lineno or 1) - 1] + (node.end_col_offset or 0)

    nodes = list(ast.walk(ast.parse(text)))
    cuts = [
        (begin(node) if isinstance(node, ast.If) else end(test), end(node))
        for node in nodes
        if never and isinstance(node, ast.If | ast.BoolOp) and (test := _guard(node, never))
    ]
    for node in nodes:
        if isinstance(node, ast.arg) and node.annotation:
            cuts.append((begin(node) + len(node.arg), end(node.annotation)))
        elif isinstance(node, ast.FunctionDef) and node.returns:
            if node.returns.lineno == node.returns.end_lineno:  # the colon must keep its line
                arrow = code.rindex(b" -> ", 0, begin(node.returns))
                cuts.append((arrow, code.index(b":", end(node.returns))))
        elif isinstance(node, ast.AnnAssign) and "ClassVar" not in ast.unparse(node.annotation):
            cuts.append((begin(node.annotation) + len("0"), end(node.annotation)))
            code[begin(node.annotation)] = ord("0")  # a dataclass needs one for each field
        if verbs is not None and (table := _verbs_table(node)):
            entries = zip(table.keys, table.values, strict=True)
            cuts += [
                (begin(key), end(value) + len(","))
                for key, value in entries
                if isinstance(key, ast.Constant) and key.value not in verbs
            ]
    for first, stop in sorted(cuts, reverse=True):
        code[first:stop] = b"\n" * code.count(b"\n", first, stop)
    return code.decode()


def _guard(node: ast.If | ast.BoolOp, condition: str) -> ast.expr | None:
    """That condition, if all the rest of the node depends on it."""
    if isinstance(node, ast.If):
        test = None if node.orelse else node.test
    else:
        test = node.values[0] if isinstance(node.op, ast.And) else None
    return test if test and ast.unparse(test) == condition else None


def _verbs_table(node: ast.AST) -> ast.Dict | None:
    if isinstance(node, ast.AnnAssign) and isinstance(node.value, ast.Dict):
        return node.value if "VERBS" in _defined(node) else None
    return None


def _code_lines(statement: ast.stmt) -> set[int]:
    """The numbers of its lines, from 0, without those of docstrings."""
    first = min(node.lineno for node in (statement, *getattr(statement, "decorator_list", ())))
    numbers = set(range(first - 1, _span(statement).stop))
    for node in ast.walk(statement):
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and len(node.body) > 1:
            numbers.difference_update(*map(_span, filter(_is_docstring, node.body)))
    return numbers


def _narrow(program: str, *, keeps_lines: bool) -> str:
    """The same code without comments and most spaces; each statement is on its first line."""
    texts = (text for text in _TEXT.findall(program) if text[0] != "#")
    code = _TEXT.sub(lambda text: "" if text[0][0] == "#" else '"', program)
    statements, statement = [], ""
    for line in code.split("\n"):
        statement += f"{line}\n"
        if sum(map(statement.count, "([{")) == sum(map(statement.count, ")]}")):
            words = _SPACES.sub(r"\1", " ".join(statement.split()))
            depth = (len(statement) - len(statement.lstrip(" "))) // 4 if words else 0
            ends = statement.count("\n") if keeps_lines else bool(words)
            statements.append(" " * depth + words + "\n" * ends)
            statement = ""
    return re.sub('"', lambda _: next(texts), "".join(statements))


def _span(node: ast.stmt | ast.expr) -> range:
    return range(node.lineno - 1, node.end_lineno or node.lineno)


def _is_docstring(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _quoted(code: str) -> str:
    escaped = code.replace("\\", "\\\\").replace("'''", r"\'\'\'")
    return f"'''{escaped}'''"
