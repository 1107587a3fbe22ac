"""The commands `stop` and `start`."""

from __future__ import annotations

from typing import Annotated

import typer

from pgstead.cli.arguments import Yes, file_and_words
from pgstead.cli.terminal import confirm, out, stopping, telling

Words = Annotated[list[str] | None, typer.Argument(metavar="[FILE] [MACHINE]", hidden=True)]


def stop(words: Words = None, *, yes: Yes = False) -> None:
    """Stop one machine, or the whole stack; data is kept."""
    from pgstead.operations.lifecycle.power import stop as run  # noqa: PLC0415 - start-up time

    def accept(names: tuple[str, ...]) -> bool:
        return confirm(f"Stop {', '.join(names)}?", yes=yes)

    file, (machine,) = file_and_words(words, "[MACHINE]")
    with telling():
        stopped = run(file, machine, accept=accept, tell=stopping)
    out().print(f"Stopped {', '.join(stopped)}." if stopped else "Nothing was stopped.")


def start(words: Words = None) -> None:
    """Start one machine, or the whole stack."""
    from pgstead.operations.lifecycle.power import start as run  # noqa: PLC0415 - start-up time

    file, (machine,) = file_and_words(words, "[MACHINE]")
    with telling():
        started = run(file, machine, tell=stopping)
    out().print(f"Started {', '.join(started)}.")
