"""Changes of a cluster that serves: no acknowledged row is lost, nothing restarts unasked."""

import pytest

from support.killed import step_titles
from support.ledger import writing
from support.members import eventually, mains, members
from support.stack import Stack
from support.stack_edits import edit

pytestmark = pytest.mark.real


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
def test_settings_change_by_reload_or_by_a_rolling_restart_with_one_switchover(
    stack: Stack,
) -> None:
    what_a_reload_changes_restarts_nothing(stack)
    a_restart_takes_standbys_first_and_the_leader_after_a_switchover(stack)


def what_a_reload_changes_restarts_nothing(stack: Stack) -> None:
    """A parameter, a timing, pg_hba and the load balancer's timeouts, and back again."""
    before, file = members(stack).started(), stack.file.read_text()
    patroni = {name: mains(stack, name, "patroni") for name in before}
    (haproxy,) = mains(stack, "load-balancer-1", "haproxy")
    default = str(members(stack).setting("postgres-1", "work_mem"))
    hba = ["local all all scram-sha-256", "hostssl all all 127.0.0.0/8 scram-sha-256"]
    hba += ["hostssl replication replicator 127.0.0.0/8 scram-sha-256"]
    with writing(stack.dsn()) as ledger:
        edit(
            stack,
            postgres={
                "parameters": {"work_mem": "7MB"},
                "pg_hba": [*hba, "hostssl app app 10.9.8.0/24 scram-sha-256"],
            },
            timings={
                "target": "40s",
                "ttl": 31,
                "idle": "23h",
                "balancer_tcp": {"user_timeout": 9000},
                "client": {"connect_timeout": 9},
            },
        )
        changes = stack.plan()
        assert set(changes) == {
            f"patroni.{stack.name}",
            *(f"machine.{name}" for name in (*before, "load-balancer-1")),
        }
        assert {change["effect"] for change in changes.values()} == {"reload"}
        stack.up()
        found = members(stack)
        # Members take up in rounds of their own what has been changed.
        eventually(lambda: {found.setting(name, "work_mem") for name in before} == {"7MB"}, 60)
        config = found.api("postgres-1").config()
        assert (config["ttl"], config["loop_wait"], config["retry_timeout"]) == (31, 2, 10)
        assert stack.dsn().endswith("connect_timeout=9")
        lines = "SELECT count(*) FROM pg_hba_file_rules WHERE address = '10.9.8.0'"
        eventually(lambda: {found.one(name, lines) for name in before} == {1}, 60)
        assert stack.plan() == {}
        stack.file.write_text(file)
        stack.up()
        eventually(lambda: found.setting("postgres-1", "work_mem") == default, 60)
        assert found.api("postgres-1").config()["ttl"] == 20
    assert stack.plan() == {}
    assert ledger.errors == []
    assert members(stack).started() == before
    assert patroni == {name: mains(stack, name, "patroni") for name in before}
    assert haproxy in mains(stack, "load-balancer-1", "haproxy")


def a_restart_takes_standbys_first_and_the_leader_after_a_switchover(stack: Stack) -> None:
    leader, found = stack.leader(), members(stack)
    before, timeline = found.started(), found.timeline(leader)
    higher = int(str(found.setting(leader, "max_connections"))) + 10
    edit(stack, postgres={"parameters": {"max_connections": higher}})
    with writing(stack.dsn()) as ledger:
        done = step_titles(stack.run("up", str(stack.file), "--yes").stderr)
        ledger.goes_on()
    order = [title.split()[-1] for title in done if title.startswith("restart PostgreSQL")]
    over = [title for title in done if title.startswith("switch over from")]
    assert sorted(order) == sorted(set(before) - {leader})
    assert len(over) == 1
    assert over[0].startswith(f"switch over from {leader} to ")
    assert done.index(over[0]) > max(done.index(t) for t in done if t.startswith("restart Post"))
    successor = stack.leader()
    assert successor != leader
    after = found.started()
    assert max(after, key=lambda name: after[name]) == leader
    assert all(after[name] > before[name] for name in before)
    assert {found.setting(name, "max_connections") for name in before} == {str(higher)}
    assert stack.plan() == {}
    assert ledger.interruptions == 1  # the switchover
    assert found.timeline(successor) == timeline + 1


def test_what_postgresql_does_not_start_with_changes_nothing(stack: Stack) -> None:
    """It is asked beside the servers that run, which do not notice."""
    before, file = members(stack).started(), stack.file.read_text()
    parameters = {"shared_preload_libraries": "no_such", "work_mem": "9MB"}
    with writing(stack.dsn()) as ledger:
        edit(stack, postgres={"parameters": parameters})
        said = stack.run("up", str(stack.file), "--yes", code=2).stderr
        default = members(stack).setting("postgres-1", "work_mem")
        stack.file.write_text(file)
        assert stack.plan() == {}
    assert 'PostgreSQL refuses it: could not access file "no_such"' in said
    assert default != "9MB"
    assert ledger.errors == []
    assert members(stack).started() == before
