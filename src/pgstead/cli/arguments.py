"""Arguments and options that several commands share."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.terminal import Format, pick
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
    except OSError, ValueError:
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
StackFiles = Annotated[
    list[Path] | None,
    typer.Argument(
        metavar="[FILE]...",
        help="The stack files; may be left out where the folder holds only one.",
    ),
]
Output = Annotated[Format, typer.Option("--format", help="How to print the result.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def _offer_passphrase(context: typer.Context, file: Path | None) -> Path | None:
    """Let it open the state on the machines, too, while the command runs."""
    if file is not None:
        from pgstead.engine.state.export import PASSPHRASE_FILE  # noqa: PLC0415 - start-up time

        os.environ[PASSPHRASE_FILE] = str(file.absolute())
        context.call_on_close(lambda: os.environ.pop(PASSPHRASE_FILE, None))
    return file


Cluster = Annotated[
    str | None,
    typer.Option(
        "--cluster", metavar="NAME", help="The Patroni cluster, if the stack has several."
    ),
]

Server = Annotated[
    str | None,
    typer.Option("--server", metavar="NAME", help="Which cluster or server, if there are several."),
]
Repository = Annotated[
    str | None,
    typer.Option(
        "--repository",
        metavar="first|second",
        help="Use only this one of the stack's two backup repositories.",
    ),
]

PassphraseFile = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file",
        help="File that holds the passphrase, or PGSTEAD_PASSPHRASE.",
        callback=_offer_passphrase,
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


def _seconds(text: str) -> float:
    from pgstead.operations.common.moments import duration  # noqa: PLC0415 - start-up time

    try:
        return duration(text)
    except SpecError as error:
        raise typer.BadParameter(error.message) from None


def _limit_waiting(
    context: typer.Context, param: typer.CallbackParam, seconds: float | None
) -> None:
    """It holds while the command runs. The parameter's name is a field of `ClientWaits`."""
    if seconds is not None:
        from pgstead.clusters.client_waits import waiting_for_clients  # noqa: PLC0415 - start-up

        context.with_resource(waiting_for_clients(**{param.name or "": seconds}))


WaitTransactions = Annotated[
    float | None,
    typer.Option(
        "--wait-transactions",
        metavar="SECONDS",
        parser=_seconds,
        help="How long to wait for long transactions before the leader stops; then they are"
        " rolled back (default: 10).",
        callback=_limit_waiting,
    ),
]
Drain = Annotated[
    float | None,
    typer.Option(
        "--drain",
        metavar="SECONDS",
        parser=_seconds,
        help="How long to wait for sessions to leave a standby or a host; the rest are ended"
        " (default: 5; in `maintenance` 30).",
        callback=_limit_waiting,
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


With = Annotated[
    list[Path] | None,
    typer.Option(
        "--with", metavar="FILE", help="Take along another stack on the same hosts; repeatable."
    ),
]
Ignore = Annotated[
    list[str] | None,
    typer.Option(
        "--ignore",
        metavar="STACK",
        help="Go on although this other stack runs there; a reboot interrupts it. Repeatable.",
    ),
]


def file_and_words(given: list[str] | None, expected: str) -> tuple[Path, list[str | None]]:
    """The stack file, and the other words by position: None where one was left out.

    `expected` is a usage text, e.g. `MACHINE [SERVICE]`. Raises `SpecError` when there are
    more words than it has, or a word that is no option is missing.
    """
    file, words = split_file(given)
    names = expected.split()
    needed = sum(not name.startswith("[") for name in names)
    if not needed <= len(words) <= len(names):
        raise SpecError(
            f"expected [FILE] {expected}, but got: {' '.join(words) or 'nothing'}",
            hint="run the command with --help",
        )
    return file, [*words, *[None] * (len(names) - len(words))]


def moment_of(text: str) -> float:
    """Seconds since 1970 for a time; asks which is meant if it is ambiguous."""
    from pgstead.operations.common.moments import readings  # noqa: PLC0415 - start-up time

    found = readings(text, time.time())
    spellings = [one.isoformat(" ") for one in found]
    return found[pick(f"{text!r} is ambiguous", spellings) if found[1:] else 0].timestamp()


def moment_or_age(text: str) -> float:
    """Seconds since 1970 for a time in the past, or for an age such as `10m` or `1h30m`."""
    moment = moment_of(text)
    if moment > time.time():
        raise SpecError(f"{text!r} is in the future", hint="name a time in the past")
    return moment
