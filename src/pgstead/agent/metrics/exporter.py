"""PostgreSQL's numbers, and those of its disks and backups, as text for Prometheus.

    exporter.py SETTINGS            print them
    exporter.py SETTINGS --serve    serve them over TLS to clients with a certificate

Names are those of postgres_exporter where the meaning is the same. What pgstead alone knows begins
with `pgstead_`.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import socket
import ssl
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from pgstead.agent.certificates.presented import validity_in
from pgstead.agent.common.process import log_line
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.health.limits import SILENT_CHECKS
from pgstead.agent.health.reports import findings_in
from pgstead.agent.health.resources import disks_of
from pgstead.agent.metrics.queries import (
    DONE,
    FAMILIES,
    TOO_SLOW,
    DatabaseSizes,
    Family,
    ask_families,
)

SECONDS = 8
"""How long PostgreSQL may take for all numbers, and a client for its request."""

PART_SECONDS = 3
"""How long it may take for those of one query."""


TOTALS = ("pg_stat_bgwriter", "pg_stat_checkpointer")
"""Their columns are counters whose names end in `_total`, as those of postgres_exporter do."""

HELP = {
    "pg_up": "Whether PostgreSQL answers.",
    "pgstead_scrape_success": "Whether PostgreSQL gave the metrics of that part.",
    "pgstead_scrape_too_slow": "Whether they are missing because that took too long.",
    "pgstead_finding": "A problem or a warning, as `pgstead status` and the alerts have it.",
    "pgstead_findings_current": "Whether the agent has looked for those lately.",
    "pgstead_synchronous_wanted": "Whether commits wait for a standby.",
    "pgstead_synchronous_standbys": "How many standbys there are that can confirm a commit.",
    "pgstead_disk_size_bytes": "Size of a file system with PostgreSQL's data.",
    "pgstead_disk_free_bytes": "What PostgreSQL may still write there.",
    "pgstead_certificate_expiry_timestamp_seconds": "When a certificate of the machine ends.",
    "pgstead_backup_check_success": "Whether the last backup that was restored was good.",
    "pgstead_backup_check_timestamp_seconds": "When that backup was restored and checked.",
    "pgstead_backup_not_checked": "Whether the last check of a backup could not be made.",
    "pgstead_backup_expiry_failed": "Whether old backups could not be removed.",
    "pgstead_backup_failed": "Whether the last backup failed.",
    "pgstead_backup_last_timestamp_seconds": "When the newest backup ended.",
    "pgstead_backup_damaged_pages": "Whether the newest backup found a damaged page.",
    "pgstead_backup_schedule_idle_seconds": "How long the schedule of backups has been silent.",
    "pgstead_backup_wal_dropped": "Whether WAL is missing that no backup covers yet.",
    "pgstead_backup_wal_waiting_files": "Files of WAL that wait for the repository.",
    "pgstead_backup_wal_waiting_seconds": "How long the oldest of them has waited.",
}

GAUGES = ("pg_stat_database_numbackends",)


class Sample(NamedTuple):
    """A number with its name and labels."""

    name: str
    value: float
    labels: Mapping[str, str] = {}


def samples(settings: Mapping[str, Any], sizes: DatabaseSizes | None = None) -> Iterator[Sample]:
    """All numbers of the machine. A part that is missing says so, and takes no other with it."""
    answers = ask_families(settings, FAMILIES, each=PART_SECONDS, in_all=SECONDS)
    yield Sample("pg_up", bool(answers))
    if answers:
        answers.append((sizes or DatabaseSizes(settings)).last())
    for family, rows, state in answers:
        yield Sample("pgstead_scrape_success", state == DONE, {"part": family.prefix})
        yield Sample("pgstead_scrape_too_slow", state == TOO_SLOW, {"part": family.prefix})
        for row in rows:
            yield from of_row(family, row)
    yield from of_disks(settings["data"])
    if IS_WHOLE:
        yield from of_findings(Path(settings["findings"])) if "findings" in settings else ()
    if settings["notes"]:
        yield from of_backups(Path(settings["notes"]), Path(settings["data"]))
    if settings.get("second_notes"):
        second = of_backups(Path(settings["second_notes"]), Path(settings["data"]))
        yield from (sample._replace(labels={"repository": "second"}) for sample in second)
    for one in sorted(Path(settings["tls"]).glob("*.crt")):
        yield from of_certificate(one)


def of_row(family: Family, row: Mapping[str, Any]) -> Iterator[Sample]:
    """The numbers of a row. Settings have their names in a column."""
    if family.prefix == "pg_settings":
        yield Sample(f"{family.prefix}_{row['name']}", row["value"])
        return
    labels = {name: "" if row[name] is None else str(row[name]) for name in family.labels}
    end = "_total" if family.prefix in TOTALS else ""
    for name, value in row.items():
        if name not in family.labels and isinstance(value, (int, float)):
            yield Sample(f"{family.prefix}_{name}{end}", value, labels)


def of_disks(data: str) -> Iterator[Sample]:
    """Size and free space of the file systems of the data, the WAL and the tablespaces."""
    for disk in disks_of(data):
        labels = {"mountpoint": disk.mount}
        yield Sample("pgstead_disk_size_bytes", disk.size, labels)
        yield Sample("pgstead_disk_free_bytes", disk.free, labels)


def of_findings(note: Path) -> Iterator[Sample]:
    """What the machine's agent has found, unless it has stopped looking."""
    report = {}
    with suppress(OSError, ValueError):
        report = json.loads(note.read_text(encoding="utf-8"))
    is_current = time.time() - report.get("at", 0) < SILENT_CHECKS
    yield Sample("pgstead_findings_current", is_current)
    for finding in findings_in(report) if is_current else ():
        labels = {"subject": finding.subject, "severity": finding.severity.value}
        yield Sample("pgstead_finding", 1, labels)


def of_backups(notes: Path, data: Path) -> Iterator[Sample]:
    """How the backups are, as the leader's schedule last saw them in the repository."""
    seen: dict[str, Any] = {}
    with suppress(OSError, ValueError):
        seen = json.loads((notes / "summary.json").read_text(encoding="utf-8"))
    if seen.get("check"):
        yield Sample("pgstead_backup_check_success", seen["check"]["ok"])
        yield Sample("pgstead_backup_check_timestamp_seconds", int(seen["check"]["at"]))
    if seen.get("newest"):
        yield Sample("pgstead_backup_last_timestamp_seconds", seen["newest"])
    yield Sample("pgstead_backup_not_checked", seen.get("not_checked", False))
    yield Sample("pgstead_backup_expiry_failed", seen.get("expiry_failed", False))
    yield Sample("pgstead_backup_failed", seen.get("failed", False))
    yield Sample("pgstead_backup_damaged_pages", seen.get("damaged", False))
    yield Sample("pgstead_backup_wal_dropped", seen.get("gap") or (notes / "hole").exists())
    with suppress(OSError):
        idle = time.time() - (notes / "looked").stat().st_mtime
        yield Sample("pgstead_backup_schedule_idle_seconds", max(idle, 0))
    waiting = []
    taken_ahead = {mark.stem for mark in notes.glob("spool/archive/*/out/*.ok")}
    for one in (data / "pg_wal/archive_status").glob("*.ready"):
        with suppress(OSError):  # it was archived meanwhile
            waiting += [] if one.stem in taken_ahead else [one.stat().st_mtime]
    yield Sample("pgstead_backup_wal_waiting_files", len(waiting))
    age = time.time() - min(waiting) if waiting else 0
    yield Sample("pgstead_backup_wal_waiting_seconds", max(age, 0))


def of_certificate(file: Path) -> Iterator[Sample]:
    """When the first certificate of that file ends."""
    with suppress(OSError, ValueError):
        encoded = file.read_text(encoding="ascii").partition("-----BEGIN CERTIFICATE-----")[2]
        ends = validity_in(base64.b64decode(encoded.partition("-----END")[0])).ends
        yield Sample("pgstead_certificate_expiry_timestamp_seconds", ends, {"file": file.name})


def text(found: Iterable[Sample]) -> str:
    """Samples in Prometheus's format, those of one name together."""
    names: dict[str, list[str]] = {}
    for one in found:
        labels = ",".join(f'{key}="{escaped(value)}"' for key, value in one.labels.items())
        line = f"{one.name}{{{labels}}}" if labels else one.name
        names.setdefault(one.name, []).append(f"{line} {float(one.value):.16g}")
    lines: list[str] = []
    for name, values in names.items():
        about = [f"# HELP {name} {HELP[name]}"] if name in HELP else []
        lines += [*about, f"# TYPE {name} {kind(name)}", *values]
    return "".join(f"{line}\n" for line in lines)


def escaped(value: str) -> str:
    """The value of a label (Prometheus, exposition formats)."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def kind(name: str) -> str:
    """Whether a number only grows."""
    grows = name.startswith("pg_stat_database_") or name.endswith(("_total", "ed_count"))
    return "counter" if grows and name not in GAUGES else "gauge"


class Server(ThreadingHTTPServer):
    """Answers clients with a certificate. One that is slow holds up no other."""

    daemon_threads = True
    request_queue_size = socket.SOMAXCONN
    settings: Mapping[str, Any]
    sizes: DatabaseSizes
    _asking = threading.Lock()
    _page, _made = b"", 0.0

    def page(self) -> bytes:
        """Scrapes that overlap share one answer, so that none waits for two."""
        began = time.monotonic()
        with self._asking:
            if self._made <= began:
                self._page = text(samples(self.settings, self.sizes)).encode()
                self._made = time.monotonic()
            return self._page

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Speak TLS, in the request's own thread. A renewed certificate is used at once."""
        request.settimeout(SECONDS)
        request.recv(1, socket.MSG_PEEK)  # an idle client is not worth loading the certificates
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        folder = self.settings["tls"]
        context.load_verify_locations(f"{folder}/{self.settings['clients']}")
        context.load_cert_chain(f"{folder}/server.crt", f"{folder}/server.key")
        with context.wrap_socket(request, server_side=True) as encrypted:
            super().finish_request(encrypted, client_address)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Say in a line what went wrong with a client."""
        del request
        log_line(f"{client_address[0]}: {sys.exc_info()[1]}")


class Handler(BaseHTTPRequestHandler):
    """Has one page."""

    server: Server

    def do_GET(self) -> None:
        """Answer with all numbers."""
        if self.path != "/metrics":
            self.send_error(404)
            return
        page = self.server.page()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the library's name
        """Do not log each request."""


def main(arguments: Sequence[str]) -> int:
    """Run as the command line says."""
    settings = json.loads(Path(arguments[0]).read_text(encoding="utf-8"))
    if "--serve" not in arguments[1:]:
        sys.stdout.write(text(samples(settings)))
        return 0
    command = settings["command"]
    # Whatever has changed is read by beginning anew.
    signal.signal(signal.SIGHUP, lambda *_: os.execv(command[0], command))  # noqa: S606 - ours
    Server.address_family = socket.AF_INET6 if ":" in settings["address"] else socket.AF_INET
    with Server((settings["address"], settings["port"]), Handler) as server:
        server.settings, server.sizes = settings, DatabaseSizes(settings)
        server.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
