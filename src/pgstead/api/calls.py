"""What surrounds each call of the library: checked arguments, signals, errors and the log."""

from __future__ import annotations

import inspect
import logging
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from datetime import datetime, timedelta
from functools import wraps
from pathlib import Path
from typing import Any, cast

from pydantic import ConfigDict, TypeAdapter, ValidationError

from pgstead.clusters.client_waits import waiting_for_clients
from pgstead.computer import allow_open_files
from pgstead.engine.plan import Change
from pgstead.errors import Interrupted, PgsteadError, Refused, SpecError
from pgstead.operations.backups.restore_elsewhere import Talk
from pgstead.operations.common import moments
from pgstead.operations.common.callbacks import Asking
from pgstead.redaction import redact, remember_environment

Duration = float | str | timedelta
"""Seconds, or a text such as `90s` or `5m`."""

Moment = datetime | str
"""A text is read as `--to` reads it. Without a time zone, both are this computer's time."""

_ARGUMENTS = {
    "all": "all_faults",
    "cluster": "clusters",
    "database": "databases",
    "fault": "faults",
    "from": "from_repository",
    "output": "folder",
    "yes_really": "allow_production",
}
"""The arguments that are not named as the option of their command."""

_COMMAND_OR_OPTION = re.compile(r"`[^`]*`|(?<!\S)--([a-z][a-z-]*)(?: [A-Z]{2,}\b)?")

_log = logging.getLogger("pgstead")
_log.addHandler(logging.NullHandler())  # or Python would print the warnings


def public[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Give a function what the command line does around each command."""
    signature = inspect.signature(function)

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with _guarded(signature.bind(*args, **kwargs)):
            return function(*args, **kwargs)

    @wraps(function)
    def generate(*args: P.args, **kwargs: P.kwargs) -> Iterator[Any]:
        with _guarded(signature.bind(*args, **kwargs)):
            yield from cast("Iterator[Any]", function(*args, **kwargs))

    return cast("Callable[P, T]", generate) if inspect.isgeneratorfunction(function) else call


@contextmanager
def _guarded(call: inspect.BoundArguments) -> Iterator[None]:
    allow_open_files()
    remember_environment()
    with _signals_interrupt():
        try:
            _check_types(call)
            yield
        except Interrupted as error:
            # A program that retries after an error must not take Ctrl-C for one.
            raise KeyboardInterrupt(redact(error.message)) from None
        except PgsteadError as error:
            _reword(error, call.signature.parameters)
            raise error from None  # the cause may quote a secret


def _check_types(call: inspect.BoundArguments) -> None:
    """Nothing is converted: `delete_data="no"` must not count as true."""
    config = ConfigDict(strict=True, arbitrary_types_allowed=True, allow_inf_nan=False)
    for name, value in call.arguments.items():
        parameter = call.signature.parameters[name]
        if parameter.annotation is parameter.empty:
            continue
        adapter = TypeAdapter(parameter.annotation, config=config)
        try:
            for item in value if parameter.kind is parameter.VAR_POSITIONAL else [value]:
                adapter.validate_python(item)
        except ValidationError as error:
            # The value is left out, since it may be a URL with a password.
            problem = error.errors()[0]["msg"]
            raise SpecError(f"`{name}` cannot be this {type(item).__name__}: {problem}") from None


def _reword(error: PgsteadError, parameters: Mapping[str, inspect.Parameter]) -> None:
    """Hide secrets, name arguments in place of options, and have a traceback show the hint."""

    def argument(found: re.Match[str]) -> str:
        name = (found[1] or "").replace("-", "_")
        name = name if name in parameters else _ARGUMENTS.get(name, "")
        if name not in parameters:
            return found[0]
        return f"`{name}=True`" if parameters[name].annotation is bool else f"`{name}`"

    error.message = _COMMAND_OR_OPTION.sub(argument, redact(error.message))
    error.args = (error.message,)
    if error.hint:
        error.hint = _COMMAND_OR_OPTION.sub(argument, redact(error.hint))
        if (note := f"hint: {error.hint}") not in getattr(error, "__notes__", ()):
            error.add_note(note)


@contextmanager
def _signals_interrupt() -> Iterator[None]:
    """Let SIGTERM and SIGHUP end the program only once the call has stopped as on Ctrl-C.

    A drill then repairs what it broke. Handlers that the program has set stay as they are.
    """
    received: list[int] = []

    def interrupt(number: int, _frame: object) -> None:
        received.append(number)
        signal.signal(number, signal.SIG_DFL)  # a second one ends the program at once
        raise KeyboardInterrupt

    is_main = threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGTERM, signal.SIGHUP) if is_main else ()
    taken = [number for number in numbers if signal.getsignal(number) is signal.SIG_DFL]
    for number in taken:
        signal.signal(number, interrupt)
    try:
        yield
    finally:
        for number in taken:
            if signal.getsignal(number) is interrupt:
                signal.signal(number, signal.SIG_DFL)
        if received:
            signal.raise_signal(received[0])


def path_of(path: str | Path) -> Path:
    """With `~` expanded, which the shell does for a command."""
    if "\0" in str(path):
        raise SpecError(f"{str(path)!r} is no path: it contains a null character")
    return Path(os.path.expanduser(path))  # noqa: PTH111 - never raises


def seconds_of(duration: Duration) -> float:
    plain = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return moments.duration(str(plain))


def timestamp_of(moment: Moment | None) -> float | None:
    """Seconds since 1970. Raises `SpecError` for a time that is invalid or ambiguous."""
    if moment is None:
        return None
    if isinstance(moment, datetime) and moment.tzinfo:
        return moment.timestamp()
    first, *others = moments.readings(str(moment), time.time())
    if others:
        spellings = ", ".join(repr(str(reading)) for reading in (first, *others))
        raise SpecError(f"{str(moment)!r} is ambiguous", hint=f"write one of {spellings}")
    return first.timestamp()


def client_limits(
    transactions: Duration | None, drain: Duration | None
) -> AbstractContextManager[None]:
    """How long planned work waits for clients. The limits hold for all threads."""
    given = {"transactions": transactions, "drain": drain}
    limits = {name: seconds_of(value) for name, value in given.items() if value is not None}
    return waiting_for_clients(**limits) if limits else nullcontext()


def yes(*_question: object) -> bool:
    """The answer to a command's question where no data is at stake."""
    return True


def yes_if(loss: str, **argument: bool) -> Callable[..., bool]:
    """The answer where data is lost: it raises `Refused` unless the caller's argument is true."""
    ((name, is_given),) = argument.items()

    def accept(*_question: object) -> bool:
        if not is_given:
            raise Refused(f"{loss}; nothing was changed", hint=f"add `{name}=True` to go ahead")
        return True

    return accept


def accepted[T](result: T | None) -> T:
    """An operation returns None only if its question was answered with no."""
    assert result is not None  # noqa: S101 - the library never declines
    return result


def say(text: str) -> None:
    _log.info("%s", redact(text))


def warn(warnings: Iterable[str]) -> None:
    for text in warnings:
        _log.warning("%s", redact(text))


class LoggedProgress:
    """Logs the steps of an apply and the rounds of a drill."""

    def step_started(self, change: Change, title: str) -> None:
        say(f"{change.address}: {title}")

    def round_started(self, fault: str, number: int, rounds: int) -> None:
        say(f"{fault}: round {number}" + (f" of {rounds}" if rounds else ""))

    def happened(self, what: str) -> None:
        say(what)

    def _ignore(self, *_args: object, **_kwargs: object) -> None:
        """The result or the error of the call tells how it ended."""

    change_started = change_ended = round_ended = stopping = _ignore


ASKING = Asking(yes, lambda: nullcontext(LoggedProgress()), warn)
TALK = Talk(ASKING, say)
