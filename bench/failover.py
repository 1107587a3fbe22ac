"""Failover by the agents on three hosts: outages, false failovers, and the idle cost.

The hosts are the tests' own (`tests/support/hosts`), with their files on this computer's disk. The
stack has a virtual address, backups in S3, alerts, a lived-in database and the default timings.
Each part prints its figures as soon as it is done.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml
from measures import ROOT, Measure, keep, note, ratio, seconds, show
from quickstart import PGSTEAD

from pgstead.agent.failover.load import COMMIT_SECONDS
from pgstead.errors import PgsteadError

sys.path.append(str(ROOT / "tests"))
from support import lived_in
from support.hosts.lab import GATEWAY, NETWORK, PROXY, THREE, running, why_not
from support.s3 import WEED, s3
from support.webhook import webhook

FAULTS = ("leader-dead", "leader-unplugged", "leader-frozen", "postgres-frozen", "bulk-load")
MEDIAN, P95, MEGABYTES, PERCENT = 3.0, 4.0, 60, 3

BEFORE, SLOWER, CHEAPER = "85d1c211", 0.3, 0.5
"""Release 0.4.0, and the limits against it: seconds more of outage, a share of its idle cost."""

REST = 20
"""Seconds after which the agents and load balancers of a healthy cluster poll less."""

ARCHIVED = 60
"""Seconds after which the last writes are in the archive (`archive_timeout`)."""

STALL = 0.7
"""Seconds for which the leader's host stands still; the default limit is 1."""

BUSY = """
for each in $(seq {loops}); do (while :; do :; done) & done
while :; do dd if=/dev/zero of=/var/tmp/bench bs=1M count=64 conv=fsync status=none; done &
while :; do dd if=/dev/zero of=/var/tmp/bench-small bs=8k count=500 oflag=dsync status=none; done
"""


@dataclass(frozen=True)
class Cluster:
    """A stack on hosts that `ssh` reaches by their names, and the pgstead that runs it."""

    file: Path
    program: Path = PGSTEAD

    @property
    def hosts(self) -> list[str]:
        return list(yaml.safe_load(self.file.read_text())["platform"]["hosts"])

    @property
    def units(self) -> str:
        """A pattern for the stack's units."""
        return f"pgstead_{yaml.safe_load(self.file.read_text())['name']}_*"

    def says(self, command: str, *words: str) -> str:
        return seconds([self.program, command, self.file, *words])[1].strip()

    def healthy(self) -> Any:
        """Its status, once all is well."""
        return json.loads(self.says("status", "--wait", "180", "--format", "json"))

    def rest(self) -> None:
        self.healthy()
        time.sleep(REST)

    def leaders_host(self) -> str:
        members = (one for one in self.healthy()["members"] if one["role"] == "leader")
        leader = next(one["machine"] for one in members if one["machine"].startswith("postgres"))
        return self.hosts[int(leader.rpartition("-")[2]) - 1]

    @contextmanager
    def counting(self, what: str, found: list[Measure]) -> Iterator[None]:
        """Adds how often agents suspected and deposed a leader meanwhile, and the promotions."""
        self.healthy()
        since = int(time.time())
        yield
        journal = f"journalctl --output=cat --since=@{since} --unit='{self.units}'"
        said = "".join(on(host, journal) for host in self.hosts)
        found += [
            Measure(f"{what}: suspicions", (said.count("has been silent for"),), ""),
            Measure(f"{what}: leaders deposed", (said.count("deposed the leader"),), "", 0),
            Measure(f"{what}: promotions", (said.count("selected new timeline ID"),), "", 0),
        ]


def on(host: str, script: str) -> str:
    return seconds(["ssh", host, shlex.join(["sudo", "sh", "-c", script])])[1]


@contextmanager
def three_hosts(program: Path = PGSTEAD) -> Iterator[Path]:
    """The file of a stack that is up; it goes with its hosts."""
    with (
        running(dict.fromkeys(THREE, "bookworm"), on_disk=True) as lab,
        lab.inside(),
        tempfile.TemporaryDirectory(prefix="pgstead-bench-") as folder,
        s3(Path(folder) / "s3", GATEWAY) as bucket,
        webhook(GATEWAY) as hook,
    ):
        addresses = {name: host.address for name, host in lab.hosts.items()}
        document = {
            "name": "shop",
            "platform": {"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            "cluster": {
                "postgres": {"allowed_networks": [str(NETWORK)], "parameters": lived_in.PARAMETERS},
                "load_balancer": {"members": 3, "virtual_ip": str(NETWORK[100])},
            },
            "backup": {"verify": False, "repository": {"s3": bucket.settings}},
            "alerts": {"webhook": hook.url, "heartbeat": hook.url},
        }
        file = Path(folder) / "stack.yaml"
        file.write_text(yaml.safe_dump(document))
        note(f"three hosts: up after {seconds([program, 'up', file, '--yes'])[0]:.0f} s")
        cluster = Cluster(file, program)
        lived_in.before_backup(admin := cluster.says("dsn", "--admin"), slot=False)
        cluster.says("backup", "--full")
        lived_in.after_backup(admin)
        yield file


def outages(cluster: Cluster, fault: str, rounds: int, page: str = "failover") -> list[Measure]:
    """A drill of one fault; its document and its page are kept in build/."""
    cluster.healthy()
    report = ROOT / "build" / f"{page}-{fault}.html"
    report.parent.mkdir(exist_ok=True)
    options = ["--rounds", str(rounds), "--report", str(report), "--format", "json", "--yes"]
    argv = [str(cluster.program), "drill", str(cluster.file), "--fault", fault, *options]
    said = subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=False).stdout
    report.with_suffix(".json").write_text(said)
    document = json.loads(said or "{}")
    if not document.get("rounds"):
        return [Measure(f"{fault}: rounds that did not run", (rounds,), "", 0)]
    (series,), done = document["faults"], document["rounds"]
    clients: dict[str, list[float]] = {}
    for client in (each for one in done for each in one["clients"] if each["work"] == "write"):
        clients.setdefault(client["client"], []).append(client["outage"])
    reads = tuple(one["old_leader"]["reads_for"] for one in done if one["old_leader"])
    deposed = sum(any("deposed" in each["text"] for each in one["heard"]) for one in done)
    counts = {
        "rounds that failed or did not run": rounds - len(done) + len(series["unsound"]),
        "rounds in which no agent deposed the leader": len(done) - deposed,
        f"rows lost of {series['acknowledged']}": series["lost"] or 0,
    }
    slow = COMMIT_SECONDS if fault.endswith("frozen") else 0  # its kernel answers
    return [
        Measure(
            f"{fault}: write outage", tuple(one["write_outage"] for one in done), "s", MEDIAN + slow
        ),
        Measure(f"{fault}: write outage, p95", (series["write_outage"]["p95"],), "s", P95 + slow),
        *(Measure(f"{fault}: of {name}", tuple(each)) for name, each in clients.items()),
        *([Measure(f"{fault}: the old leader answers reads for", reads)] if reads else []),
        Measure(f"{fault}: stale reads", (series["stale_reads"] or 0,), ""),
        *(Measure(f"{fault}: {what}", (count,), "", 0) for what, count in counts.items()),
    ]


def outages_after_rest(cluster: Cluster, fault: str, rounds: int) -> list[Measure]:
    """Each round is a drill of its own, so that it hits a cluster at its slowest polling."""
    values: dict[Measure, tuple[float, ...]] = defaultdict(tuple)
    for _ in range(rounds):
        cluster.rest()
        for measure in outages(cluster, fault, 1):
            values[replace(measure, values=())] += measure.values
    return [
        replace(measure, values=series if measure.unit else (sum(series),))
        for measure, series in values.items()
        if not measure.what.endswith("p95")
    ]


def compared(earlier: Cluster, wanted: Wanted) -> Iterator[list[Measure]]:
    """Idle cost and outages with an earlier pgstead, and on the same hosts with this one."""
    cluster, fault = Cluster(earlier.file), wanted.faults[0]
    before = outages_after_rest(earlier, fault, wanted.rounds)
    idle_before = idle(earlier, wanted.idle) if wanted.idle else []
    yield [replace(measure, what=f"before, {measure.what}") for measure in (*before, *idle_before)]
    cluster.says("up", "--yes")
    after = outages_after_rest(cluster, fault, wanted.rounds)
    if wanted.idle:
        costs = idle(cluster, wanted.idle)
        yield [*costs, ratio("idle hosts: relative to before", costs[0], idle_before[0], CHEAPER)]
    if after:
        slower = after[0].median - before[0].median
        yield [*after, Measure(f"{fault}: the median is slower by", (slower,), "s", SLOWER)]


@contextmanager
def earlier_pgstead(before: str) -> Iterator[Path | None]:
    """That program, or one that runs that commit's source; None if there is neither."""
    if not before or Path(before).is_file():
        yield Path(before).absolute() if before else None
        return
    with tempfile.TemporaryDirectory(prefix="pgstead-before-") as folder:
        archive, program = Path(folder, "source.tar"), Path(folder, "pgstead")
        try:
            seconds(["git", "archive", f"--output={archive}", before, "src"], ROOT)
        except OSError, subprocess.CalledProcessError:
            note(f"failover: no comparison, {before} is neither a program nor a commit here")
            yield None
            return
        seconds(["tar", "-xf", archive, "-C", folder])
        argv = ["env", f"PYTHONPATH={folder}/src", sys.executable, "-m", "pgstead"]
        program.write_text(f'#!/bin/sh\nexec {shlex.join(argv)} "$@"\n')
        program.chmod(0o755)
        yield program


def by_patroni_alone(cluster: Cluster, fault: str, rounds: int) -> list[Measure]:
    """The outages while the agents leave every failover to Patroni's lease."""
    text = cluster.file.read_text()
    document = yaml.safe_load(text)
    document["cluster"].setdefault("postgres", {})["agent"] = {"failover": False}
    cluster.file.write_text(yaml.safe_dump(document))
    try:
        cluster.says("up", "--yes")
        measures = outages(cluster, fault, rounds, page="patroni-alone")
    finally:
        cluster.file.write_text(text)
        cluster.says("up", "--yes")
    return [Measure(f"without agents, {each.what}", each.values, each.unit) for each in measures]


def under_load(cluster: Cluster, minutes: float) -> list[Measure]:
    """pgbench, while every host has a busy loop for each processor and two writers that sync."""
    found: list[Measure] = []
    uri, duration = cluster.says("dsn", "--for", "dump"), round(minutes * 60)
    pgbench = max(Path("/usr/lib/postgresql").glob("*/bin/pgbench"))
    busy = ["sh", "-c", BUSY.format(loops=os.cpu_count()).replace("$", "$$")]
    start = f"systemd-run -G --unit=bench -p RuntimeMaxSec={duration + 30} {shlex.join(busy)}"
    with cluster.counting(f"{minutes:g} min of full load", found):
        seconds([pgbench, "--initialize", "--scale=10", "--quiet", uri])
        try:
            for host in cluster.hosts:
                on(host, start)
            argv = [str(pgbench), "--client=16", "--jobs=2", f"--time={duration}", uri]
            done = subprocess.run(argv, capture_output=True, text=True, check=False)
            load = os.getloadavg()[0]
        finally:
            for host in cluster.hosts:
                on(host, "systemctl stop bench; rm -f /var/tmp/bench /var/tmp/bench-small")
    note(done.stderr[-600:] + done.stdout[-400:])
    cluster.healthy()
    seconds([pgbench, "--initialize", "--init-steps=d", uri])
    return [
        *found,
        Measure("full load: pgbench's exit code", (done.returncode,), "", 0),
        Measure("full load: load average", (load,), ""),
    ]


def stalls(cluster: Cluster, count: int) -> list[Measure]:
    """All of the stack's processes on the leader's host stand still, again and again."""
    found: list[Measure] = []
    script = f"""
        for each in $(seq {count}); do
            all=$(cat /sys/fs/cgroup/system.slice/{cluster.units}/cgroup.procs)
            kill -STOP $all; sleep {STALL}; kill -CONT $all; sleep 2
        done
    """
    with cluster.counting(f"{count} stalls of {STALL} s", found):
        on(cluster.leaders_host(), script)
    return found


def processor_shares(cluster: Cluster, host: str, duration: int) -> dict[str, float]:
    """Each service's percentage of a core on that host, with the programs that it starts."""
    used = f"grep -H ^usage_usec /sys/fs/cgroup/system.slice/{cluster.units}/cpu.stat"
    before, after = (
        dict(re.findall(r"_([^_]+)\.service/\S+ (\d+)", text))
        for text in on(host, f"{used}; sleep {duration}; echo; {used}").split("\n\n")
    )
    return {name: (int(after[name]) - int(before[name])) / duration / 10_000 for name in before}


def agent_megabytes(cluster: Cluster) -> float:
    """The resident memory of the largest agent."""
    agent = f"$(head -n 1 /sys/fs/cgroup/system.slice/{cluster.units}_agent.service/cgroup.procs)"
    memory = f"awk '/^VmRSS/ {{ print $2 }}' /proc/{agent}/status"
    return max(int(on(host, memory)) for host in cluster.hosts) * 1024 / 10**6


def idle(cluster: Cluster, duration: int) -> list[Measure]:
    """The processor time of all hosts together, and of each service; the agents' memory."""
    cluster.rest()
    time.sleep(ARCHIVED)
    with ThreadPoolExecutor() as pool:
        hosts = list(
            pool.map(lambda host: processor_shares(cluster, host, duration), cluster.hosts)
        )
    services: dict[str, float] = defaultdict(float)
    for name, share in (service for host in hosts for service in host.items()):
        services[name] += share
    busiest = max(host["agent"] for host in hosts)
    return [
        Measure("idle hosts: share of a core", (sum(services.values()),), "%"),
        *(Measure(f"idle hosts: {name}", (services[name],), "%") for name in sorted(services)),
        Measure("idle agents: processor time of the busiest", (busiest,), "%", PERCENT),
        Measure("idle agents: memory of the largest", (agent_megabytes(cluster),), "MB", MEGABYTES),
    ]


@dataclass(frozen=True)
class Wanted:
    """How much of each part; 0 leaves it out."""

    rounds: int = 3
    faults: Sequence[str] = FAULTS
    load: float = 1
    stalls: int = 5
    idle: int = 300
    """Seconds; so long that the rarest of the agent's regular programs counts once."""
    without_agents: int = 0
    stack: Path | None = None
    before: str = BEFORE


def parts(cluster: Cluster, wanted: Wanted, earlier: Path | None) -> Iterator[list[Measure]]:
    if earlier:
        yield from compared(replace(cluster, program=earlier), wanted)
    elif wanted.idle:
        yield idle(cluster, wanted.idle)
    if wanted.stalls:
        yield stalls(cluster, wanted.stalls)
    for fault in wanted.faults[bool(earlier) :] if wanted.rounds else ():
        yield outages(cluster, fault, wanted.rounds)
    if wanted.without_agents:
        yield by_patroni_alone(cluster, wanted.faults[0], wanted.without_agents)
    if wanted.load:
        yield under_load(cluster, wanted.load)


def measure(wanted: Wanted | None = None) -> list[Measure]:
    """All of it; nothing where there can be no hosts."""
    wanted, found = wanted or Wanted(), []
    if wanted.stack is None and (reason := why_not() if WEED else "weed is not installed"):
        note(f"failover: skipped, {reason}")
        return []
    try:
        with (
            earlier_pgstead(wanted.before) as earlier,
            nullcontext(wanted.stack) if wanted.stack else three_hosts(earlier or PGSTEAD) as file,
        ):
            for part in parts(Cluster(file), wanted, earlier):
                show(part)
                sys.stdout.flush()
                found += part
    except PgsteadError as error:
        note(f"failover: skipped, {error.message}")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=0, help="of each fault")
    parser.add_argument("--fault", action="append", help=f"by default {', '.join(FAULTS)}")
    parser.add_argument("--load", type=float, default=0, metavar="MINUTES", help="of full load")
    parser.add_argument("--stalls", type=int, default=0, help=f"how many, of {STALL} s each")
    parser.add_argument("--idle", type=int, default=0, metavar="SECONDS", help="without clients")
    parser.add_argument("--without-agents", type=int, default=0, help="rounds of the first fault")
    parser.add_argument("--stack", type=Path, help="a stack that is up on hosts made for tests")
    parser.add_argument(
        "--before", default="", help="a commit or a pgstead, to compare idle cost and first fault"
    )
    given = parser.parse_args()
    names = ("rounds", "load", "stalls", "idle", "without_agents")
    amounts = {name: getattr(given, name) for name in names}
    chosen = amounts if any(amounts.values()) else {}
    faults = given.fault or FAULTS
    keep(measure(Wanted(faults=faults, stack=given.stack, before=given.before, **chosen)))


if __name__ == "__main__":
    main()
