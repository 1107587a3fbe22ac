"""What the groups of the benchmark share: programs that are timed, and clusters to measure on."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

from support.hosts.installed import system_with_packages
from support.hosts.lab import THREE, running, why_not
from support.pooled_cluster import PooledCluster, pooled_cluster

ROOT = Path(__file__).resolve().parent.parent
PGSTEAD = Path(sys.executable).with_name("pgstead")
PARENT = Path("/var/tmp")  # a disk, where /tmp may be memory
USER = "postgres" if os.geteuid() == 0 else None
"""Who runs the servers that are started by hand."""

DEADLINE = 1800.0
"""Seconds in which a program has to end."""

HOSTS_RELEASE = "trixie"


@dataclass(frozen=True)
class Effort:
    """A `trial` only shows that the code works."""

    rounds: int
    trial: bool = False

    def size(self, full: int) -> int:
        """A number of rows or of seconds, which a trial cuts down."""
        return max(full // 20, 1) if self.trial else full


def note(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def timed(*argv: str | Path, user: str | None = None, folder: Path = ROOT) -> tuple[float, str]:
    """Seconds from a program's start to its end, and its standard output."""
    began = time.perf_counter()
    done = subprocess.run(
        argv,
        cwd=folder,
        user=user,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    took = time.perf_counter() - began
    if done.returncode:
        said = done.stdout[-1000:] + done.stderr[-2000:]
        raise RuntimeError(f"{Path(argv[0]).name} exited with {done.returncode}:\n{said}")
    return took, done.stdout.strip()


def pgstead(*words: str | Path) -> str:
    return timed(PGSTEAD, *words)[1]


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """A folder that the servers' user can enter."""
    with tempfile.TemporaryDirectory(prefix="pgstead-bench-", dir=PARENT) as name:
        Path(name).chmod(0o755)
        yield Path(name)


@contextmanager
def quickstart(**others: object) -> Iterator[Path]:
    """The quickstart's file under another name, with other top level keys; destroyed afterwards."""
    folder = Path(tempfile.mkdtemp(prefix="pgstead-bench-", dir=PARENT))
    folder.chmod(0o755)
    content = yaml.safe_load((ROOT / "examples" / "quickstart.yaml").read_text())
    file = folder / "stack.yaml"
    file.write_text(yaml.safe_dump(content | others | {"name": f"bench-{secrets.token_hex(3)}"}))
    try:
        yield file
    finally:
        backups: Sequence[str] = ["--delete-backups"] if "backup" in others else []
        pgstead("destroy", file, "--yes", "--delete-data", *backups)
        shutil.rmtree(folder)  # only now, since the state in it is needed to destroy the stack


def require_hosts() -> None:
    if reason := why_not():
        raise RuntimeError(reason)


@contextmanager
def three_hosts() -> Iterator[PooledCluster]:
    """A cluster with its files on this machine's disk. It ends with its hosts."""
    require_hosts()
    systems = dict.fromkeys(THREE, system_with_packages(HOSTS_RELEASE))
    with (
        running(systems, on_disk=True) as lab,
        lab.inside(),
        scratch_folder() as folder,
        pooled_cluster(folder, lab) as cluster,
    ):
        cluster.healthy()
        note("the cluster on three hosts is up")
        yield cluster
