"""Finds the keys of a stack file that take a secret, and finds a marked secret in any text."""

from __future__ import annotations

import base64
import re
import secrets
import socket
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from inspect import get_annotations
from pathlib import Path
from typing import Any, get_args, get_origin

from pydantic import BaseModel, SecretStr

from pgstead.cli import main
from pgstead.modules.registry import MODELS
from pgstead.spec.cluster import Cluster
from pgstead.spec.settings import StackSettings
from support.stack import Stack

ANY = "*"
"""In a path: any name in a mapping."""

_KEPT = (".log", ".db", ".plan", ".report", "pgss_query_texts.stat")
_STARTED = "started by pgstead: "
_URL_KEY = re.compile(r"(.*_)?(url|uri|endpoint|repo|proxy|webhook|heartbeat|alertmanager)")


@dataclass(frozen=True)
class Place:
    """A key of a model, and one path that leads to it. `tags` are each `kind` and `source` there.

    A number in the path stands for the items of a list.
    """

    model: str
    key: str
    path: tuple[str | int, ...] = field(compare=False)
    tags: Mapping[tuple[str | int, ...], str] = field(compare=False)
    is_secret: bool = field(compare=False)

    @property
    def is_url(self) -> bool:
        return bool(_URL_KEY.fullmatch(self.key))

    def __str__(self) -> str:
        return f"{self.model}.{self.key}".removeprefix("pgstead.")


def places() -> Iterator[Place]:
    """Every way to a key that is declared as secret, or that is named like a URL."""
    yield from _below(StackSettings, (), {})
    yield from _below(Cluster, ("cluster",), {})
    for source, model in MODELS.items():
        yield from _below(model, ("modules", ANY), {("modules", ANY, "source"): source})


def _below(annotation: Any, path: tuple[str | int, ...], tags: Any) -> Iterator[Place]:
    origin = get_origin(annotation)
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        if (kind := annotation.model_fields.get("kind")) and isinstance(kind.default, str):
            tags = {**tags, (*path, "kind"): kind.default}
        for key, declared in annotation.model_fields.items():
            takes = set(_plain_types(declared.annotation))
            if SecretStr in takes or (str in takes and _URL_KEY.fullmatch(key)):
                owner = next(base for base in annotation.__mro__ if key in get_annotations(base))
                model = f"{owner.__module__}.{owner.__name__}"
                yield Place(model, key, (*path, key), tags, SecretStr in takes)
            yield from _below(declared.annotation, (*path, key), tags)
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        yield from _below(get_args(annotation)[1], (*path, ANY), tags)
    else:
        for argument in get_args(annotation):
            yield from _below(argument, (*path, 0) if origin is tuple else path, tags)


def _plain_types(annotation: Any) -> Iterator[type]:
    if isinstance(annotation, type):
        yield annotation
    for argument in get_args(annotation):
        yield from _plain_types(argument)


def new_mark() -> str:
    """Letters and digits, which every kind of quoting leaves as they are."""
    return f"mark{secrets.token_hex(8)}"


def forms(mark: str) -> list[str]:
    """The mark as it is, in hexadecimal, and in base64 after a text of any length."""
    shifted = (base64.b64encode(b"..."[:shift] + mark.encode()).decode() for shift in range(3))
    return [mark, mark.encode().hex(), *(encoded[4:-4] for encoded in shifted)]


def leaks(marks: Mapping[str, str], texts: Mapping[str, str]) -> list[str]:
    """Which of the marks are in which of the texts; both are given by their names."""
    return [
        f"{name} is in {where}: {line.strip()[:300]}"
        for name, mark in marks.items()
        for form in forms(mark)
        for where, text in texts.items()
        if form in text
        for line in [next(line for line in text.splitlines() if form in line)]
    ]


def traced(stack: Stack, *words: str, code: int | None = 0) -> str:
    """All that a command prints, and the command line of each program that it starts."""
    (stack.folder / "home").mkdir(exist_ok=True)  # for the debug log
    done = stack.run("--debug", *words, code=code, program=_tracing_main)
    tracebacks = [file.read_text() for file in stack.folder.glob("pgstead-debug-*.log")]
    return "\n".join((done.stdout, done.stderr, *tracebacks))


def _tracing_main() -> None:
    def note(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "subprocess.Popen":
            print(_STARTED, arguments[1], file=sys.stderr)  # noqa: T201

    sys.addaudithook(note)
    main()


def open_files(*folders: Path) -> dict[str, str]:
    """The texts of logs, the state, saved plans, reports, and the files that everybody may read."""
    texts = {}
    for file in (file for folder in folders for file in folder.rglob("*")):
        with suppress(FileNotFoundError):  # the servers run meanwhile
            is_kept = file.name.endswith(_KEPT)
            if file.is_file() and (is_kept or file.stat().st_mode & 0o004):
                texts[str(file)] = file.read_bytes().decode("latin-1")
    return texts


@contextmanager
def closed_port() -> Iterator[int]:
    """A port of 127.0.0.1 that refuses every connection, and that nobody else can take."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]
