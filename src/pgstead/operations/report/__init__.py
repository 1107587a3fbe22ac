"""One file for a bug report. A part that cannot be read is named, and does not stop the others."""

from __future__ import annotations

import json
import os
import platform
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

from pgstead import deadline, debug_files, debug_log, spec
from pgstead.errors import Interrupted, NoAnswer, SpecError, as_pgstead_error
from pgstead.modules.build import secrets_of
from pgstead.operations.common.results import Status
from pgstead.operations.monitoring import logs
from pgstead.operations.planning.validate import validate
from pgstead.operations.report.masks import masked_stack_file, without_statements
from pgstead.operations.session import Session, running_session
from pgstead.operations.status import status
from pgstead.operations.timeline.history import read_timeline
from pgstead.redaction import redact, remember

SECONDS = 30.0
"""For each stage: checking the file, opening the state, and asking the machines."""

SERVER_LINES = 500
"""Of each service's log."""

DEBUG_LOGS = 20
DEBUG_LINES = 300
"""Of the end of each debug log."""

TIMELINE_ENTRIES = 500

_PACKAGES = ("pgstead", "patroni", "psycopg", "pydantic", "libvirt-python", "openstacksdk")

_PREFACE = """\
A report by `pgstead report`. Known secrets and the statements in the servers' logs are removed.
It has names, addresses, paths and the servers' messages: read it before you pass it on."""


@dataclass(slots=True)
class Report:
    """The texts by their titles, and for each part that is `missing` the reason."""

    parts: dict[str, str] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)

    @contextmanager
    def trying(self, part: str) -> Iterator[None]:
        """Any error only makes that part missing: the report may be about that very bug."""
        try:
            yield
        except Interrupted:
            raise
        except Exception as error:  # noqa: BLE001 - see above
            debug_log.note_traceback(error)
            self.missing[part] = redact(as_pgstead_error(error).message)

    def text(self) -> str:
        missing = "\n".join(f"{part}: {reason}" for part, reason in self.missing.items())
        parts = {"missing from this report": missing or "nothing", **self.parts}
        sections = (f"===== {title} =====\n{text.rstrip()}" for title, text in parts.items())
        lines = redact("\n\n".join((_PREFACE, *sections))).split("\n")
        return "".join(f"{logs.harmless(line)}\n" for line in lines)


def write_report(
    file: Path, target: Path, *, status_as_json: Callable[[Status], Mapping[str, Any]]
) -> Mapping[str, str]:
    """Write the report into a new private file, and return why parts of it are missing.

    It takes no lock and changes nothing. Raises `SpecError` if the `target` cannot be created.
    """
    try:
        descriptor = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        message = f"cannot create {target}: {error.strerror}"
        raise SpecError(message, hint="name a new file with --output") from None
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8", errors="replace") as output:
            report = _collect(file, status_as_json)
            output.write(report.text())
    except BaseException:
        target.unlink(missing_ok=True)
        raise
    return report.missing


def _collect(file: Path, status_as_json: Callable[[Status], Mapping[str, Any]]) -> Report:
    report = Report({"versions": _versions()})
    is_valid = False
    with report.trying("the stack file's values"):
        is_valid = _is_valid(file)
    with report.trying("stack file"):
        report.parts["stack file"] = masked_stack_file(file, is_valid=is_valid)
    with report.trying("status, timeline and the servers' logs"), ExitStack() as closing:
        with deadline.within(SECONDS):
            session = closing.enter_context(running_session(file))
        _ask_machines(report, session, status_as_json)
    with report.trying("debug logs"):
        report.parts |= _debug_logs(file)
    return report


def _versions() -> str:
    lines = [f"Python {platform.python_version()} on {platform.platform()}"]
    for package in _PACKAGES:
        with suppress(metadata.PackageNotFoundError):
            lines.append(f"{package} {metadata.version(package)}")
    return "\n".join([*lines, f"written at {time.strftime('%Y-%m-%d %H:%M:%S %z')}"])


def _is_valid(file: Path) -> bool:
    """True, or raises why that is not known. Only modules need the state to be checked."""
    stack = spec.load(file)
    remember(secrets_of([stack.passwords, stack.backup, stack.alerts, stack.cluster]))
    if stack.cluster is None:
        with deadline.within(SECONDS):
            deadline.in_time(partial(validate, file), _too_late)
    return True


def _too_late() -> NoAnswer:
    return NoAnswer(f"no answer within {SECONDS:g} s")


def _ask_machines(
    report: Report, session: Session, status_as_json: Callable[[Status], Mapping[str, Any]]
) -> None:
    def health() -> str:
        with deadline.within(SECONDS / 2):  # so that it still tells what did not answer
            seen = status(session)
        document = {**status_as_json(seen), "facts": seen.facts}
        return json.dumps(document, indent=2, ensure_ascii=False, default=str)

    def events() -> str:
        with deadline.within(SECONDS - deadline.GRACE):
            timeline = read_timeline(session)
        if timeline.unasked:
            report.missing["a part of the timeline"] = "; ".join(timeline.unasked)
        entries = timeline.entries[:TIMELINE_ENTRIES]
        return "\n".join(
            f"{entry.at:%Y-%m-%d %H:%M:%S%z} {entry.kind}: {entry.text}" for entry in entries
        )

    readers: dict[str, Callable[[], str]] = {"status": health, "timeline": events}
    for source in logs.sources_of(session) if session.platform.has_servers else ():
        readers[f"log of {source.name}"] = partial(_server_log, source)
    questions = {part: deadline.Question(read, SECONDS) for part, read in readers.items()}
    for part, question in questions.items():
        with report.trying(part):
            if not question.is_answered():
                raise _too_late()
            report.parts[part] = question.answer()


def _server_log(source: logs.Source) -> str:
    wanted = logs.Wanted(SERVER_LINES)
    lines = [line for line in without_statements(source.read(wanted)) if wanted.has(line)]
    return "\n".join(map(logs.formatter([source]), wanted.last(lines)))


def _debug_logs(file: Path) -> dict[str, str]:
    """The latest ones, without those of commands for other stack files."""
    own = " ".join(f"{debug_log.STACK_FILE}{file.absolute()}".split())
    parts: dict[str, str] = {}
    for path, _ in debug_files.newest_first():
        with suppress(FileNotFoundError):  # another command has pruned it
            text = path.read_text(encoding="utf-8", errors="replace")
            if f" {own}\n" in text or debug_log.STACK_FILE not in text:
                title, _, records = text.partition("\n")
                last = records.splitlines()[-DEBUG_LINES:]
                parts[f"debug log {path.name}"] = "\n".join((title, *last))
        if len(parts) == DEBUG_LOGS:
            break
    return parts
