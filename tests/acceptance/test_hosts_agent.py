"""Three hosts that nobody watches: their agents send alerts and repair, and commands show it."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.clusters.groups import group
from pgstead.operations.session import open_session
from pgstead.waiting import wait
from support.agent_steps import alerts, commands, repair
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Lab
from support.other_receivers import ask_for_missing_slot
from support.stack import LONG_STALL, Stack, stack_in
from support.webhook import Hook, webhook

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_the_agents_send_alerts_and_repair_with_no_process_outside(folder: Path) -> None:
    with (
        hosts() as lab,
        lab.inside(),
        webhook(GATEWAY) as hook,
        stack_in(folder, "t-hosts-agent", deadline=1200) as cluster,
    ):
        addresses = {name: host.address for name, host in lab.hosts.items()}
        cluster.write(
            {"postgres": {"allowed_networks": ["10.99.0.0/24"]}, "timings": {"stall": 3}},
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            alerts=alerts.alerts_to(hook),
        )
        cluster.up()
        commands.await_ready(cluster)
        alerts.lost_hosts_are_told_once(lab, cluster, hook)
        commands.a_command_holds_the_agents_until_it_is_killed(cluster)
        commands.a_stopped_agent_is_a_problem_until_up_starts_it(lab, cluster)
        repair.a_damaged_standby_is_copied_again_by_its_agent(lab, cluster)


def a_missing_slot_is_told_everywhere(lab: Lab, cluster: Stack, hook: Hook) -> None:
    admin, words = cluster.dsn("--admin", "--with-password"), "asks for replication slot gone"
    ask_for_missing_slot(admin, "gone")
    wait(lambda: words in str(hook.posted), deadline=300, what="the alert")
    assert words in str(cluster.status(code=1)["problems"])
    assert words in lab.hosts[f"db{cluster.leader()[-1]}"].run("pgstead-host", code=1).stdout
    with psycopg.connect(admin) as session, pytest.raises(psycopg.errors.UndefinedObject):
        session.execute("SELECT pg_drop_replication_slot('gone')")
    wait(lambda: words not in str(cluster.status()), deadline=60, what="the problem to end")


def test_a_blocked_database_without_a_free_connection_is_told_everywhere(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        hosts() as lab,
        lab.inside(),
        webhook(GATEWAY) as hook,
        stack_in(folder, "t-hosts-checks", deadline=1200) as cluster,
        ExitStack() as sessions,
    ):
        addresses = {name: host.address for name, host in lab.hosts.items()}
        parameters = {"max_connections": 30, "wal_level": "logical"}
        postgres = {"allowed_networks": ["10.99.0.0/24"], "parameters": parameters}
        postgres["roles"] = {"app": {"connection_limit": 100}}  # so that it can fill the server
        balancer = {"pooler": {"mode": "session", "pool_size": 1}}
        cluster.write(
            {"postgres": postgres, "load_balancer": balancer, "timings": LONG_STALL},
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            alerts=alerts.alerts_to(hook),
        )
        cluster.up()
        cluster.becomes_whole(120)
        a_missing_slot_is_told_everywhere(lab, cluster, hook)
        leader = cluster.leader()
        host = lab.hosts[f"db{leader[-1]}"]
        monkeypatch.setenv("HOME", str(cluster.folder / "home"))
        with open_session(cluster.file) as session:
            (scope,) = group(session.machines).patroni.values()
        passwords = {one.name: one.password for one in scope.access.roles}

        def connect(role: str = "app", port: int = scope.members[leader].port) -> Any:
            login = {"user": role, "password": passwords[role], "dbname": "app", "port": port}
            made = psycopg.connect(host=host.address, autocommit=True, **login)
            sessions.callback(made.close)
            return made

        def told(kind: str) -> str:
            return "\n".join(one["text"] for one in list(hook.posted) if one["alert"] == kind)

        holder = connect()
        holder.execute("CREATE TABLE queue (i int)")
        holder.execute("BEGIN; LOCK queue")

        # The pooler ends a wait after two minutes, so more clients keep coming.
        def queue_is_told() -> bool:
            connect(port=6432).pgconn.send_query(b"SELECT 'a-secret' FROM queue")
            return "at the pooler" in told("problem")

        connect().pgconn.send_query(b"TABLE queue")
        log = partial(host.run, "pgstead-host", "logs", "agent")
        wait(
            queue_is_told,
            deadline=240,
            what="the queue",
            interval=(15, 15),
            error=lambda: log().stdout,
        )
        for role in ("app", "postgres"):
            with suppress(psycopg.OperationalError):
                while True:
                    connect(role)
        inside = ("all 24 connections are in use", f"by session {holder.info.backend_pid} (role")
        wanted = (*inside, "at the pooler")

        def is_told(kind: str) -> bool:
            return all(words in told(kind) for words in wanted)

        wait(lambda: is_told("problem"), deadline=400, what="alerts", error=lambda: told("problem"))
        status = " ".join(cluster.status(code=1)["problems"])
        assert [words for words in inside if words not in status] == [], status
        said = host.run("pgstead-host", code=1).stdout
        assert [words for words in inside if words not in said] == [], said
        sessions.close()
        cluster.becomes_whole(120)
        wait(lambda: is_told("over"), deadline=400, what="their end", error=lambda: told("over"))
        assert "a-secret'" not in str(hook.posted)
