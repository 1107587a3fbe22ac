"""The agent's programs in a test's own folder, installed as on a machine."""

from __future__ import annotations

import ast
import builtins
import symtable
from collections.abc import Iterator
from pathlib import Path

from pgstead import agent
from pgstead.agent.files.package_folder import install


def install_package(link: Path, content: str) -> None:
    link.parent.mkdir(mode=0o755, exist_ok=True)
    install(str(link), content, 0o755, compiled=True)


def install_program(launcher: Path, *names: str) -> Path:
    """Let `launcher` import those files of `agent/` and run the last."""
    content = agent.package()
    install_package(launcher.parent / agent.PACKAGES / "current", content)
    launcher.write_text(agent.launcher(content, *names))
    launcher.chmod(0o644)
    return launcher


_GIVEN = {*vars(builtins), "__file__", "__conditional_annotations__"}
"""The names that Python itself gives a module."""


def joined_files(program: str) -> dict[str, str]:
    """The code of each module in a text of `agent.joined`."""
    loads = (node.value for node in ast.parse(program).body if isinstance(node, ast.Expr))
    return {load.args[0].value: load.args[1].value for load in loads}


def undefined_names(program: str) -> set[str]:
    """The global names that a joined program reads or imports, and that their module lacks."""
    missing: set[str] = set()
    defined: dict[str, set[str]] = {}
    for module, code in joined_files(program).items():
        table = symtable.symtable(code, module, "exec")
        bound = (name for name in table.get_symbols() if name.is_assigned() or name.is_imported())
        defined[module] = {name.get_name() for name in bound}
        missing |= set(_globals(table)) - defined[module] - _GIVEN
        for node in ast.parse(code, feature_version=(3, 9)).body:
            if isinstance(node, ast.ImportFrom) and node.module.startswith("pgstead"):
                missing |= {alias.name for alias in node.names} - defined[node.module]
    return missing


def _globals(table: symtable.SymbolTable) -> Iterator[str]:
    yield from (name.get_name() for name in table.get_symbols() if name.is_global())
    for child in table.get_children():
        yield from _globals(child)
