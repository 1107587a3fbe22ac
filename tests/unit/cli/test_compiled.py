"""The caches of compiled code change nothing but the time."""

import dataclasses
from collections.abc import Callable
from pathlib import Path

import pytest
from jinja2 import DictLoader, Environment

from pgstead import render
from pgstead.cli import compiled


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache/pgstead/dataclasses"


def command(default: int = 1) -> None:
    with compiled.kept_dataclasses():

        @dataclasses.dataclass(frozen=True, slots=True)
        class Point:
            x: int = default

    assert "exec" not in vars(dataclasses)
    assert Point() == Point(default) != Point(default + 1)
    with pytest.raises(dataclasses.FrozenInstanceError):
        Point().x = 0  # type: ignore[misc]


def test_the_next_command_compiles_nothing_and_has_its_own_defaults(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command()
    assert list(folder.iterdir())
    monkeypatch.setattr(compiled, "compile", None, raising=False)
    command(default=2)


@pytest.mark.parametrize(
    "damage", [lambda _: b"", lambda had: had[:-9], lambda had: had.replace(b"self", b"\0\0\0\0")]
)
def test_a_damaged_cache_is_made_again(folder: Path, damage: Callable[[bytes], bytes]) -> None:
    command()
    (file,) = folder.iterdir()
    file.write_bytes(damaged := damage(file.read_bytes()))
    command()
    assert file.read_bytes() != damaged


@pytest.mark.parametrize("level", [".", "..", "../.."])
def test_a_folder_that_others_may_change_is_not_used(
    folder: Path, monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    command()
    (folder / level).chmod(0o777)
    monkeypatch.setattr(compiled, "marshal", None)
    command()


def test_a_damaged_template_is_compiled_again(folder: Path) -> None:
    def rendered() -> str:
        loader = DictLoader({"a": "port 5432"})
        made = Environment(loader=loader, bytecode_cache=render._compiled(), autoescape=True)
        return made.get_template("a").render()

    rendered()
    (file,) = folder.with_name("templates").iterdir()
    assert b"port 5432" in file.read_bytes()
    file.write_bytes(file.read_bytes().replace(b"port 5432", b"port 5433"))
    assert rendered() == "port 5432"
