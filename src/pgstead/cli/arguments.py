"""Arguments and options that several commands share."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sys
import time
from datetime import datetime
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.terminal import Format
from pgstead.errors import SpecError

DEFAULT_FILE = Path("pgstead.yaml")
SUFFIXES = (".yaml", ".yml", ".json")

_KEYS = ("cluster", "modules")
_CONTENT = re.compile(rf"""^["']?({"|".join(_KEYS)})["']?\s*:""", re.MULTILINE)


def find_file(given: Path | None = None) -> Path:
    """The stack file: the one given, else pgstead.yaml, else the only one in this folder.

    Raises `SpecError` with their names where there are several.
    """
    if given is not None:
        return given
    found = stack_files()
    if len(found) > 1:
        names = ", ".join(map(str, found))
        raise SpecError(f"several stack files are here: {names}", hint="name the one you mean")
    return found[0] if found else DEFAULT_FILE


def stack_files() -> list[Path]:
    """What a command without FILE could mean: pgstead.yaml, else every stack file here."""
    if DEFAULT_FILE.exists():
        return [DEFAULT_FILE]
    return sorted(path for path in Path().iterdir() if _holds_a_stack(path))


def _holds_a_stack(path: Path) -> bool:
    """Whether a file has the keys of a stack file: other programs use YAML and JSON, too."""
    if path.suffix not in SUFFIXES or not path.is_file():
        return False
    try:
        text = path.read_text(encoding="utf-8")
        if path.suffix == ".json":
            document = json.loads(text)
            return isinstance(document, dict) and not document.keys().isdisjoint(_KEYS)
    except (OSError, ValueError):
        return False
    return bool(_CONTENT.search(text))  # without a parser: it would cost a tenth of a second


def _file_or_found(context: typer.Context, param: typer.CallbackParam, value: Path) -> Path:
    source = context.get_parameter_source(param.name or "")
    return find_file() if source is not None and source.name == "DEFAULT" else value


StackFile = Annotated[
    Path,
    typer.Argument(
        metavar="[FILE]",
        help="The stack file; may be left out where the folder holds only one.",
        show_default=True,
        callback=_file_or_found,
    ),
]
OptionalStackFile = Annotated[
    Path | None,
    typer.Argument(
        metavar="[FILE]", help="The stack file; may be left out where the folder holds only one."
    ),
]
"""For commands that can work without a stack file: they call `find_file` when they need one."""
Output = Annotated[Format, typer.Option("--format", help="How to print the result.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
PassphraseFile = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file", help="File that holds the passphrase, or PGSTEAD_PASSPHRASE."
    ),
]
Recreate = Annotated[
    list[str] | None,
    typer.Option(
        "--recreate",
        metavar="ADDRESS",
        help="Recreate this resource even though its data is lost; a cluster (etcd.NAME) "
        "stands for its members.",
    ),
]


def split_file(words: list[str] | None) -> tuple[Path, list[str]]:
    """The stack file and the rest; a first word that is no file's name belongs to the rest."""
    if words and (Path(words[0]).suffix in SUFFIXES or Path(words[0]).is_file()):
        return Path(words[0]), words[1:]
    return find_file(), words or []


def as_called(*words: str | Path) -> str:
    """A pgstead command that works when it is pasted into the shell that called this one."""
    program, on_path = [sys.argv[0]], shutil.which("pgstead")
    if Path(sys.argv[0]).name == "__main__.py":
        program = [sys.executable, "-m", "pgstead"]
    elif on_path and Path(on_path).resolve() == Path(sys.argv[0]).resolve():
        program = ["pgstead"]
    return shlex.join([*program, *map(str, words)])


def at_most(words: list[str], expected: str) -> list[str | None]:
    """The words by position, None where one was left out.

    `expected` is a usage text, e.g. `MACHINE [SERVICE]`. Raises `SpecError` when there are
    more words than it has, or a word that is no option is missing.
    """
    names = expected.split()
    needed = sum(not name.startswith("[") for name in names)
    if not needed <= len(words) <= len(names):
        raise SpecError(
            f"expected [FILE] {expected}, but got: {' '.join(words) or 'nothing'}",
            hint="run the command with --help",
        )
    return [*words, *[None] * (len(names) - len(words))]


def moment_of(text: str) -> float:
    """Seconds since 1970; a time without a zone is this machine's, also as pgstead prints it."""
    plain = text.strip().removesuffix(f" {datetime.now().astimezone().tzname()}")
    try:
        return datetime.fromisoformat(re.sub(r" ?(UTC|GMT)$", "Z", plain)).astimezone().timestamp()
    except ValueError:
        raise SpecError(
            f"{text!r} is not a valid time",
            hint="write e.g. '2026-12-18 14:03:07' or '2026-12-18T13:03Z'",
        ) from None


_CLOCK = re.compile(r"([01]?\d|2[0-3]):[0-5]\d(:[0-5]\d)?")
_AGE = re.compile(r"(\d{1,6}) ?(s|min|m|h|d) ?")
_SECONDS = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}


def moment_or_age(text: str) -> float:
    """Seconds since 1970 for a date and time, a time of today, or an age: `10m`, `1h30m`.

    Raises `SpecError` for a time in the future.
    """
    now, text = time.time(), text.strip()
    if _CLOCK.fullmatch(text):
        text = f"{datetime.now().astimezone().date()} {text:0>{5 if text.count(':') == 1 else 8}}"
    if text and not _AGE.sub("", text):
        return now - sum(int(count) * _SECONDS[unit] for count, unit in _AGE.findall(text))
    try:
        moment = moment_of(text)
    except SpecError as error:
        hint = "write how long ago, e.g. 10m or 2h, or a time, e.g. '2026-12-18 14:03:07'"
        raise SpecError(error.message, hint=hint) from None
    if moment > now:
        raise SpecError(f"{text!r} is in the future", hint="name a time in the past")
    return moment
