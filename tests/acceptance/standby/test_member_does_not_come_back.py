"""A setting that passes every check and keeps one member from starting: it is undone."""

from __future__ import annotations

import pytest

from support import standby
from support.ledger import writing
from support.members import members
from support.stack import Stack
from support.standby import NO_MEMORY, TOO_MUCH

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]


def ask_for_too_much(stack: Stack) -> tuple[str, str]:
    """Gives the leader, and the standby, which has too little memory for the file's setting."""
    leader, unable = standby.leader_and_standby(stack)
    standby.limit_memory(stack, unable)
    standby.write(stack, synchronous=True, shared_buffers=TOO_MUCH)
    return leader, unable


def in_effect(stack: Stack) -> set[object]:
    servers = members(stack)
    return {servers.setting(name, "shared_buffers") for name in servers.postgres}


@pytest.mark.exhaustive
def test_a_setting_that_stops_a_member_is_undone(stack: Stack) -> None:
    standby.replicate(stack, synchronous=True)
    before = standby.shared_buffers(stack)
    a_rolling_change_stops_at_it_and_undoes_itself(stack)
    assert in_effect(stack) == {before}
    after_a_crash_in_between_the_next_up_gets_out_of_it(stack)
    assert in_effect(stack) == {before}
    a_corrected_file_is_taken(stack)


def a_rolling_change_stops_at_it_and_undoes_itself(stack: Stack) -> None:
    leader, unable = ask_for_too_much(stack)
    with writing(stack.dsn()) as ledger:
        said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert f"PostgreSQL of {unable} does not start with shared_buffers: {TOO_MUCH}" in said
    assert NO_MEMORY in said
    assert "it runs again with the former settings" in said
    assert "switch over" not in said
    assert stack.leader() == leader
    assert ledger.errors == []
    stack.becomes_whole()


def after_a_crash_in_between_the_next_up_gets_out_of_it(stack: Stack) -> None:
    leader, unable = ask_for_too_much(stack)
    process = stack.start("up", str(stack.file), "--yes")
    assert process.stderr
    for line in process.stderr:
        if f"restart PostgreSQL of {unable}" in line:
            break
    process.kill()
    process.communicate()
    said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert NO_MEMORY in said
    assert "it runs again with the former settings" in said
    assert stack.leader() == leader


def a_corrected_file_is_taken(stack: Stack) -> None:
    standby.write(stack, synchronous=True, shared_buffers="72MB")
    stack.up()
    assert in_effect(stack) == {"72MB"}
    assert stack.plan() == {}
