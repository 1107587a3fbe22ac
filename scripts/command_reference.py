"""Write docs/command-reference.md from the command line: every command, option and default."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

from pgstead.cli.app import COMMANDS, app

PLACE = Path(__file__).resolve().parent.parent / "docs" / "command-reference.md"
INTRODUCTION = """\
# Command reference

This page lists every command and option, as `pgstead COMMAND --help` does. `make docs` generates
it. [Using the commands](commands.md) explains plans, exit codes, JSON fields and environment
variables.

`FILE` is the stack file, unless a command says otherwise. You can leave it out if the directory
holds `pgstead.yaml`, or only one stack file.
"""


def commands(context: Any, names: list[str]) -> Iterator[Any]:
    """A context for each of a group's commands. A group within stands for its own commands."""
    for name in names:
        command = context.command.commands[name]
        inner = command.context_class(command, parent=context, info_name=name)
        if hasattr(command, "commands"):
            yield from commands(inner, list(command.commands))
        else:
            yield inner


def section(context: Any) -> str:
    """One command: its usage, what it does, and its options."""
    command, name = context.command, context.command_path
    usage = " ".join([name, *command.collect_usage_pieces(context)])
    parts = [f"### {name}", f"```\n{usage}\n```", _markdown(inspect.cleandoc(command.help))]
    return "\n\n".join(part for part in (*parts, options(context)) if part)


def options(context: Any) -> str:
    """A table of a command's options; empty if it has none."""
    rows = [
        _row(option, context)
        for option in context.command.params
        if option.param_type_name == "option" and not option.hidden
    ]
    head = ["| Option | Default | Meaning |", "| --- | --- | --- |"]
    return "\n".join(head + rows) if rows else ""


def _row(option: Any, context: Any) -> str:
    spelling = option.get_help_record(context)[0]
    meaning = _markdown(option.help)
    # A `|` cannot stand in a table's code on every renderer, so choices go into the meaning.
    if choices := re.search(r" <?(\S+\|[^\s>]+)>?$", spelling):
        *first, last = (f"`{choice}`" for choice in choices[1].split("|"))
        spelling = f"{spelling[: choices.start()]} CHOICE"
        meaning += f" The choices are {', '.join(first)} and {last}."
    spelling = re.sub(r"<(\w+).*>", lambda kind: _PLACEHOLDERS[kind[1]], spelling)
    return f"| `{spelling}` | {_default(option)} | {meaning}{_range(option)} |"


_PLACEHOLDERS = {"path": "PATH", "str": "TEXT", "int": "N", "float": "NUMBER"}


def _default(option: Any) -> str:
    if option.required:
        return "*required*"
    if option.secondary_opts:
        return f"`{(option.opts if option.default else option.secondary_opts)[0]}`"
    if option.is_flag or option.default is None:
        return ""
    return f"`{option.default:g}`" if isinstance(option.default, float) else f"`{option.default}`"


def _range(option: Any) -> str:
    least, most = option.min, option.max
    if most is not None:
        return f" The range is {least or 0} to {most}."
    return f" The minimum is {least}." if least else ""


def _markdown(text: str) -> str:
    """Help text with its options as code, and nothing else taken for markup."""
    parts = re.split(r"(`[^`]*`|(?<![\w-])--[a-z][a-z-]*)", text)
    return "".join(
        f"`{part.strip('`')}`"
        if number % 2
        else re.sub(r"([*|])", r"\\\1", part).replace("<", "&lt;")
        for number, part in enumerate(parts)
    )


def text() -> str:
    """The whole page."""
    group: Any = typer.main.get_command(app)
    top = group.context_class(group, info_name="pgstead")
    chapters = {heading: list(commands(top, list(names))) for heading, names in COMMANDS.items()}
    contents = ["| Task | Commands |", "| --- | --- |"]
    for heading, contexts in chapters.items():
        names = [context.command_path.removeprefix("pgstead ") for context in contexts]
        links = [f"[`{name}`](#pgstead-{name.replace(' ', '-')})" for name in names]
        contents.append(f"| {heading} | {', '.join(links)} |")
    parts = [
        INTRODUCTION.strip(),
        "\n".join(contents),
        "## Options before the command",
        options(top),
    ]
    for heading, contexts in chapters.items():
        parts += [f"## {heading}", *map(section, contexts)]
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PLACE.write_text(text(), encoding="utf-8")
