"""Which stack file is meant where none is named."""

import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from pgstead.cli.app import app
from pgstead.cli.arguments import as_called, find_file, moment_or_age, split_file
from pgstead.errors import SpecError

STACK = "name: a\nplatform: {kind: memory}\ncluster: {postgres: {members: 1}}\n"


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_the_only_stack_file_of_a_folder_is_found(here: Path) -> None:
    (here / "shop.yml").write_text(STACK)
    (here / "compose.yaml").write_text("name: a\nservices:\n  cluster: {image: x}\n")
    (here / "broken.yaml").write_bytes(b"\xff\xfe")
    assert find_file() == Path("shop.yml")
    assert split_file(["postgres-1"]) == (Path("shop.yml"), ["postgres-1"])
    assert split_file(None) == (Path("shop.yml"), [])
    done = CliRunner().invoke(app, ["validate"])
    assert done.stdout.startswith("shop.yml is valid"), done


def test_json_is_found_too(here: Path) -> None:
    (here / "shop.json").write_text('{"name": "a",\n  "modules": {}}')
    assert find_file() == Path("shop.json")


def test_pgstead_yaml_comes_first(here: Path) -> None:
    for name in ("a.yaml", "pgstead.yaml"):
        (here / name).write_text(STACK)
    assert find_file() == Path("pgstead.yaml")


def test_several_are_named(here: Path) -> None:
    for name in ("b.yaml", "a.yaml"):
        (here / name).write_text(STACK)
    with pytest.raises(SpecError, match=r"several stack files are here: a\.yaml, b\.yaml"):
        find_file()


def test_a_named_file_is_never_replaced_by_another(here: Path) -> None:
    (here / "shop.yaml").write_text(STACK)
    done = CliRunner().invoke(app, ["validate", "pgstead.yaml"])
    assert isinstance(done.exception, SpecError)
    assert "pgstead.yaml: there is no such file" in done.exception.message


@pytest.mark.parametrize(
    ("called", "words"),
    [
        ("/opt/my tools/pgstead", "'/opt/my tools/pgstead' status 'my shop.yaml'"),
        (".venv/bin/pgstead", ".venv/bin/pgstead status 'my shop.yaml'"),
        ("/x/pgstead/__main__.py", f"{sys.executable} -m pgstead status 'my shop.yaml'"),
    ],
)
def test_a_command_can_be_pasted(monkeypatch: pytest.MonkeyPatch, called: str, words: str) -> None:
    monkeypatch.setattr(sys, "argv", [called])
    assert as_called("status", Path("my shop.yaml")) == words


def test_a_program_on_the_path_goes_by_its_name(
    here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = here / "pgstead"
    program.touch(mode=0o755)
    monkeypatch.setenv("PATH", str(here))
    monkeypatch.setattr(sys, "argv", [str(program)])
    assert as_called("up") == "pgstead up"


def test_a_moment_may_be_an_age(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pgstead.cli.arguments.time.time", lambda: 100_000.0)
    assert moment_or_age("10m") == 99_400
    assert (
        moment_or_age("1h30m") == moment_or_age("1 h 30 min") == moment_or_age("-90min") == 94_600
    )
    assert moment_or_age("1 d") == 13_600
    assert moment_or_age("1970-01-02T00:00Z") == 86_400


@pytest.mark.parametrize(
    ("given", "words"), [("14x", "'14x' is not a valid time"), ("9999-01-01", "is in the future")]
)
def test_a_wrong_moment_is_named(given: str, words: str) -> None:
    with pytest.raises(SpecError, match=words):
        moment_or_age(given)
