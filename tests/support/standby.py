"""The cluster of `acceptance/standby`: two members without a load balancer."""

from __future__ import annotations

import shutil
from pathlib import Path

import yaml

from pgstead.platforms.local.binaries import Binaries
from support.members import session_of
from support.stack import Stack

TOO_MUCH = "96MB"
NO_MEMORY = "could not map anonymous shared memory: Cannot allocate memory"
_POSTGRES = f"""#!/bin/sh
# PostgreSQL on machines of which one has too little memory left for its own server.
for word do
  case $word in
    */machines/"$(cat "$(dirname "$0")/short-of-memory")"/var/lib/postgresql/data)
      if grep -qs "^shared_buffers = '{TOO_MUCH}'" "$word/postgresql.conf"; then
        echo "2026-03-04 05:06:07.089 UTC [1] FATAL:  {NO_MEMORY}" >&2
        exit 1
      fi;;
  esac
done
exec REAL "$@"
"""


def install_programs(folder: Path) -> None:
    """Give a stack in that folder a PostgreSQL that obeys `limit_memory`."""
    programs = folder / "programs"
    programs.mkdir(mode=0o755)
    folder.chmod(0o755)
    real = Binaries({}, folder, None).folder("postgresql")
    for program in real.iterdir():
        if program.name != "postgres":
            (programs / program.name).symlink_to(program)
    (programs / "postgres").write_text(_POSTGRES.replace("REAL", str(real / "postgres")))
    (programs / "postgres").chmod(0o755)
    (programs / "short-of-memory").write_text("none")


def limit_memory(stack: Stack, machine: str) -> None:
    """From now on, that machine alone does not start with `TOO_MUCH` of shared_buffers."""
    (stack.folder / "programs/short-of-memory").write_text(machine)


def write(stack: Stack, *, synchronous: bool, shared_buffers: str = "64MB") -> None:
    postgres = {"members": 2, "parameters": {"shared_buffers": shared_buffers}}
    cluster = {
        "postgres": postgres if synchronous else {**postgres, "synchronous": False},
        "etcd": {"members": 1},
        "load_balancer": {"members": 0},
    }
    binaries = {"postgresql": str(stack.folder / "programs")}
    stack.write(cluster, platform={"kind": "local", "binaries": binaries})


def shared_buffers(stack: Stack) -> str:
    """The value in the stack file."""
    postgres = yaml.safe_load(stack.file.read_text())["cluster"]["postgres"]
    return str(postgres["parameters"]["shared_buffers"])


def replicate(stack: Stack, *, synchronous: bool) -> None:
    """Change the kind of replication, unless the cluster has it. No server restarts for that."""
    before = stack.file.read_text()
    write(stack, synchronous=synchronous, shared_buffers=shared_buffers(stack))
    if stack.file.read_text() != before:
        stack.up()
        stack.becomes_whole()


def leader_and_standby(stack: Stack) -> tuple[str, str]:
    roles = stack.roles()
    leader, standby = sorted(roles, key=lambda machine: roles[machine] != "leader")
    assert roles[leader] == "leader", roles
    return leader, standby


def data_of(stack: Stack, machine: str) -> Path:
    return stack.machine(machine) / "var/lib/postgresql/data"


def remove_traces(stack: Stack, machine: str) -> None:
    """Delete the data and WAL that a rebuild kept, and the log, whose crashes `status` reports."""
    folder = data_of(stack, machine).parent
    for kept in (*folder.glob("data.kept-*"), *folder.glob("data.discarded-wal")):
        shutil.rmtree(kept)
    with session_of(stack) as session:
        session.local_platform.reach(machine).log("patroni").write_bytes(b"")
