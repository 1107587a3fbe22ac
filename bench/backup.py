"""Backups and their restore, beside pgBackRest called by hand; and what archiving costs.

Block increments are compared with whole files if the `pgbackrest` on the PATH has them.
"""

from __future__ import annotations

import json
import os
import re
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from measures import ROOT, Measure, note, ratio, run, seconds
from quickstart import PGSTEAD, stack

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.modules.backups.pgbackrest import configuration_of
from pgstead.modules.backups.versions import BLOCKS

sys.path.append(str(ROOT / "tests"))
from support.backup_server import BackupServer, backup_server

SCALE = 130
"""Of pgbench: 2 GB."""

LARGE_SCALE = 1200
"""15 GB without indexes. The command takes a second more than its copying, whatever the size."""

CLIENTS = 8
STEPS = ("restore postgres-", "recover to ", "stop PostgreSQL")
"""How the steps of a restore begin whose length depends on the data, and the one after them."""


BLOCKS_SCALE = 40
"""600 MB."""

CHANGES = {
    "the newest 1 % of rows": "aid > 0.99 * 100000 * {scale}",
    "0.1 % of rows, scattered": "hashint4(aid) % 1000 = 0",
    "5 % of rows, scattered": "hashint4(aid) % 20 = 0",
}
"""What is updated before each incremental backup. The last one changes nearly every page."""


def pgstead(*words: str | Path) -> str:
    """What that command says."""
    return seconds([PGSTEAD, *words])[1]


def pgbench(file: Path, *words: str) -> str:
    """Run it on the cluster, as its application."""
    programs = sorted(Path("/usr/lib/postgresql").glob("*/bin/pgbench"))
    return seconds([programs[-1], *words, pgstead("dsn", file).strip()])[1]


def speed(file: Path, duration: int) -> float:
    """Transactions a second of pgbench's own mix, which mostly writes."""
    said = pgbench(file, "-n", f"-c{CLIENTS}", "-j2", f"-T{duration}")
    found = re.search(r"tps = ([\d.]+)", said)
    assert found is not None, said
    return float(found[1])


def machine(file: Path) -> Path:
    """The folder of the machine that leads."""
    status = json.loads(pgstead("status", file, "--format", "json"))
    leader = next(one["machine"] for one in status["members"] if one.get("role") == "leader")
    (found,) = Path("/var/lib/pgstead").glob(f"{status['name']}-*/machines/{leader}")
    return found


def by_hand(folder: Path) -> Callable[..., float]:
    """Calls pgBackRest with the machine's settings and all cores, and gives the seconds."""
    stanza = (folder / "var/lib/pgbackrest/notes/stanza").read_text().strip()
    options = (f"--config={folder}/etc/pgbackrest/pgbackrest.conf", f"--stanza={stanza}")
    options += (f"--process-max={max(2, os.cpu_count() or 1)}",)
    environment = (
        f"PGPASSFILE={folder}/etc/pgbackrest/pgpass",
        "PGBACKREST_PG1_USER=postgres",
        f"PGBACKREST_PG1_SOCKET_PATH={_sockets(folder)}",
    )

    def call(data: Path, *words: str) -> float:
        command = ("pgbackrest", *options, f"--pg1-path={data}", *words)
        return seconds(["runuser", "-u", "postgres", "--", "env", *environment, *command])[0]

    return call


def _sockets(folder: Path) -> str:
    lines = (folder / "var/lib/postgresql/data/postmaster.pid").read_text().splitlines()
    return lines[4]


def restored(file: Path) -> tuple[float, float]:
    """Restore to the end: seconds of copying, and from the stop until all is whole."""
    at = dict.fromkeys(STEPS, 0.0)
    command = [str(PGSTEAD), "restore", str(file), "--latest", "--yes"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        for line in process.stderr:
            for step in STEPS:
                if line.startswith(step):
                    at[step] = monotonic()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    copy, replay, done = at.values()
    return replay - copy, monotonic() - done


def large_backups(rounds: int) -> list[Measure]:
    """Full backups of one member, at a size at which copying takes most of the time."""
    hand, ours = [], []
    with stack(postgres={"members": 1}) as file:
        file.write_text(f"{file.read_text()}backup: {{verify: false}}\n")
        pgstead("up", file, "--yes")
        pgbench(file, "-i", "-q", "-Idtg", f"-s{LARGE_SCALE}")
        pgstead("backup", file, "--full")  # it waits for the WAL of the load
        folder = machine(file)
        call, data = by_hand(folder), folder / "var/lib/postgresql/data"
        for number in range(1, rounds + 1):
            hand.append(call(data, "--type=full", "backup"))
            ours.append(seconds([PGSTEAD, "backup", file, "--full"])[0])
            note(f"round {number} of {rounds}: large backup {hand[-1]:.1f} and {ours[-1]:.1f} s")
        pgstead("destroy", file, "--yes", "--delete-data", "--delete-backups")
    taken = Measure("full backup of 15 GB, by hand", tuple(hand))
    by_us = Measure("pgstead backup --full of 15 GB", tuple(ours))
    return [taken, by_us, ratio("backup, pgstead to by hand", by_us, taken, 1.1)]


def processor_seconds(work: Callable[[], object]) -> float:
    """Those of the programs that it starts."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    work()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def backup_pair(server: BackupServer, kind: str, what: str) -> list[Measure]:
    """A backup of the same data with whole files, and one with blocks in the second repository."""
    measures = []
    for repository, how in ((FIRST, "files"), (SECOND, "blocks")):
        settings = {"repository": repository, "blocks_from": int(how == "blocks")}
        took = processor_seconds(partial(server.ask, "backup", kind=kind, server=settings))
        stored = server.ask("info", server=settings)["taken"][-1]["stored"]
        measures.append(Measure(f"{what}, {how}: stored", (stored / 2**20,), "MiB"))
        measures.append(Measure(f"{what}, {how}: processor time", (took,)))
    return measures


def restore_pair(server: BackupServer) -> list[Measure]:
    """A restore of the newest backup of each repository."""
    measures, stanza = [], server.ask("stanza")
    for repository, how in ((FIRST, "files"), (SECOND, "blocks")):
        options = (f"--config={server.place(configuration_of(repository))}", f"--stanza={stanza}")
        copy = server.folder(f"/{how}")
        words = ("pgbackrest", *options, f"--pg1-path={copy}", "restore")
        took = processor_seconds(lambda words=words: server.as_server(*words).check_returncode())
        shutil.rmtree(copy)
        measures.append(Measure(f"restore of all four, {how}: processor time", (took,)))
    return measures


def block_increments(scale: int = BLOCKS_SCALE) -> list[Measure]:
    """What backups store, and the processor time that they take, with and without blocks."""
    release = seconds(["pgbackrest", "version"])[1].split()[-1]
    if not BLOCKS.is_met_by(release):
        note(f"block increments: skipped, needs pgBackRest {BLOCKS.release} and found {release}")
        return []
    with TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        (folder / "second").mkdir()
        shutil.chown(folder / "second", "postgres")
        second = {"repository": {"folder": f"{folder}/second"}}
        with backup_server(folder, parameters={"autovacuum": "off"}, second=second) as server:
            server.pg("pgbench", "-iq", f"-s{scale}", server.uri())
            measures = backup_pair(server, "full", "full backup")
            for what, rows in CHANGES.items():
                changed = rows.format(scale=scale)
                server.sql(f"UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE {changed}")
                server.sql("VACUUM")
                measures += backup_pair(server, "incr", f"incremental after {what}")
            return measures + restore_pair(server)


def measure(rounds: int = 3, duration: int = 20) -> list[Measure]:
    """All of it; nothing without root, since pgBackRest is called as the servers' user."""
    if shutil.which("pgbackrest") is None or subprocess.getoutput("id -u") != "0":
        note("backups: skipped, needs pgbackrest and root")
        return []
    with ExitStack() as both:
        plain, backed = (both.enter_context(stack()) for _ in range(2))
        backed.write_text(f"{backed.read_text()}backup: {{verify: false}}\n")
        for file in (plain, backed):
            pgstead("up", file, "--yes")
            pgbench(file, "-i", "-q", f"-s{SCALE}")
        rates: dict[Path, list[float]] = {plain: [], backed: []}
        for _ in range(rounds):
            for file in (plain, backed):
                rates[file].append(speed(file, duration))
            note(f"pgbench: {rates[plain][-1]:.0f} and, archiving, {rates[backed][-1]:.0f}")
        pgstead("destroy", plain, "--yes", "--delete-data")

        folder = machine(backed)
        call, data = by_hand(folder), folder / "var/lib/postgresql/data"
        hand, ours, copies, copied, rest = [], [], [], [], []
        for number in range(1, rounds + 1):
            hand.append(call(data, "--type=full", "backup"))
            ours.append(seconds([PGSTEAD, "backup", backed, "--full"])[0])
            copy = data.with_name("by-hand")
            copies.append(call(copy, "--archive-mode=off", "restore"))
            shutil.rmtree(copy)
            took, others = restored(backed)
            copied.append(took)
            rest.append(others)
            note(f"round {number} of {rounds}: backup {hand[-1]:.1f} and {ours[-1]:.1f} s")
        pgstead("destroy", backed, "--yes", "--delete-data", "--delete-backups")
    plainly = Measure("pgbench without archiving", tuple(rates[plain]), "1/s")
    archiving = Measure("pgbench with archiving", tuple(rates[backed]), "1/s")
    taken = Measure("full backup of 2 GB, by hand", tuple(hand))
    by_us = Measure("pgstead backup --full", tuple(ours))
    restoring = Measure("restore of 2 GB, by hand", tuple(copies))
    restoring_too = Measure("pgstead restore: copying", tuple(copied))
    return [
        plainly,
        archiving,
        ratio("pgbench: without archiving to with it", plainly, archiving, 1.1),
        taken,
        by_us,
        *large_backups(rounds),
        *block_increments(),
        restoring,
        restoring_too,
        ratio("restore, pgstead to by hand", restoring_too, restoring, 1.1),
        Measure("pgstead restore: from the stop to its end", tuple(rest)),
    ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
