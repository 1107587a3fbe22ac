"""Values as a real PostgreSQL reads them: thousands of spellings, compared with ours."""

import csv
import os
import random
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from pgstead.platforms.local.binaries import Binaries
from pgstead.run import run
from pgstead.spec.parameters import values as guc_values

pytestmark = pytest.mark.real

SEED = 20
SPELLINGS = 1500
NUMBERS = ("0", "1", "7", "64", "100", "2047", "070", "0x4f", "1.5", "0.001", ".9", "1e2", "2.5e-1")
SIGNS = ("", "", "", "", "-", "+", " ", "- ")
UNITS = (*guc_values.MEMORY, *guc_values.TIME, "", "", "", "M", "mb", "sec", "%", "k B", "GBs")
WORDS = ("on", "off", "true", "FALSE", "yes", "no", "t", "f", "y", "n", "o", "of", "1", "0", "tru")


class Parameter(NamedTuple):
    name: str
    kind: guc_values.Kind
    unit: str | None
    least: float
    most: float


def test_reads_numbers_units_and_words_as_the_server_does(open_folder: Path) -> None:
    server = SingleUser(open_folder)
    parameters = server.parameters()
    chance = random.Random(SEED)
    asked = [(chance.choice(parameters), _spelling(chance)) for _ in range(SPELLINGS)]

    settings = server.set_each([(parameter.name, value) for parameter, value in asked])

    for (parameter, value), setting in zip(asked, settings, strict=True):
        assert _read(parameter, value) == _plain(parameter, setting), (parameter, value)
    assert len(list(filter(None, settings))) > SPELLINGS / 10


def _spelling(chance: random.Random) -> str:
    if chance.random() < 0.2:
        return chance.choice(WORDS)
    number = chance.choice(NUMBERS) if chance.random() < 0.8 else str(chance.randrange(2**33))
    space = chance.choice(("", "", " "))
    return f"{chance.choice(SIGNS)}{number}{space}{chance.choice(UNITS)}{space}"


def _read(parameter: Parameter, value: str) -> float | None:
    """Our reading, None if refused."""
    if parameter.kind == "bool":
        return guc_values.boolean(value)
    reads = guc_values.integer if parameter.kind == "integer" else guc_values.real
    number = reads(value, parameter.unit)
    if number is None or not parameter.least <= number <= parameter.most:
        return None
    return float(f"{number:g}") if parameter.kind == "real" else number


def _plain(parameter: Parameter, setting: str) -> float | None:
    """The server's reading, which `pg_settings` shows without a unit."""
    if not setting:
        return None
    return setting == "on" if parameter.kind == "bool" else float(setting)


class SingleUser:
    """PostgreSQL in single-user mode: no port, no socket."""

    def __init__(self, folder: Path) -> None:
        self.user = "postgres" if os.geteuid() == 0 else None
        self.bin = Binaries({}, folder / "cache", self.user).folder("postgresql")
        self.folder = folder
        folder.chmod(0o777)
        self.data = folder / "data"
        run(
            [self.bin / "initdb", "--no-sync", "--locale=C", "-A", "reject", "-D", self.data],
            user=self.user,
            cwd=folder,
        )

    def parameters(self) -> list[Parameter]:
        """Those that a session may set; others are read by the same functions.

        One has a range of its own within its limits: 0, or 128 kB and more.
        """
        rows = self._rows(
            "select name, vartype, unit, min_val, max_val from pg_settings"
            " where context in ('user', 'superuser') and vartype in ('bool', 'integer', 'real')"
            " and category <> 'Developer Options' and name not like 'transaction%'"
            " and name not in ('is_superuser', 'vacuum_buffer_usage_limit')"
            " and name not like 'tcp%'"
        )
        return [
            Parameter(name, kind, unit or None, float(least or 0), float(most or 0))
            for name, kind, unit, least, most in rows
        ]

    def set_each(self, values: Sequence[tuple[str, str]]) -> list[str]:
        """The setting after each value was tried alone; empty where it was refused."""
        tries = [
            "do $do$ begin"
            f" perform set_config('{name}', '{value}', true);"
            f" insert into tried select {number}, setting from pg_settings where name = '{name}';"
            f" exception when others then insert into tried values ({number}, null);"
            " end $do$"
            for number, (name, value) in enumerate(values)
        ]
        table = "create table tried (number int, setting text)"
        rows = self._rows("select coalesce(setting, '') from tried order by number", table, *tries)
        return [setting for (setting,) in rows]

    def _rows(self, query: str, *before: str) -> list[list[str]]:
        result = self.folder / "rows.csv"
        statements = [*before, f"copy ({query}) to '{result}' csv"]
        run(
            [self.bin / "postgres", "--single", "-D", self.data, "postgres"],
            user=self.user,
            cwd=self.folder,
            stdin="".join(f"{statement}\n" for statement in statements),
        )
        with result.open(newline="") as lines:
            return list(csv.reader(lines))
