"""What `import pgstead` offers, what it costs, and what the manual and a type checker see."""

import re
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

import pgstead
from support.library_examples import FIXTURE, PAGE, examples, program

LOADED = """
import sys
before = set(sys.modules)
import pgstead
new = set(sys.modules) - before
print(*sorted(name for name in new if name.partition(".")[0] not in sys.stdlib_module_names))
print("importlib.metadata" in new)
"""


def test_importing_loads_only_the_errors_and_the_old_names() -> None:
    loaded = subprocess.check_output([sys.executable, "-c", LOADED], text=True)
    assert loaded == "pgstead pgstead._moved pgstead.errors\nFalse\n"


def test_every_name_is_there_and_no_other() -> None:
    assert all(hasattr(pgstead, name) for name in pgstead.__all__)
    assert set(pgstead.__all__) <= set(dir(pgstead))
    assert pgstead.__version__ == version("pgstead")
    with pytest.raises(AttributeError, match="no attribute 'opne'"):
        _ = pgstead.opne


def test_the_manual_shows_every_name_and_method_and_no_submodule() -> None:
    page = PAGE.read_text()
    assert [name for name in pgstead.__all__ if not re.search(rf"[`.]{name}`", page)] == []
    methods = {name for name, one in vars(pgstead.Stack).items() if callable(one)}
    table = page.partition("## Methods")[2].partition("\n## ")[0]
    assert set(re.findall(r"`(\w+)\(", table)) == {name for name in methods if name[0] != "_"}
    assert set(re.findall(r"\bpgstead\.(\w+)", page)) <= {*pgstead.__all__, "__all__", "yaml"}


@pytest.mark.slow
def test_a_type_checker_accepts_the_examples_and_finds_mistakes(tmp_path: Path) -> None:
    (tmp_path / "examples.py").write_text(program())
    (tmp_path / "fixture.py").write_text(examples()[FIXTURE])
    (tmp_path / "wrong.py").write_text(
        "import pgstead\npgstead.opne()\npgstead.open().destroy(delete_data='no')\n"
        "pgstead.open().status().helthy\n"
    )
    # In the checkout, for its settings and its cache.
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", *tmp_path.glob("*.py")],
        cwd=PAGE.parents[1],
        capture_output=True,
        text=True,
        check=False,
    )
    errors = re.findall(r"(\w+\.py:\d+): error", checked.stdout)
    assert errors == ["wrong.py:2", "wrong.py:3", "wrong.py:4"], checked.stdout + checked.stderr
    assert Path(pgstead.__file__).with_name("py.typed").exists()
