"""The rows of the table, the results that are stored for them, and the pages that show them."""

from __future__ import annotations

import datetime as dt
import hashlib
import json
import math
import re
import statistics
import textwrap
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

OURS, PEER = "pgstead", "peer"

type Sample = tuple[str, str, float]
"""The name of a row, `OURS` or `PEER`, and what one round measured."""

BEGIN, END = "<!-- `make bench` writes from here -->", "<!-- to here -->"
OPENING = re.compile(r"(?<=write again after )[\d.]+ s")
"""The README's opening quotes the median of the row `leader-dead`."""

HEADER = (
    "| measurement | pgstead | compared with | its figure | ratio | rounds |",
    "| --- | --- | --- | --- | --- | --- |",
)


@dataclass(frozen=True)
class Row:
    """The README repeats each row that is a `headline`."""

    what: str
    peer: str
    unit: str = " s"
    headline: bool = False


_ALONE, _DIRECT, _NEAR = "Patroni alone", "a direct connection", "no delay"
_DUMP = "`pg_dump` and `pg_restore`"

ROWS = {
    "first-write-local": Row("`up` to the first write, on one computer", "a plain script"),
    "first-write-hosts": Row(
        "`up` to the first write, on three new hosts", "a shell script", headline=True
    ),
    "leader-dead": Row("write outage when the leader's host dies", _ALONE, headline=True),
    "leader-frozen": Row("write outage when the leader's host freezes", _ALONE, headline=True),
    "switchover": Row("pause of pooled clients in a switchover", "`patronictl`", headline=True),
    "switchover-errors": Row("errors of pooled clients in a switchover", "`patronictl`", ""),
    "restart": Row("pause of pooled clients in a rolling restart", "`patronictl`"),
    "upgrade": Row(
        "write outage of a major upgrade of 1 GB", "`pg_upgrade` of one server", headline=True
    ),
    "import": Row("import of 500 MB: copying and comparing", _DUMP),
    "cut-over": Row("write outage of an import's cut-over", _DUMP, headline=True),
    "backup": Row("full backup of 2 GB", "pgBackRest alone"),
    "restore": Row("point-in-time restore of 2 GB", "pgBackRest alone"),
    "undo": Row("undo of 100,000 rows in 2 GB", "`pgstead restore`"),
    "balanced": Row("reads through the load balancer", _DIRECT, "/s"),
    "pooled": Row("reads through the pooler", _DIRECT, "/s"),
    "connections": Row("new connections through the pooler", _DIRECT, "/s"),
    "synchronous": Row("writes that wait for a standby", "writes that do not wait", "/s"),
    "idle-processor": Row("idle agent: share of a core", "Patroni and PostgreSQL", " %"),
    "idle-memory": Row("idle agent: memory", "Patroni", " MB"),
    "round-trip": Row("hosts 20 ms apart: measured round trip", _NEAR, " ms"),
    "distant-commit": Row("hosts 20 ms apart: one commit from the leader's zone", _NEAR, " ms"),
    "distant-client": Row("hosts 20 ms apart: one commit from another zone", _NEAR, " ms"),
    "distant-writes": Row("hosts 20 ms apart: writes of 32 clients", _NEAR, "/s"),
    "distant-failover": Row("hosts 20 ms apart: write outage when the leader's host dies", _NEAR),
}


class Results:
    """What was measured on one machine with one release, in a file of its own in `folder`."""

    def __init__(self, folder: Path, hostname: str, machine: str) -> None:
        digest = hashlib.sha256(f"{hostname} {machine}".encode()).hexdigest()[:12]
        self.file, self.machine = folder / f"{digest}.json", machine
        self.groups: dict[str, Any] = {}
        if self.file.exists():
            self.groups = json.loads(self.file.read_text())["groups"]

    def store(self, group: str, samples: Iterable[Sample], remark: str = "") -> None:
        """Replace the group's results. The remark is added to the machine's description."""
        rows: dict[str, dict[str, list[float]]] = {}
        for row, side, value in samples:
            rows.setdefault(row, {OURS: [], PEER: []})[side].append(value)
        today = dt.datetime.now(dt.UTC).date().isoformat()
        self.groups[group] = {"date": today, "remark": remark, "rows": rows}
        self.file.parent.mkdir(parents=True, exist_ok=True)
        part = self.file.with_suffix(".part")
        part.write_text(json.dumps({"machine": self.machine, "groups": self.groups}, indent=1))
        part.replace(self.file)

    def rows(self) -> dict[str, dict[str, list[float]]]:
        return {name: row for group in self.groups.values() for name, row in group["rows"].items()}

    def table(self, *, headlines: bool = False) -> str:
        """In Markdown, without the rows that have no result."""
        found = self.rows()
        lines = [
            line(row, found[name][OURS], found[name][PEER])
            for name, row in ROWS.items()
            if name in found and (row.headline or not headlines)
        ]
        first, *_, last = sorted([group["date"] for group in self.groups.values()] * 2)
        when = f"on {first}" if first == last else f"from {first} to {last}"
        remarks = dict.fromkeys(group["remark"] for group in self.groups.values())
        below = " ".join(filter(None, (f"Measured {when} with {self.machine}", *remarks)))
        return "\n".join((*HEADER, *lines, "", textwrap.fill(below, 120, break_on_hyphens=False)))

    def publish(self, project: Path) -> None:
        for page, headlines in (("docs/benchmarks.md", False), ("README.md", True)):
            before, _, after = split((project / page).read_text())
            if dead := self.rows().get("leader-dead"):
                before = OPENING.sub(f"{number(statistics.median(dead[OURS]))} s", before)
            table = self.table(headlines=headlines)
            (project / page).write_text(f"{before}{BEGIN}\n\n{table}\n\n{END}{after}")


def split(page: str) -> tuple[str, str, str]:
    """What stands before the markers, between them, and after them."""
    before, rest = page.split(BEGIN)
    between, after = rest.split(END)
    return before, between.strip(), after


def line(row: Row, ours: Sequence[float], peers: Sequence[float]) -> str:
    """The ratio is that of the medians. One of a hundred or more would only show noise."""
    own, other = statistics.median(ours), statistics.median(peers)
    ratio = number(own / other, 2) if own and own < 100 * other else ""
    cells = (row.what, figure(ours, row.unit), row.peer, figure(peers, row.unit), ratio, len(ours))
    return f"| {' | '.join(map(str, cells))} |"


def figure(values: Sequence[float], unit: str) -> str:
    """The median, and the range."""
    write = number if unit else "{:g}".format
    least, most = write(min(values)), write(max(values))
    median = f"{write(statistics.median(values))}{unit}"
    return median if least == most else f"{median} ({least} to {most})"


def number(value: float, digits: int | None = None) -> str:
    """With so many significant digits: by default two below 10, and otherwise three."""
    digits = digits or (2 if value < 10 else 3)  # noqa: PLR2004
    if not (rounded := float(f"{value:.{digits}g}")):
        return "0"
    return f"{rounded:,.{max(digits - 1 - math.floor(math.log10(rounded)), 0)}f}"
