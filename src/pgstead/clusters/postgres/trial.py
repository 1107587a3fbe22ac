"""Try settings on a member's machine before anything changes: does PostgreSQL start with them?

Some mistakes show only at a start: a library or locale that is not installed, numbers that do
not fit each other. Without this trial they would stop a cluster at its next restart, long after
the change was reported as done.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from pgstead import agent
from pgstead.agent.common.units import format_size
from pgstead.errors import PlatformError
from pgstead.machine import File, Machine, path
from pgstead.reach.base import Finished, Reach, as_user
from pgstead.reach.guest import from_file
from pgstead.reach.local import LocalReach
from pgstead.run import tail

SECONDS = 120
"""For an emulated or busy machine; usually it takes about two seconds."""

MARK, NOBODY = "#pg_hba.conf", "local all all reject"
HANDED_OVER = "/run/pgstead-trial"
"""Where a guest finds the settings until they have been opened."""

BIN = re.compile(r'^  bin_dir: "(.+)"$', re.MULTILINE)
HBA = re.compile(r'^CONTEXT:  line (\d+) of configuration file ".*pg_hba', re.MULTILINE)
HUGE_PAGE = 2 << 20
"""The usual size, for versions that do not report it."""
MEGABYTE, KILOBYTES = 1 << 20, 1024
NOISE = (
    "configuration file ",
    "could not load ",
    "database system is ",
    "hostssl record cannot match",
    "listening on ",
    "skipping missing configuration file",
    "starting PostgreSQL",
)
"""Messages that come along with the reason, or say nothing about it."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Lines of postgresql.conf and pg_hba.conf; `start`: PostgreSQL must also start with them."""

    lines: tuple[str, ...]
    hba: tuple[str, ...] = ()
    start: bool = True

    @property
    def text(self) -> str:
        """Both files, as the script reads them."""
        return "".join(f"{line}\n" for line in (*self.lines, MARK, *self.hba, NOBODY))


@dataclass(frozen=True, slots=True)
class Complaint:
    """A complaint about a setting, in PostgreSQL's own words unless `ours`.

    `parameter` is the one that it is about, `hba` the line of pg_hba.conf, counted from 1.
    """

    words: str
    parameter: str | None = None
    hba: int | None = None
    ours: bool = False


def programs(machine: Machine) -> str | None:
    """The folder of PostgreSQL's programs on a machine with real paths; None in a container."""
    for file in machine.software.files:
        if file.path.endswith("/patroni.yml") and (found := BIN.search(file.content)):
            return found[1]
    commands = [service.command[0] for service in machine.software.services]
    return next(
        (one.removesuffix("/postgres") for one in commands if one.endswith("/postgres")), None
    )


def try_out(reach: Reach, folder: str, settings: Settings) -> tuple[Complaint, ...]:
    """PostgreSQL's complaints about the settings on a machine; none if it accepts them.

    `folder` holds its programs. Nothing is left behind, and the running server is not touched.
    Raises `PlatformError` where the trial cannot be run.
    """
    done = _run(reach, [folder, "start" if settings.start else "values"], settings.text)
    if done.code != 0:
        raise PlatformError(done.reason(3))
    known, refused, words = f"\n{done.stdout}".partition("\nrefused\n")
    if not refused:
        known, _, words = known.partition("\nstarted\n")
    found = (*_of_memory(known), *_complaints(words))
    return found or ((Complaint(tail(words, 3)),) if refused else ())


def _run(reach: Reach, words: Sequence[str], text: str) -> Finished:
    """Run the script on the machine. It ends by itself in time, and no setting is an argument."""
    trial = agent.command("postgres/trial.sh", *words)
    script = ["timeout", "--kill-after=20", str(SECONDS), *trial]
    if isinstance(reach, LocalReach):
        return reach.run(script, timeout=SECONDS + 30, stdin=text)
    reach.push(File(HANDED_OVER, text, mode=0o600, owner="root"))
    return reach.run(
        from_file(path(HANDED_OVER), as_user("postgres", script)), timeout=SECONDS + 30
    )


def _complaints(log: str) -> Iterator[Complaint]:
    """The server's messages, each with its hint and the setting that it is about."""
    for message in re.split(r"^(?=[A-Z]+:  )(?!HINT|DETAIL|CONTEXT)", log, flags=re.MULTILINE):
        said = re.findall(r"^([A-Z]+):  (.*)$", message, re.MULTILINE)
        if not said or said[0][1].startswith(NOISE):
            continue
        words = "; ".join(text for kind, text in said if kind != "CONTEXT")
        parameter = re.search(r'parameter (?:name )?"([^"]+)"', words)
        line = HBA.search(message)
        yield Complaint(
            re.sub(r' in file "[^"]*" line \d+', "", words),
            parameter[1] if parameter else None,
            int(line[1]) if line else None,
        )


def _of_memory(said: str) -> Iterator[Complaint]:
    """Complaints if the machine has too little memory; the trial does not allocate it."""
    known = dict(line.split(" ", 1) for line in said.splitlines() if line.count(" ") == 1)
    needed = int(known.get("memory") or 0) * MEGABYTE
    there = int(known.get("MemTotal") or 0) * KILOBYTES
    if needed > there > 0:
        yield Complaint(
            f"PostgreSQL would take {format_size(needed)} of shared memory, and the machine has"
            f" {format_size(there)}",
            "shared_buffers",
            ours=True,
        )
    pages = int(known.get("pages") or needed // HUGE_PAGE)
    reserved = int(known.get("HugePages_Total") or 0)
    if known.get("huge") == "on" and pages > reserved:
        yield Complaint(
            f"on needs {pages} huge pages, and the machine has {reserved} (vm.nr_hugepages);"
            " use `try` to start without them",
            "huge_pages",
            ours=True,
        )
