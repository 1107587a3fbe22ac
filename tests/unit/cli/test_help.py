"""`--help` lists every command in full, under the headings of the command reference."""

import re
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from pgstead.cli.app import COMMANDS, app

PAGE = Path(__file__).parents[3] / "docs" / "command-reference.md"
ALL = {name: one for section in COMMANDS.values() for name, one in section.items()}
GROUPS = {name: one for name, one in ALL.items() if isinstance(one, typer.Typer)}


def help_of(*words: str, width: int = 78) -> str:
    done = CliRunner().invoke(app, [*words, "--help"], terminal_width=width)
    assert done.exit_code == 0, done.output
    return done.stdout


def listed(text: str) -> dict[str, list[str]]:
    sections = re.findall(r"^(\w.*):\n((?:  .*\n)+)", text, re.MULTILINE)
    return {
        heading: re.findall(r"^  (\w\S*)", rows, re.MULTILINE)
        for heading, rows in sections
        if heading != "Options"
    }


def test_the_page_has_the_headings_and_commands_of_the_help() -> None:
    table = PAGE.read_text().partition("| Task | Commands |\n| --- | --- |\n")[2].split("\n\n")[0]
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()]
    page = [(heading, re.findall(r"`([^`]+)`", cell)) for heading, cell in rows]
    subcommands = {name: listed(help_of(name))["Commands"] for name in GROUPS}
    shown = [
        (heading, [f"{one} {sub}".strip() for one in names for sub in subcommands.get(one, [""])])
        for heading, names in listed(help_of()).items()
    ]
    assert page == shown


@pytest.mark.parametrize("width", [78, 50])
@pytest.mark.parametrize("group", ["", *GROUPS])
def test_no_summary_is_cut_off(group: str, width: int) -> None:
    lines = help_of(*group.split(), width=width).partition("Options:")[2].splitlines()
    assert not [line for line in lines if line.endswith("...") or len(line) > width]


def test_an_unknown_command_or_option_is_refused() -> None:
    assert CliRunner().invoke(app, ["upgrades"]).exit_code == 2
    assert CliRunner().invoke(app, ["schema", "--colour"]).exit_code == 2
