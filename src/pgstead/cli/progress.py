"""Shows the progress of an apply, and what every long wait is for.

A terminal shows lines that change in place; a pipe or a log file gets a new line now and then.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from rich.console import Console, Group
from rich.live import Live
from rich.spinner import Spinner
from rich.text import Text

from pgstead.engine.plan import Change
from pgstead.errors import Interrupted, PgsteadError
from pgstead.redaction import redact
from pgstead.waiting import Wait, under_way

SHOWN = 20
"""The most running changes that are shown, to fit an ordinary terminal."""

STOPPING = "stopping after the current steps; press Ctrl-C again to stop at once"

PATIENCE = 3.0
"""Seconds until a terminal shows what a wait is for."""

FIRST, EVERY = 5.0, 30.0
"""Without a terminal: seconds until a wait is printed first, and until it is printed again."""

RAREST = 240.0
"""A line that says nothing new comes half as often each time, but at least after these seconds."""

TICK = 0.2
"""Seconds between two checks for long waits."""

DAY = 24 * 3600.0
"""For waits that may take longer, no limit is shown."""


def words(wait: Wait) -> str:
    """What the wait is for, the last error, and how long it may still take."""
    said = [line.strip() for line in redact(wait.reason).splitlines() if line.strip()]
    why = f": {said[-1]}" if said else ""
    # What is asked last may answer after the limit.
    most = "" if wait.left > DAY or wait.left < 1 else f" (times out in {_in_words(wait.left)})"
    return f"{_subject(wait)}{why}{most}"


def _subject(wait: Wait) -> str:
    return wait.work or f"waiting for {wait.what}"


def _in_words(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} min"  # noqa: PLR2004


@dataclass
class _Line:
    """A running change; its steps and their waits are all in one thread."""

    change: Change
    began: float = field(default_factory=time.monotonic)
    title: str = ""
    thread: int = 0
    step_began: float = 0.0

    def step(self, title: str) -> None:
        """Another step begins, in the calling thread."""
        self.title, self.thread, self.step_began = title, threading.get_ident(), time.monotonic()


class Now:
    """Decides when to print something that is still going on: after `FIRST` s, then `EVERY` s."""

    def __init__(self) -> None:
        self._told: dict[object, tuple[float, float, str | None]] = {}

    def __call__(self, key: object, seconds: float, news: str | None = None) -> bool:
        """Whether to print the thing named `key` now, which has taken so many `seconds`.

        While its `news` stay the same, the pauses grow.
        """
        last, pause, before = self._told.get(key, (-EVERY, EVERY, None))
        is_same = news is not None and news == before
        if seconds < FIRST or seconds - last < (pause if is_same else EVERY):
            return False
        self._told[key] = seconds, min(2 * pause, RAREST) if is_same else EVERY, news
        return True


def _felt(wait: Wait) -> float:
    """The seconds by which it is due: an urgent wait counts as long after its first second."""
    return wait.waited + FIRST * (wait.is_urgent and wait.waited >= 1)


def _print_waits(console: Console, now: Now, waits: Iterable[Wait]) -> None:
    """Print those that are due for another line; of several for the same, only the oldest."""
    oldest: dict[str, Wait] = {}
    for wait in waits:
        oldest.setdefault(_subject(wait), wait)
    for wait in oldest.values():
        if now((wait.thread, wait.began), _felt(wait), wait.reason):
            console.print(Text(f"{words(wait)}, {_in_words(wait.waited)} so far"))


def print_plain_waits(console: Console, now: Now) -> None:
    """Print the waits that are due for another line, unless an apply shows its progress."""
    if _screen.acquire(blocking=False):
        try:
            _print_waits(console, now, under_way())
        finally:
            _screen.release()


class _Progress:
    """Keeps track of the running changes, which several threads report."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._lock = threading.Lock()
        self._lines: dict[str, _Line] = {}

    def change_started(self, change: Change) -> None:
        with self._lock:
            self._lines[change.address] = _Line(change)

    def stopping(self) -> None:
        """Say that the current steps will end first."""
        self._console.print(Text(STOPPING, style="yellow"))


class PlainProgress(_Progress):
    """Prints a line when a step begins, now and then while it runs, and when its change ends."""

    def __init__(self, console: Console) -> None:
        super().__init__(console)
        self._now = Now()

    def step_started(self, change: Change, title: str) -> None:
        with self._lock:
            self._lines[change.address].step(title)
            self._console.print(Text(f"{change.address}: {title}"))

    def change_ended(self, change: Change, error: PgsteadError | None) -> None:
        with self._lock:
            seconds = time.monotonic() - self._lines.pop(change.address).began
            self._console.print(Text(f"{change.address}: {_ending(error)} after {seconds:.1f} s"))

    def tick(self) -> None:
        """Print the steps that take long, and what they wait for.

        Machines that share a step, as they do their host's packages, get one line.
        """
        waits = {wait.thread: wait for wait in under_way()}
        with self._lock:
            busy = {line.title for line in self._lines.values() if line.thread in waits}
            for address, line in self._lines.items():
                wait, seconds = waits.pop(line.thread, None), time.monotonic() - line.step_began
                if not line.title or (wait is None and line.title in busy):
                    continue
                news = f"{_subject(wait)}{wait.reason}" if wait else ""
                felt = max(seconds, _felt(wait) if wait else 0)
                if self._now((address, line.step_began), felt, news):
                    what = words(wait) if wait else line.title
                    self._console.print(Text(f"{address}: {_in_words(seconds)} so far: {what}"))
            _print_waits(self._console, self._now, waits.values())


class LiveProgress(_Progress):
    """Shows running changes with a spinner, below the list of those that are done."""

    def __init__(self, console: Console) -> None:
        super().__init__(console)
        self._spinner = Spinner("dots")

    def __rich__(self) -> Group:
        """Render the running changes and their long waits."""
        with self._lock:
            lines = list(self._lines.values())
        frame = str(self._spinner.render(time.monotonic()))
        waits = {wait.thread: wait for wait in _long()}
        shown: list[Text] = []
        for line in lines[:SHOWN]:
            shown.append(_under_way(line, frame))
            if (wait := waits.pop(line.thread, None)) and wait.work != line.title:
                shown.append(Text(f"    {words(wait)}", style="dim"))
        if len(lines) > SHOWN:
            shown.append(Text(f"  and {len(lines) - SHOWN} more", style="dim"))
        shown.extend(Text.assemble((f"{frame} ", "cyan"), words(wait)) for wait in waits.values())
        return Group(*shown)

    def step_started(self, change: Change, title: str) -> None:
        with self._lock:
            self._lines[change.address].step(title)

    def change_ended(self, change: Change, error: PgsteadError | None) -> None:
        """Replace the change's spinner by a line that stays."""
        with self._lock:
            line = self._lines.pop(change.address)
        seconds = time.monotonic() - line.began
        sign, style = ("✓", "green") if error is None else ("✗", "red")
        if isinstance(error, Interrupted):
            sign, style = "…", "yellow"
        self._console.print(
            Text.assemble(
                (f"{sign} ", style),
                (f"{change.address:<28}", "bold"),
                f"{_done(change, error):<14}",
                (f"{seconds:5.1f} s", "dim"),
            )
        )


def _under_way(line: _Line, frame: str) -> Text:
    seconds = time.monotonic() - line.began
    return Text.assemble(
        (f"{frame} ", "cyan"),
        (f"{line.change.address:<28}", "bold"),
        f"{line.title:<40.40}",
        (f"{seconds:5.1f} s", "dim"),
    )


def _done(change: Change, error: PgsteadError | None) -> str:
    words = {"create": "created", "forget": "forgotten"}
    return (
        words.get(change.action, f"{change.action.rstrip('e')}ed") if not error else _ending(error)
    )


def _ending(error: PgsteadError | None) -> str:
    if error is None:
        return "done"
    return "stopped" if isinstance(error, Interrupted) else "failed"


def _long() -> tuple[Wait, ...]:
    return tuple(wait for wait in under_way() if _felt(wait) >= PATIENCE)


_screen = threading.Lock()
"""Held by whoever draws lines that change in place: a terminal can have only one such area."""

_wanted = threading.Event()
"""Set while an apply waits for `_screen`."""


@contextmanager
def progress(console: Console) -> Iterator[LiveProgress | PlainProgress]:
    """Show an apply's progress, in the way that suits a terminal or a log file."""
    _wanted.set()
    with _screen:
        _wanted.clear()
        if console.is_terminal:
            live = LiveProgress(console)
            with Live(live, console=console, refresh_per_second=10, transient=True):
                yield live
            return
        plain = PlainProgress(console)
        with _ticking(lambda _end: plain.tick()):
            yield plain


def long_waits(console: Console) -> AbstractContextManager[None]:
    """Show every long wait of a command, unless `progress` does so."""
    if console.is_terminal:
        return _ticking(partial(_show_waits, console))
    now = Now()
    return _ticking(lambda _end: print_plain_waits(console, now))


def _show_waits(console: Console, end: threading.Event) -> None:
    """Show long waits while there are any; in between, questions can use the terminal."""
    if _wanted.is_set() or not _long() or not _screen.acquire(blocking=False):
        return
    try:
        with Live(LiveProgress(console), console=console, refresh_per_second=10, transient=True):
            while _long() and not _wanted.is_set() and not end.wait(TICK):
                pass
    finally:
        _screen.release()


@contextmanager
def _ticking(tick: Callable[[threading.Event], None]) -> Iterator[None]:
    """Call `tick` again and again in another thread, with an event that the context's end sets."""
    end = threading.Event()

    def run() -> None:
        with suppress(OSError):  # the terminal or pipe was closed
            while not end.wait(TICK):
                tick(end)

    thread = threading.Thread(target=run, name="telling", daemon=True)
    thread.start()
    try:
        yield
    finally:
        end.set()
        thread.join()
