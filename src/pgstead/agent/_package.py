"""The agent's package as a machine gets it, and the launchers that start its programs.

    /usr/local/lib/pgstead/backups.py                       a launcher; it names one version
    /usr/local/lib/pgstead/agent/VERSION/pgstead/agent/...  the package
    /usr/local/lib/pgstead/agent/current                    a link to the version of the last `up`

A launcher is written after its version is complete, and a version stays while a launcher names it.
So every program can start at every moment of an update.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from functools import cache
from importlib import resources

from pgstead.agent.files.package_folder import pack, version_of

PACKAGES = "agent"
"""The folder of the versions, beside the launchers."""

_ROOT = "pgstead/agent"
_IMPORT = re.compile(r"^from pgstead\.agent\.(\w+)\.(\w+) import ", re.MULTILINE)

_LAUNCHER = '''\
"""Managed by pgstead. Starts {main} of the package in the folder beside this file."""

import importlib.util
import os
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "{folder}"))
if not os.path.isdir(sys.path[0]):
    print(sys.path[0], "cannot be read: run `pgstead up`", file=sys.stderr)
    sys.exit(2)
{imports}PROGRAM = importlib.util.find_spec("{module}")
exec(PROGRAM.loader.get_code(PROGRAM.name))
'''
"""Unlike `runpy`, it leaves `sys.argv` and `__file__` alone: programs start themselves by these."""


def text_of(name: str) -> str:
    """The text of a file, such as `backups/main.py`."""
    return resources.files("pgstead.agent").joinpath(name).read_text(encoding="utf-8")


def module_of(name: str) -> str:
    """The name by which a file, such as `backups/main.py`, is imported."""
    return f"pgstead.agent.{name.removesuffix('.py').replace('/', '.')}"


def with_imports(*names: str) -> list[str]:
    """Those files and all that they import, each after the ones that it needs."""
    ordered: dict[str, None] = {}

    def add(name: str) -> None:
        if name not in ordered:
            for folder, stem in _IMPORT.findall(text_of(name)):
                add(f"{folder}/{stem}.py")
            ordered[name] = None

    for name in names:
        add(name)
    return list(ordered)


@cache
def package(only: str | None = None) -> str:
    """The content of a `File` that is a package: all of the agent, or `only` one program."""
    names = with_imports(only) if only else list(_all_files())
    folders = {"pgstead", _ROOT, *(f"{_ROOT}/{posixpath.dirname(name)}" for name in names)}
    files = {f"{folder}/__init__.py": "" for folder in folders}
    return pack(files | {f"{_ROOT}/{name}": text_of(name) for name in names})


def _all_files() -> Iterator[str]:
    for folder in resources.files("pgstead.agent").iterdir():
        if folder.is_dir():
            names = (file.name for file in folder.iterdir())
            yield from (f"{folder.name}/{name}" for name in names if name.endswith(".py"))


@cache
def launcher(content: str, *names: str) -> str:
    """A program that imports those files from the package with that content, and runs the last."""
    *imported, main = names
    return _LAUNCHER.format(
        main=main,
        folder=f"{PACKAGES}/{version_of(content)}",
        imports="".join(f"import {module_of(name)}\n" for name in imported),
        module=module_of(main),
    )
