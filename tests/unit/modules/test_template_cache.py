"""The cache of compiled templates and joined programs changes nothing but the time."""

from pathlib import Path

import pytest
from jinja2 import DictLoader, Environment

from pgstead import agent, render
from pgstead.caches import private_folder


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache/pgstead/templates"


@pytest.mark.parametrize("level", [".", "..", "../.."])
def test_a_folder_that_others_may_change_is_not_used(folder: Path, level: str) -> None:
    assert private_folder("templates") == folder
    (folder / level).chmod(0o777)
    assert private_folder("templates") is None


def test_a_damaged_template_is_compiled_again(folder: Path) -> None:
    def rendered() -> str:
        loader = DictLoader({"a": "port 5432"})
        made = Environment(loader=loader, bytecode_cache=render._compiled(), autoescape=True)
        return made.get_template("a").render()

    rendered()
    (file,) = folder.iterdir()
    assert b"port 5432" in file.read_bytes()
    file.write_bytes(file.read_bytes().replace(b"port 5432", b"port 5433"))
    assert rendered() == "port 5432"


@pytest.mark.parametrize("changed", ["activity/periods.py", "_joining.py"])
def test_a_program_is_joined_again_if_one_of_its_sources_has_changed(
    folder: Path, monkeypatch: pytest.MonkeyPatch, changed: str
) -> None:
    name, text_of = "activity/report.py", agent.text_of
    program = render.joined_program.__wrapped__
    original = agent.joined(name)
    assert program(name) == original
    monkeypatch.setattr(agent, "joined", lambda *_, **__: "another")
    assert program(name) == original
    monkeypatch.setattr(agent, "text_of", lambda file: text_of(file) + "#" * (file == changed))
    assert program(name) == "another"
    assert len(list(folder.with_name("programs").iterdir())) == 1
