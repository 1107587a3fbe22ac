"""A setting that passes every check and keeps one member from starting: it is undone."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.platforms.local.binaries import Binaries
from support.ledger import writing
from support.members import members
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

TOO_MUCH = "96MB"
WORDS = "could not map anonymous shared memory: Cannot allocate memory"
POSTGRES = f"""#!/bin/sh
# PostgreSQL on machines of which one has too little memory left for its own server.
for word do
  case $word in
    */machines/"$(cat "$(dirname "$0")/short-of-memory")"/var/lib/postgresql/data)
      if grep -qs "^shared_buffers = '{TOO_MUCH}'" "$word/postgresql.conf"; then
        echo "2026-03-04 05:06:07.089 UTC [1] FATAL:  {WORDS}" >&2
        exit 1
      fi;;
  esac
done
exec REAL "$@"
"""


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    programs = folder / "programs"
    programs.mkdir(mode=0o755)
    folder.chmod(0o755)
    real = Binaries({}, folder, None).folder("postgresql")
    for program in real.iterdir():
        if program.name != "postgres":
            (programs / program.name).symlink_to(program)
    (programs / "postgres").write_text(POSTGRES.replace("REAL", str(real / "postgres")))
    (programs / "postgres").chmod(0o755)
    (programs / "short-of-memory").write_text("none")
    with stack_in(folder, "t-refusing") as made:
        write(made, "64MB")
        made.up()
        yield made


def write(stack: Stack, memory: str) -> None:
    cluster: dict[str, Any] = {
        "postgres": {"members": 2, "parameters": {"shared_buffers": memory}},
        "etcd": {"members": 1},
        "load_balancer": {"members": 0},
    }
    binaries = {"postgresql": str(stack.folder / "programs")}
    stack.write(cluster, platform={"kind": "local", "binaries": binaries})


def standby(stack: Stack) -> str:
    """The standby, which from now on has too little memory for the larger setting."""
    (name,) = set(members(stack).postgres) - {stack.leader()}
    (stack.folder / "programs/short-of-memory").write_text(name)
    return name


def is_as_before(stack: Stack) -> bool:
    found = members(stack)
    return {found.setting(name, "shared_buffers") for name in found.postgres} == {"64MB"}


def test_a_setting_that_stops_a_member_is_undone(stack: Stack) -> None:
    a_rolling_change_stops_at_it_and_undoes_itself(stack)
    after_a_crash_in_between_the_next_up_gets_out_of_it(stack)
    a_corrected_file_is_taken(stack)


def a_rolling_change_stops_at_it_and_undoes_itself(stack: Stack) -> None:
    leader, unable = stack.leader(), standby(stack)
    write(stack, TOO_MUCH)
    with writing(stack.dsn()) as ledger:
        said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert f"PostgreSQL of {unable} does not start with shared_buffers: {TOO_MUCH}" in said
    assert WORDS in said
    assert "it runs again with the former settings" in said
    assert "switch over" not in said
    assert stack.leader() == leader
    assert ledger.errors == []
    stack.becomes_whole()
    assert is_as_before(stack)


def after_a_crash_in_between_the_next_up_gets_out_of_it(stack: Stack) -> None:
    leader, unable = stack.leader(), standby(stack)
    write(stack, TOO_MUCH)
    process = stack.start("up", str(stack.file), "--yes")
    assert process.stderr
    for line in process.stderr:
        if f"restart PostgreSQL of {unable}" in line:
            break
    process.kill()
    process.communicate()
    said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert WORDS in said
    assert "it runs again with the former settings" in said
    assert stack.leader() == leader
    assert is_as_before(stack)


def a_corrected_file_is_taken(stack: Stack) -> None:
    write(stack, "72MB")
    stack.up()
    found = members(stack)
    assert {found.setting(name, "shared_buffers") for name in found.postgres} == {"72MB"}
    assert stack.plan() == {}
