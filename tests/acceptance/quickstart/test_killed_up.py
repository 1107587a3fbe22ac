"""An `up` that is killed with SIGKILL and run again. `test_crash.py` does that at every step."""

import pytest

from support.killed import killed_at, step_titles
from support.ledger import writing
from support.members import members
from support.stack import Stack
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


def test_an_up_that_was_killed_while_it_created_the_cluster_is_finished(stack: Stack) -> None:
    """`conftest.py` has built the cluster so, and has found nothing missing or left over."""
    history = stack.json("history", str(stack.file), "--limit", "999")
    assert [entry["outcome"] for entry in history[-3:]] == ["done", "interrupted", "interrupted"]
    with writing(stack.dsn()) as ledger:
        ledger.goes_on(rows=10)
    assert ledger.errors == []


@pytest.mark.exhaustive
def test_max_connections_is_lowered_on_the_primary_first_by_an_up_that_is_killed(
    stack: Stack,
) -> None:
    leader, found = stack.leader(), members(stack)
    lower = int(str(found.setting(leader, "max_connections"))) - 10
    edit(stack, postgres={"parameters": {"max_connections": lower}})
    restart = f"after patroni.{stack.name}: restart PostgreSQL of "
    with writing(stack.dsn()) as ledger:
        runs = [killed_at(stack, restart), killed_at(stack, restart)]
        ledger.goes_on()
        runs.append(stack.run("up", str(stack.file), "--yes").stderr)
        ledger.goes_on()
    titles = step_titles("".join(runs))
    done = [title for title in titles if title.startswith(("restart PostgreSQL", "switch over"))]
    assert done[0] == f"restart PostgreSQL of {leader} (lowered on the primary first)"
    # A standby that had not replayed the leader's new value yet is restarted once more.
    standbys = set(found.postgres) - {leader}
    assert set(done[1:]) == {f"restart PostgreSQL of {name}" for name in standbys}
    assert {found.setting(name, "max_connections") for name in found.postgres} == {str(lower)}
    assert stack.plan() == {}
