"""A new cluster whose standby takes long to copy the primary."""

from pathlib import Path

import pytest

from pgstead.platforms.local.binaries import Binaries
from support.members import members
from support.stack import UNTUNED, stack_in

pytestmark = pytest.mark.real

WAITS = """#!/bin/sh
until [ "$1" = --version ] || [ -e "$0.go" ]; do sleep 0.1; done
exec {} "$@"
"""


@pytest.mark.exhaustive
def test_a_second_up_waits_for_it(folder: Path) -> None:
    folder.chmod(0o755)
    (folder / "programs").mkdir(mode=0o755)
    copier = folder / "programs/pg_basebackup"
    for program in Binaries({}, folder, None).folder("postgresql").iterdir():
        if program.name == copier.name:
            copier.write_text(WAITS.format(program))
            copier.chmod(0o755)
        else:
            copier.with_name(program.name).symlink_to(program)
    with stack_in(folder, "t-slow-standby") as stack:
        binaries = {"postgresql": str(copier.parent)}
        stack.write(UNTUNED, platform={"kind": "local", "binaries": binaries})
        with stack.start("up", str(stack.file), "--yes") as first:
            assert first.stderr
            assert any("wait for the primary" in line for line in first.stderr)
            first.kill()
        ends = (f"postgres.{stack.name}: done", f"postgres.{stack.name}: failed")
        with stack.start("up", str(stack.file), "--yes") as up:
            assert up.stderr
            try:
                assert any(line.startswith(ends) for line in up.stderr)
            finally:
                copier.with_suffix(".go").touch()
            _, said = up.communicate(timeout=stack.deadline)
        assert up.returncode == 0, said
        names = members(stack).setting(stack.leader(), "synchronous_standby_names")
        assert str(names).startswith('ANY 1 ("postgres-')
        assert stack.plan() == {}
