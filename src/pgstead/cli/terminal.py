"""The terminal: results go to standard output, progress and questions to standard error."""

from __future__ import annotations

import json
import logging
import os
import sys
from contextlib import AbstractContextManager, suppress
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from pgstead import debug_log
from pgstead.errors import SpecError
from pgstead.redaction import redact

if TYPE_CHECKING:
    from rich.console import Console


WIDE = 1000
"""Columns in pipes and log files, so that nothing is wrapped or cut off there."""


class Format(StrEnum):
    """How a result is printed."""

    TEXT = "text"
    JSON = "json"


def out() -> Console:
    """The console for results."""
    return _console(stderr=False)


def err() -> Console:
    """The console for progress, warnings and questions."""
    return _console(stderr=True)


def _console(*, stderr: bool) -> Console:
    """It prints texts as they are, without markup: they may hold users' text."""
    from rich.console import Console  # noqa: PLC0415 - not needed for JSON

    width = None if (sys.stderr if stderr else sys.stdout).isatty() else WIDE
    return Console(stderr=stderr, markup=False, highlight=False, emoji=False, width=width)


def say(title: str) -> None:
    """Print what is being done, on standard error."""
    with suppress(OSError):  # the terminal was closed
        err().print(title)


def print_json(document: Any) -> None:
    """Print one JSON document on standard output."""
    escaped = sys.stdout.encoding != "utf-8"  # which JSON must be (RFC 8259); ASCII is, too
    sys.stdout.write(json.dumps(document, indent=2, ensure_ascii=escaped, default=str) + "\n")


def warn(warnings: tuple[str, ...] | list[str]) -> None:
    """Print warnings on standard error, except those that were logged, and so printed, before."""
    warnings = [warning for warning in warnings if warning not in LOGGED_WARNINGS.printed]
    if not warnings:
        return
    from rich.text import Text  # noqa: PLC0415 - not needed where nothing is wrong

    console = err()
    for warning in warnings:
        debug_log.note(f"warning: {warning}")
        console.print(Text.assemble(("warning: ", "bold yellow"), redact(warning)))


class _LoggedWarnings(logging.Handler):
    """Prints the warnings that cannot wait for a command's result."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.printed: set[str] = set()

    def emit(self, record: logging.LogRecord) -> None:
        warning = record.getMessage().removeprefix("warning: ")
        with suppress(OSError):
            warn([warning])
        self.printed.add(warning)


LOGGED_WARNINGS = _LoggedWarnings()


def telling() -> AbstractContextManager[None]:
    """Within this context, every long wait is shown on standard error."""
    from pgstead.cli.progress import long_waits  # noqa: PLC0415 - start-up time

    return long_waits(err())


def stopping() -> None:
    """Say that Ctrl-C has arrived: the current step may take a moment to end."""
    err().print("stopping; press Ctrl-C again to stop at once", style="yellow")


def _await_line() -> None:
    """Wait until standard input has a line or ends, or a signal arrives.

    `input` alone would notice a signal that arrives just before it reads only after the answer.
    Here the signal's number, written to a pipe, ends the wait (`signal.set_wakeup_fd`).
    """
    import select  # noqa: PLC0415 - only needed for questions
    import signal  # noqa: PLC0415

    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    before = signal.set_wakeup_fd(writing)
    try:
        while sys.stdin not in select.select([sys.stdin, reading], [], [])[0]:
            os.read(reading, 1)  # a signal that stops nothing, e.g. that the window was resized
    finally:
        signal.set_wakeup_fd(before)
        os.close(reading)
        os.close(writing)


def _answer(question: str, instruction: str) -> str:
    """What the user types; nothing after Ctrl-D."""
    from rich.text import Text  # noqa: PLC0415 - only needed for questions

    err().print(Text.assemble((question, "bold"), f" {instruction}: "), end="")
    try:
        _await_line()
        return input().strip()
    except EOFError:
        err().print()
        return ""


def confirm(question: str, *, yes: bool) -> bool:
    """Ask the user, unless `yes`.

    Raises `SpecError`, which names the flag to use, if standard input is not a terminal.
    """
    if yes:
        return True
    if not sys.stdin.isatty():
        raise SpecError(
            f"cannot ask without a terminal: {question}", hint="add --yes to skip the question"
        )
    return _answer(question, "Type 'yes' to continue") == "yes"


def pick(problem: str, spellings: list[str]) -> int:
    """Ask which of these is meant; gives its index. Raises `SpecError` without an answer."""
    numbers = [str(number) for number, _ in enumerate(spellings, 1)]
    if sys.stdin.isatty():
        say(f"{problem}:")
        for number, one in zip(numbers, spellings, strict=True):
            say(f"  {number}  {one}")
        if (answer := _answer("Which do you mean?", "Type its number")) in numbers:
            return numbers.index(answer)
    raise SpecError(problem, hint=f"write one of {', '.join(map(repr, spellings))}")
