"""How fast the database is on hosts: with pgstead's settings, and through a cluster's parts.

`settings` compares three single servers: with PostgreSQL's defaults, PGTune's values and pgstead's.
`costs` compares a cluster of three with the last of them. All sides take turns in each round.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

import pgtune
import psutil
import psycopg
import yaml
from measures import ROOT, Measure, keep, note, seconds, show
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from quickstart import PARENT, PGSTEAD

from pgstead.errors import PgsteadError

sys.path.append(str(ROOT / "tests"))
from support.hosts.lab import NETWORK, PROXY, THREE, Host, running, why_not

PARTS = ("settings", "costs")
DEFAULTS, PGTUNE, OURS = "defaults", "PGTune", "pgstead"
SINGLE, SENT, WAITED = "single server", "standbys", "synchronous replication"
BALANCED, POOLED = "load balancer", "pooler"

ROWS_PER_MEGABYTE = 4000
TABLE = "create table orders (id bigint, customer int, token uuid, placed timestamptz, note text)"
INDEXES = (
    "alter table orders add primary key (id);"
    " create index on orders (customer); create unique index on orders (token)"
)
SMALL_SCALE = 8
TURN = 0.25
"""Seconds for which one side runs before the next."""

CLIENTS = ("--client=8", "--jobs=2")
READ_ONLY, READ_WRITE = "read-only", "read-write"
PGBENCH = {
    READ_ONLY: ("--select-only", *CLIENTS),
    READ_WRITE: CLIENTS,
    "read-write, one client": (),
    "new connections": ("--select-only", "--connect", *CLIENTS),
}


@dataclass(frozen=True)
class Effort:
    """The costs take `rounds` of so many `seconds`; the settings take `long_rounds`."""

    rounds: int = 3
    long_rounds: int = 2
    megabytes: int = 1000
    seconds: int = 2

    @property
    def scale(self) -> int:
        """Of pgbench's tables: 30 are 450 MB, more than PostgreSQL's default buffers hold."""
        return max(self.megabytes * 30 // 1000, SMALL_SCALE)


@dataclass(frozen=True)
class Stack:
    file: Path
    hosts: Sequence[Host]

    def says(self, command: str, *words: str) -> str:
        return seconds([PGSTEAD, command, self.file, *words])[1].strip()

    def server(self, *words: str, **changed: Any) -> Server:
        """The way to the leader's host; without a `port`, straight to PostgreSQL."""
        given = self.says("dsn", "--with-password", *words)
        admin = self.says("dsn", "--with-password", "--admin")
        with psycopg.connect(admin) as client:
            (leader,) = client.execute("select host(inet_server_addr())").fetchall()[0]
        direct = {"host": leader, "port": 5432}
        return Server(make_conninfo(given, **direct | changed), make_conninfo(admin, **direct))


@dataclass(frozen=True)
class Server:
    """How the application connects, and how the superuser does."""

    dsn: str = field(repr=False)
    admin: str = field(repr=False)

    def start(self, program: str, *words: str) -> subprocess.Popen[str]:
        """Start a client program. The password stays out of its arguments."""
        options = conninfo_to_dict(self.dsn)
        environment = {**os.environ, "PGPASSWORD": str(options.pop("password"))}
        argv = [program, *words, make_conninfo("", **options)]
        return subprocess.Popen(argv, env=environment, stdout=PIPE, stderr=STDOUT, text=True)

    def timed(self, *commands: str) -> float:
        """Seconds that psql takes for them."""
        began = time.perf_counter()
        output(self.start("psql", "-Xq", "-vON_ERROR_STOP=1", *(f"-c{one}" for one in commands)))
        return time.perf_counter() - began

    def settle(self) -> None:
        """Write what is unwritten, so that the next side does not pay for it."""
        with psycopg.connect(self.admin, autocommit=True) as client:
            client.execute("checkpoint")
        os.sync()

    def fill(self, scale: int) -> None:
        """Make pgbench's tables, and read them into the buffers."""
        output(self.start("pgbench", "--initialize", "--quiet", f"--scale={scale}"))
        self.settle()
        read = "select sum(abalance) from pgbench_accounts where aid > 0"
        self.timed("set enable_seqscan = off", read)

    def pgbench(self, kind: str, duration: int) -> subprocess.Popen[str]:
        return self.start("pgbench", "--no-vacuum", f"--time={duration}", *PGBENCH[kind])


def output(client: subprocess.Popen[str]) -> str:
    """What it has said when it ends. Raises CalledProcessError if it failed."""
    said = client.communicate()[0]
    if client.returncode:
        note(said[-2000:])
        raise subprocess.CalledProcessError(client.returncode, client.args)
    return said


def processed(pgbench: subprocess.Popen[str]) -> tuple[int, float]:
    """Its transactions when it ends: in all, and in a second after it had connected."""
    said = output(pgbench)
    return int(re.findall(r"processed: (\d+)", said)[0]), float(re.findall(r"tps = (\S+)", said)[0])


def up(folder: Path, name: str, hosts: Sequence[Host], cluster: Mapping[str, Any]) -> Stack:
    postgres = {"allowed_networks": [str(NETWORK)], **cluster.get("postgres", {})}
    addresses = {one.name: one.address for one in hosts}
    document = {
        "name": name,
        "platform": {"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
        "cluster": {**cluster, "postgres": postgres},
    }
    made = Stack(folder / f"{name}.yaml", hosts)
    made.file.write_text(yaml.safe_dump(document))
    made.says("up", "--yes")
    return made


def single(folder: Path, side: str, host: Host) -> Stack:
    """One PostgreSQL server, with the settings of that side."""
    postgres: dict[str, Any] = {"members": 1, "tuning": "auto" if side == OURS else "off"}
    if side == PGTUNE:
        memory, cores = psutil.virtual_memory().total // 1024, os.cpu_count() or 1
        postgres["parameters"] = pgtune.recommended(memory, cores)
    cluster = {"postgres": postgres, "etcd": {"members": 1}, "load_balancer": {"members": 0}}
    return up(folder, side.lower(), [host], cluster)


def write_rows(file: Path, megabytes: int) -> str:
    """Write orders of random customers; gives psql's command that loads them."""
    dice = random.Random(0)
    with file.open("w") as out:
        for number in range(megabytes * ROWS_PER_MEGABYTE):
            token = uuid.UUID(int=dice.getrandbits(128))
            placed = f"2025-01-01 00:00:00.{number % 10**6:06}Z"
            out.write(f"{number}\t{dice.getrandbits(20)}\t{token}\t{placed}\t{token.hex * 6}\n")
    return rf"\copy orders from {file}"


def in_turn[T](sides: Mapping[str, T], rounds: int) -> Iterator[tuple[str, T]]:
    """Each side once in each round; every other round goes backwards."""
    for number in range(rounds):
        yield from list(sides.items())[:: -1 if number % 2 else 1]


def paired(ours: Sequence[float], yardstick: Sequence[float]) -> tuple[float, ...]:
    """The ratio in each round: a busy moment of this computer slows both sides."""
    return tuple(round(one / other, 3) for one, other in zip(ours, yardstick, strict=True))


def loads(servers: Mapping[str, Server], copy: str, effort: Effort) -> list[Measure]:
    """Load and index a table; then vacuum it, which autovacuum would do otherwise."""
    indexed, vacuumed = defaultdict(list), defaultdict(list)
    for side, server in in_turn(servers, effort.long_rounds):
        indexed[side].append(server.timed(TABLE, copy, INDEXES))
        vacuumed[side].append(indexed[side][-1] + server.timed("vacuum analyze orders"))
        server.timed("drop table orders")
        server.settle()
        note(f"load, {side}: {indexed[side][-1]:.1f} s, vacuumed {vacuumed[side][-1]:.1f} s")
    found = []
    for steps, took in (("load and index", indexed), ("load, index and vacuum", vacuumed)):
        what = f"{steps} {effort.megabytes} MB"
        found += [Measure(f"{what}: {side}", tuple(took[side])) for side in servers]
        faster = paired(took[DEFAULTS], took[OURS])
        found.append(Measure(f"{what}: speed of pgstead to defaults", faster, "x", least=1.5))
    return found


def alternating(servers: Mapping[str, Server], kind: str, duration: int) -> dict[str, float]:
    """Transactions a second of each server, whose pgbench runs while the others are stopped.

    The sessions stay open: a new one is slow until it has mapped the buffers that it uses.
    """
    clients, ran = {}, dict.fromkeys(servers, 0.0)
    try:
        for side, server in servers.items():
            clients[side] = server.pgbench(kind, duration * len(servers))
            clients[side].send_signal(signal.SIGSTOP)
        while active := {side: one for side, one in clients.items() if one.poll() is None}:
            for side, client in active.items():
                began = time.perf_counter()
                client.send_signal(signal.SIGCONT)
                with suppress(subprocess.TimeoutExpired):
                    client.wait(TURN)
                client.send_signal(signal.SIGSTOP)
                ran[side] += time.perf_counter() - began
    finally:
        for client in clients.values():
            client.kill()
    return {side: processed(client)[0] / ran[side] for side, client in clients.items()}


def transactions(servers: Mapping[str, Server], effort: Effort) -> list[Measure]:
    found = []
    for kind in (READ_ONLY, READ_WRITE):
        rounds = [alternating(servers, kind, 4 * effort.seconds) for _ in range(effort.long_rounds)]
        rates = {side: [one[side] for one in rounds] for side in servers}
        found += [Measure(f"pgbench {kind}: {side}", tuple(rates[side]), "/s") for side in servers]
        better = max((rates[DEFAULTS], rates[PGTUNE]), key=statistics.median)
        what = f"pgbench {kind}: pgstead to the better of both"
        found.append(Measure(what, paired(rates[OURS], better), "x", least=0.95))
    return found


def spent(hosts: Sequence[Host]) -> Counter[str]:
    """Microseconds of processor time that each kind of service has used on these hosts."""
    found: Counter[str] = Counter()
    for host in hosts:
        services = Path(f"/proc/{host.first}/root/sys/fs/cgroup/system.slice")
        for file in services.glob("pgstead_*.service/cpu.stat"):
            found[file.parent.stem.rpartition("_")[2]] += int(file.read_text().split()[1])
    return found


def costs(alone: Server, cluster: Stack, copy: str, effort: Effort) -> list[Measure]:
    """Each way adds one part to the way before it."""
    leader = cluster.server()
    for server in (alone, leader):
        server.fill(SMALL_SCALE)
    ways = {
        SINGLE: alone,
        SENT: replace(leader, dsn=make_conninfo(leader.dsn, options="-csynchronous_commit=local")),
        WAITED: leader,
        BALANCED: cluster.server(port=5000),
        POOLED: cluster.server("--pooled", port=6432),
    }
    found = []
    for kind in PGBENCH:
        sides = {way: one for way, one in ways.items() if way != SENT or READ_WRITE in kind}
        rates, used = defaultdict(list), defaultdict(list)
        for way, server in in_turn(sides, effort.rounds):
            before = spent(cluster.hosts)
            count, rate = processed(server.pgbench(kind, effort.seconds))
            rates[way].append(rate)
            if way == POOLED:
                for service, microseconds in (spent(cluster.hosts) - before).items():
                    used[service].append(microseconds / count)
        found += added(kind, rates, "/s")
        if kind in (READ_ONLY, READ_WRITE):
            for service in ("patroni", "haproxy", "pgbouncer"):
                what = f"{kind}, pooled: processor time of a transaction in the units of {service}"
                found.append(Measure(what, tuple(used[service]), "us"))
        note(f"costs: {kind} is done")
    speeds = defaultdict(list)
    for way, server in in_turn({way: ways[way] for way in ways if way != SENT}, effort.rounds):
        speeds[way].append(effort.megabytes / 20 / server.timed(TABLE, copy))
        server.timed("drop table orders")
    return found + added("COPY", speeds, "MB/s")


def added(kind: str, rates: Mapping[str, Sequence[float]], unit: str) -> list[Measure]:
    """The single server's speed, and what is left of it with each further part."""
    return [Measure(f"{kind}: {SINGLE}", tuple(rates[SINGLE]), unit)] + [
        Measure(f"{kind}: + {way}", paired(values, rates[SINGLE]), "x")
        for way, values in rates.items()
        if way != SINGLE
    ]


def on_hosts(
    hosts: Sequence[Host], folder: Path, parts: Sequence[str], effort: Effort
) -> Iterator[list[Measure]]:
    """The first host has the single server with pgstead's settings; the others change roles."""
    sides = (OURS, DEFAULTS, PGTUNE) if "settings" in parts else (OURS,)
    with ThreadPoolExecutor(len(sides)) as pool:
        starting = [pool.submit(single, folder, *each) for each in zip(sides, hosts, strict=False)]
        large = write_rows(folder / "large", effort.megabytes * ("settings" in parts))
        small = write_rows(folder / "small", effort.megabytes // 20)
        stacks = {side: one.result() for side, one in zip(sides, starting, strict=True)}
    servers = {side: stack.server() for side, stack in stacks.items()}
    note("speed: the single servers run")
    if "settings" in parts:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: server.fill(effort.scale), servers.values()))
        yield transactions(servers, effort)
        yield loads(servers, large, effort)
    if "costs" in parts:
        for side in sides[1:]:
            stacks[side].says("destroy", "--yes", "--delete-data")
        cluster = up(folder, "cluster", hosts[1:], {"load_balancer": {"pooler": {}}})
        yield costs(servers[OURS], cluster, small, effort)


def measure(parts: Sequence[str] = PARTS, effort: Effort | None = None) -> list[Measure]:
    """All of it; nothing where there can be no hosts. Each part is printed when it is done."""
    if reason := why_not():
        note(f"speed: skipped, {reason}")
        return []
    found: list[Measure] = []
    began = time.monotonic()
    try:
        with (
            running({"single": "trixie", **THREE}, on_disk=True) as lab,
            lab.inside(),
            tempfile.TemporaryDirectory(prefix="pgstead-bench-", dir=PARENT) as folder,
        ):
            for part in on_hosts(list(lab.hosts.values()), Path(folder), parts, effort or Effort()):
                note(f"speed: after {time.monotonic() - began:.0f} s")
                show(part)
                sys.stdout.flush()
                found += part
    except PgsteadError as error:
        note(f"speed: skipped, {error.message}")
    return found


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS)
    for name, default in vars(Effort()).items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=int, default=default)
    given = vars(parser.parse_args())
    only = given.pop("only")
    keep(measure((only,) if only else PARTS, Effort(**given)))
