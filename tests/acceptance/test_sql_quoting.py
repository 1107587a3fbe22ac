"""A real PostgreSQL and its psql read back what `agent/common/sql.py` has quoted."""

import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pgstead.agent.common.sql import (
    PSQL_SCRIPT,
    conninfo,
    quote_ident,
    quote_literal,
    quote_setting,
)
from pgstead.platforms.local.binaries import Binaries
from pgstead.run import run

pytestmark = pytest.mark.real

CHANCE = random.Random(42)
PIECES = (*"''\"\"\\\\ \n\t;:$#%`=néE0", "--", "/*", "\\x", "\\'", ":'a'")
TEXTS = ["".join(CHANCE.choices(PIECES, k=CHANCE.randint(1, 12))) for _ in range(300)]

Ask = Callable[..., list[str]]


def in_hex(expression: str) -> str:
    return f"SELECT encode(convert_to({expression}, 'UTF8'), 'hex')"


@pytest.fixture
def ask(open_folder: Path) -> Iterator[Ask]:
    """Gives the texts that a script prints in hex. The server has each text as a setting."""
    user = "postgres" if os.geteuid() == 0 else None
    programs = Binaries({}, open_folder / "cache", user).folder("postgresql")
    open_folder.chmod(0o777)
    data = open_folder / "data"

    def call(program: str, *arguments: str | Path, stdin: str = "") -> str:
        return run([programs / program, *arguments], user=user, cwd=open_folder, stdin=stdin).stdout

    def psql(script: list[str], **login: str) -> list[str]:
        place = conninfo(host=str(open_folder), port="5432", client_encoding="UTF8", **login)
        output = call("psql", *PSQL_SCRIPT, f"dbname=postgres {place}", stdin="\n".join(script))
        return [bytes.fromhex(line).decode() for line in output.splitlines()]

    call("initdb", "--no-sync", "--locale=C", "-E", "UTF8", "-A", "trust", "-D", data)
    settings = {f"test.t{number}": text for number, text in enumerate(TEXTS)}
    settings |= {"listen_addresses": "", "unix_socket_directories": str(open_folder)}
    with (data / "postgresql.conf").open("a", encoding="utf-8") as file:
        file.writelines(f"{name} = {quote_setting(text)}\n" for name, text in settings.items())
    call("pg_ctl", "-D", data, "-l", data / "log", "-o", "-p 5432 -F", "start")
    yield psql
    call("pg_ctl", "-D", data, "-m", "immediate", "stop")


def test_every_text_arrives_as_it_was(ask: Ask) -> None:
    literals = [f"{in_hex(quote_literal(text))};" for text in TEXTS]
    rows = (
        f"json_object_keys((SELECT to_json(r) FROM (SELECT 1 AS {name}) r))"
        for name in map(quote_ident, TEXTS)
    )
    names = [f"{in_hex(row)};" for row in rows]
    for conforming in ("on", "off"):
        setting = f"SET standard_conforming_strings = {conforming};"
        assert ask([setting, *literals]) == TEXTS
        assert ask([setting, *names]) == TEXTS

    settings = (f"current_setting('test.t{number}')" for number in range(len(TEXTS)))
    assert ask([f"{in_hex(setting)};" for setting in settings]) == TEXTS
    variable = in_hex(":'text'")
    assert ask([f"\\set text {quote_setting(text)}\n{variable};" for text in TEXTS]) == TEXTS

    name = "it's a \\' name=\\"
    assert ask([in_hex("current_setting('application_name')")], application_name=name) == [name]
