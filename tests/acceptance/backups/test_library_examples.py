"""The examples of docs/library.md run as one program, against a real cluster."""

import sys

import pytest

from support.backups import execute
from support.library_examples import program
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


def test_the_examples_switch_over_and_restore(stack: Stack, uri: str) -> None:
    leader = stack.leader()
    code = program().replace('"pgstead.yaml"', repr(stack.file.name))
    done = stack.run(command=(sys.executable, "-W", "error", "-c", code))
    assert done.stderr == ""
    assert "('PostgreSQL " in done.stdout
    assert f"True {leader}\n" in done.stdout
    (standby,) = stack.roles().keys() - {leader}
    assert f"{standby} leads, after " in done.stdout
    assert "[(42,)]\n" in done.stdout
    assert execute(uri, "SELECT cents FROM prices") == [42]
    assert "restore" in [entry["command"] for entry in stack.json("history", str(stack.file))]
    assert f"{stack.name} back to " in stack.run("history", str(stack.file), "--all").stdout
