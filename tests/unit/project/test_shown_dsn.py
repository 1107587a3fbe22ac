"""Whoever copies an example gets a connection string that leaves a dead host."""

import re
from pathlib import Path

CALL = re.compile(r"\w\.dsn\((?![^)]*(?:driver|direct)=)")
"""A call of the library without a driver."""

COMMAND = re.compile(
    r"pgstead dsn(?![^`#\n]*--(?:for|direct))(?: [^`#\n]*|$)|\$\(pgstead dsn\)", re.MULTILINE
)
"""A command line without a driver. In a sentence, the bare `pgstead dsn` is the command's name."""

LOOKS_UP_A_PASSWORD = re.compile(r"pgstead dsn( --role( NAME)?)?( --with-password)?")


def plain_strings(text: str) -> list[str]:
    commands = [
        found[0]
        for found in COMMAND.finditer(text)
        if not (text.startswith("`", found.end()) and LOOKS_UP_A_PASSWORD.fullmatch(found[0]))
    ]
    return [*CALL.findall(text), *commands]


def test_plain_strings_are_recognized() -> None:
    plain = ("stack.dsn()", "pgstead dsn\n", 'psql "$(pgstead dsn)"', "`pgstead dsn --pooled`")
    assert all(map(plain_strings, plain))
    assert not plain_strings('stack.dsn(driver="libpq") `pgstead dsn --pooled --for jdbc`')


def test_every_example_names_its_driver(project: Path) -> None:
    places = ("README.md", "docs/*.md", "examples/**/*.yaml", "scripts/demo.sh")
    places += (
        "src/pgstead/__init__.py",
        "src/pgstead/cli/*.py",
        "src/pgstead/operations/lifecycle/init.py",
    )
    files = [file for place in places for file in project.glob(place)]
    found = {
        file.name: plain
        for file in files
        if file.name != "command-reference.md" and (plain := plain_strings(file.read_text()))
    }
    assert found == {}
