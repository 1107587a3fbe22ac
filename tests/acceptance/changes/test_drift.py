"""What was changed by hand: the plan says it in words, `up` puts it right, then nothing is left."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from pgstead.clients.etcd import Permission
from pgstead.operations.planning import plan
from pgstead.operations.status import status
from pgstead.waiting import interruption, under_way
from support.ledger import writing
from support.members import eventually, mains, members, session_of
from support.stack import Stack

pytestmark = pytest.mark.real


def words(stack: Stack) -> str:
    """What the plan says."""
    return stack.run("plan", str(stack.file)).stdout


def patched(stack: Stack, change: dict[str, Any]) -> None:
    """Patroni's settings, changed by hand; a member tells of them as of its last round."""
    found = members(stack)
    changed = found.api("postgres-1").patch_config(change)
    eventually(lambda: all(found.api(name).config() == changed for name in found.postgres), 60)


def repaired(stack: Stack) -> None:
    stack.up()
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_files_edited_removed_and_opened(stack: Stack) -> None:
    patroni = stack.machine("postgres-1") / "etc/patroni/patroni.yml"
    haproxy = stack.machine("load-balancer-1") / "etc/haproxy/haproxy.cfg"
    etcd = stack.machine("etcd-1") / "etc/etcd/conf.yml"
    key = stack.machine("postgres-2") / "etc/patroni/tls/etcd-client.key"
    for file in (patroni, haproxy, etcd):
        file.write_text(file.read_text() + "# by hand\n")
    mode = key.stat().st_mode
    key.chmod(0o644)
    certificate = stack.machine("postgres-2") / "etc/patroni/tls/server.crt"
    certificate.unlink()
    with writing(stack.dsn()):
        said = words(stack)
        assert "file /etc/patroni/patroni.yml: differs (changed by hand)" in said
        assert "file /etc/haproxy/haproxy.cfg: differs (changed by hand)" in said
        assert "file /etc/etcd/conf.yml: differs (changed by hand)" in said
        assert "mode of file /etc/patroni/tls/etcd-client.key: 0644 -> 0600" in said
        assert "file /etc/patroni/tls/server.crt: missing (changed by hand)" in said
        stack.up()
    assert stack.plan() == {}
    assert key.stat().st_mode == mode
    assert certificate.exists()
    for file in (patroni, haproxy, etcd):
        assert "# by hand" not in file.read_text()


def new(stack: Stack, machine: str, name: str, before: set[int]) -> bool:
    return bool(mains(stack, machine, name) - before)


@pytest.mark.exhaustive
def test_killed_services_start_again_by_themselves(stack: Stack) -> None:
    """A Patroni that finds a standby running writes its parameters again."""
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    names = {"etcd-1": "etcd", "load-balancer-1": "haproxy"}
    names |= dict.fromkeys(("postgres-1", standby), "patroni")
    before = {machine: mains(stack, machine, name) for machine, name in names.items()}
    for pid in set().union(*before.values()):
        os.kill(pid, signal.SIGKILL)
    for machine, name in names.items():
        eventually(partial(new, stack, machine, name, before[machine]), 60)
    stack.becomes_whole()
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_a_stopped_service_is_started(stack: Stack) -> None:
    stack.run("stop", str(stack.file), "load-balancer-1", "--yes")
    assert set(stack.plan()) == {"machine.load-balancer-1"}
    assert "is not running: start it" in words(stack)
    repaired(stack)


@pytest.mark.exhaustive
def test_settings_of_patroni(stack: Stack) -> None:
    patched(stack, {"ttl": 40, "postgresql": {"parameters": {"work_mem": "9MB"}}})
    said = words(stack)
    assert "setting ttl: 40 -> 20 (changed by hand)" in said
    assert "setting postgresql.parameters.work_mem: 9MB -> 4MB (changed by hand)" in said
    repaired(stack)
    assert members(stack).api("postgres-1").config()["ttl"] == 20


@pytest.mark.guards_data
def test_slots_of_subscribers_stay(stack: Stack) -> None:
    """Patroni keeps a slot over failovers if its settings name it, and drops it if they do not."""
    leader = stack.leader()
    patched(stack, {"ttl": 40, "slots": {"subscriber": {"type": "physical"}}})
    repaired(stack)
    config = members(stack).api(leader).config()
    assert (config["ttl"], list(config["slots"])) == (20, ["subscriber"])
    patched(stack, {"slots": None})


@pytest.mark.exhaustive
def test_parameters_set_by_alter_system(stack: Stack) -> None:
    """One that a reload takes back, and one that takes a restart."""
    stack_members = members(stack)
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    stack_members.execute(standby, "ALTER SYSTEM SET wal_buffers = '2MB'")
    stack_members.execute("postgres-1", "ALTER SYSTEM SET work_mem = '9MB'")
    stack_members.execute("postgres-1", "SELECT pg_reload_conf()")
    stack_members.api(standby).restart()
    stack.becomes_whole()
    assert stack_members.setting(standby, "wal_buffers") == "2MB"
    said = words(stack)
    assert "ALTER SYSTEM SET work_mem on postgres-1: 9MB -> absent (changed by hand)" in said
    assert f"ALTER SYSTEM SET wal_buffers on {standby}: 2MB -> absent (changed by hand)" in said
    with writing(stack.dsn()):
        stack.up()
    assert stack.plan() == {}
    assert stack_members.setting("postgres-1", "work_mem") == "4MB"
    assert stack_members.setting(standby, "wal_buffers") == "4MB"


@pytest.mark.exhaustive
def test_users_of_etcd(stack: Stack) -> None:
    etcd = members(stack).etcd
    prefix = f"/service/{stack.name}/"
    etcd.role_revoke("patroni", Permission(prefix))
    etcd.user_change_password("patroni", "by hand")
    said = words(stack)
    assert "password of etcd user patroni: differs (changed by hand)" in said
    assert f"prefixes of etcd user patroni: none -> {prefix} (changed by hand)" in said
    stack.up()
    stack.becomes_whole()  # a leader that was shut out for long enough steps down
    assert stack.plan() == {}
    assert members(stack).etcd.role_prefixes("patroni") == (prefix,)


@pytest.mark.exhaustive
def test_authentication_of_etcd(stack: Stack) -> None:
    members(stack).etcd.call("/v3/auth/disable")
    assert "authentication: off -> on (changed by hand)" in words(stack)
    repaired(stack)
    assert members(stack).etcd.authentication_enabled()
    stack.becomes_whole()


@pytest.mark.exhaustive
def test_roles_of_postgresql(stack: Stack) -> None:
    leader = stack.leader()
    members(stack).execute(leader, "ALTER ROLE app PASSWORD 'by hand'")
    members(stack).execute(leader, "ALTER ROLE app SUPERUSER")
    members(stack).execute(leader, "ALTER ROLE replicator PASSWORD 'by hand'")
    said = words(stack)
    assert "password of role app: differs (changed by hand)" in said
    assert "password of role replicator: differs (changed by hand)" in said
    assert "rights of role app: login superuser -> login (changed by hand)" in said
    repaired(stack)


@pytest.mark.exhaustive
def test_patroni_paused_by_hand_is_said_and_left(stack: Stack) -> None:
    patched(stack, {"pause": True})
    try:
        assert "is paused by hand: no failover will happen" in words(stack)
        assert stack.plan() == {}
    finally:
        patched(stack, {"pause": None})
    assert "paused" not in words(stack)


@contextmanager
def long_waits() -> Iterator[set[str]]:
    """What this process pauses for to try again, if it is prepared to wait for more than 5 s."""
    found: set[str] = set()
    pause = interruption.wait

    def noted(seconds: float) -> bool:
        found.update(one.what for one in under_way() if one.deadline > 5)
        return pause(seconds)

    with patch.object(interruption, "wait", noted):
        yield found


@pytest.mark.exhaustive
def test_status_and_plan_do_not_wait_for_a_stopped_etcd(stack: Stack) -> None:
    stack.run("stop", str(stack.file), "etcd-1", "--yes")
    try:
        with session_of(stack) as session, long_waits() as waits:
            assert not status(session).whole
            plan.make(session)
        assert not waits
        assert "machine.etcd-1" in stack.plan()
    finally:
        stack.up()
    stack.becomes_whole()
    assert stack.plan() == {}
