"""The condition of a member's machine: disk space, memory, and what PostgreSQL logged lately."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial

from pgstead import agent
from pgstead.agent.health.finding import CRASH, START, Finding
from pgstead.agent.health.problems import Disk, Memory, disk_warning, shortages
from pgstead.agent.postgres.log_lines import SESSION_ENDS, fatal_line, working_since
from pgstead.agent.rebuild.conditions import removed_segment
from pgstead.agent.services.reasons import plain_line
from pgstead.deadline import Question, is_set
from pgstead.errors import PgsteadError
from pgstead.machine import Directory, Machine, path
from pgstead.platforms.base import Platform
from pgstead.reach.base import Reach, as_user
from pgstead.reach.services import services_down
from pgstead.redaction import redact

__all__ = [
    "Condition",
    "Disk",
    "LogLine",
    "Memory",
    "ask",
    "last_words",
    "read",
    "recent",
]

SECONDS = 5.0
"""For all machines together, unless the caller has a deadline."""

COMMAND_SECONDS = 60.0
"""Longer than a deadline: a machine that hangs is to be late, not to fail and be left out."""

RECENT = timedelta(minutes=5)
"""How old a line of the log may be. A server that keeps crashing writes more often."""

LOG_LINES = 400
SHOWN_LINES = 5

LOGGING = ("patroni", "postgres")
"""The services that write PostgreSQL's log."""

ROUTINE = SESSION_ENDS

RECEIVING = ("the primary server", "WAL stream")
"""What FATAL lines have that end a standby's connection to the leader, while the server runs on."""


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line that PostgreSQL logged as FATAL or PANIC."""

    at: datetime
    level: str
    text: str

    @property
    def ends_server(self) -> bool:
        """Whether it is about the server, not about one session."""
        return self.level == "PANIC" or not self.text.startswith(ROUTINE)


@dataclass(frozen=True, slots=True)
class Condition:
    """A machine's condition; `log` holds recent lines, the oldest first.

    `kept` are old data folders that a rebuild left beside the one in use. `discarded_wal` are
    folders with WAL that a rewind or a new copy has discarded. `archive` says why a standby has
    not got the segment from the archive that the leader has removed.
    """

    disks: tuple[Disk, ...] = ()
    memory: Memory | None = None
    log: tuple[LogLine, ...] = ()
    kept: tuple[str, ...] = ()
    discarded_wal: tuple[str, ...] = ()
    archive: str = ""

    def troubles(self, *, healthy: bool) -> Iterator[Finding]:
        """The machine's problems, in words; `healthy` tells whether its server serves."""
        yield from shortages(self.disks, self.memory)
        yield from self.logged_problems(healthy=healthy)

    def logged_problems(self, *, healthy: bool) -> Iterator[Finding]:
        crashes = [line for line in self.log if line.level == "PANIC"]
        ends = [line for line in self.log if line.ends_server]
        if crashes:
            often = f" {len(crashes)} times" if len(crashes) > 1 else ""
            minutes = RECENT.total_seconds() / 60
            words = f"PostgreSQL crashed{often} within {minutes:.0f} minutes: {crashes[-1].text}"
            yield Finding(words, CRASH)
        elif self.archive and not healthy:
            words = "PostgreSQL is behind, and needs WAL that the leader has removed"
            yield Finding(f"{words}; {self.archive}", START)
        elif ends and not healthy:
            text = ends[-1].text
            receives = any(words in text for words in RECEIVING)
            what = "could not follow the leader" if receives else "does not start"
            yield Finding(f"PostgreSQL {what}: {text}", START)

    def warnings(self) -> Iterator[Finding]:
        """Warnings of problems that the machine will have soon."""
        for disk in self.disks:
            if disk.filling:
                yield disk_warning(disk, disk.filling)


def ask(platform: Platform, machines: Iterable[Machine]) -> dict[str, Question[Condition | None]]:
    """Ask each machine that holds data, by name. The answer is None if it cannot be reached."""

    def condition(machine: Machine, data: Directory) -> Condition | None:
        with suppress(PgsteadError):
            services = [one.name for one in machine.software.services if one.name in LOGGING]
            return read(platform.reach(machine.name), path(data.path), services, data.owner)
        return None

    seconds = math.inf if is_set() else SECONDS
    return {
        machine.name: Question(partial(condition, machine, data), seconds)
        for machine in machines
        if (data := next((folder for folder in machine.software.directories if folder.data), None))
    }


def last_words(platform: Platform, machines: Iterable[str]) -> str:
    """Why PostgreSQL does not run on those machines of a Patroni cluster, in its own words.

    Where Patroni itself is down, it says that. Empty where nothing was logged about it lately.
    """
    return "; ".join(f"{name}: {said}" for name in machines if (said := _last(platform, name)))


def _last(platform: Platform, machine: str) -> str:
    with suppress(PgsteadError):
        reach = platform.reach(machine)
        for down in services_down(reach, LOGGING[:1]):
            return str(down)
        return failure.text if (failure := last_failure(platform, machine)) else ""
    return ""


def last_failure(platform: Platform, machine: str) -> LogLine | None:
    """The line with which a member's PostgreSQL has last ended, if that was lately."""
    with suppress(PgsteadError):
        lines = recent(platform.reach(machine).logs(LOGGING[0], lines=LOG_LINES), datetime.now(UTC))
        return next((line for line in reversed(lines) if line.ends_server), None)
    return None


def read(reach: Reach, folder: str, services: Iterable[str], owner: str = "postgres") -> Condition:
    """The condition of a machine with data in `folder`, whose `services` write PostgreSQL's log.

    Raises `PlatformError` if it cannot be reached.
    """
    words = agent.command("postgres/condition.sh", folder, str(LOG_LINES))
    said = reach.run(as_user(owner, words), timeout=COMMAND_SECONDS).stdout.splitlines()
    logged = [line.removeprefix("log ") for line in said if line.startswith("log ")]
    for service in services:
        logged += reach.logs(service, lines=LOG_LINES)
    log = recent(logged, datetime.now(UTC))
    return Condition(
        _disks(said),
        _memory(said),
        log,
        tuple(line.removeprefix("kept ") for line in said if line.startswith("kept ")),
        tuple(line.removeprefix("discarded ") for line in said if line.startswith("discarded ")),
        _archives_reason(log, logged),
    )


def _archives_reason(log: Sequence[LogLine], logged: Sequence[str]) -> str:
    """What `get` of pgbackrest.sh has logged last about the segment that the standby waits for."""
    if not log or not (segment := removed_segment(log[-1].text)):
        return ""
    words = f"the archive does not give {segment}: "
    reasons = (line[line.index(words) :] for line in reversed(logged) if words in line)
    return plain_line(redact(next(reasons, "")))


def _disks(said: Iterable[str]) -> tuple[Disk, ...]:
    found: dict[str, Disk] = {}
    for line in said:
        if line.startswith("disk "):
            _, *figures, mount = line.split(" ", 7)
            free, unused, size, block, free_inodes, inodes = map(int, figures)
            # Some file systems, such as btrfs, have no fixed number of inodes, and say 0.
            left = free_inodes if inodes else None
            found[mount] = Disk(mount, size * block, free * block, left, (size - unused) * block)
    return tuple(found.values())


def _memory(said: Iterable[str]) -> Memory | None:
    told = dict(line.split(" ", 1) for line in said if line.startswith("Mem"))
    if len(told) < 2:  # noqa: PLR2004 - a kernel that tells of one alone
        return None
    return Memory(int(told["MemTotal"]) * 1024, int(told["MemAvailable"]) * 1024)


def recent(lines: Iterable[str], now: datetime) -> tuple[LogLine, ...]:
    """The last FATAL and PANIC lines that are not older than `RECENT`, without secrets.

    Those about single sessions are left out where there are others, and so are FATAL lines after
    which the server has worked: every failover leaves some.
    """
    parsed: set[LogLine] = set()
    for line in lines:
        if (one := _parsed(line)) and now - one.at <= RECENT:
            parsed.add(one)
        elif since := working_since(line):
            parsed = {each for each in parsed if each.level == "PANIC" or each.at > since}
    found = [one for one in parsed if one.ends_server] or list(parsed)
    return tuple(sorted(found, key=lambda line: (line.at, line.text))[-SHOWN_LINES:])


def _parsed(line: str) -> LogLine | None:
    if (found := fatal_line(line)) is None:
        return None
    at, level, text = found
    return LogLine(at, level, plain_line(redact(text)))
