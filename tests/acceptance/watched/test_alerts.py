"""Alerts report a cluster without a leader and a dead server, and also their recovery."""

import json
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.agent.alerts import machine_checks, news
from pgstead.agent.alerts.checks_task import AgentChecks
from pgstead.agent.alerts.notifier import request_for_test
from pgstead.agent.alerts.probes import ending_soon, probe_machines
from pgstead.agent.alerts.task import ClusterAlerts, ServerAlerts
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.main import load_agent
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.health import problems
from pgstead.agent.health.finding import about
from pgstead.agent.health.verdicts import verdict
from pgstead.alerts.senders import ClusterSender
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.groups import group
from pgstead.modules.agent.alerts import alerts_settings, checks_settings
from pgstead.modules.agent.software import SETTINGS
from pgstead.operations.alerting import beside
from pgstead.operations.monitoring.alerts import note_accepted_loss
from pgstead.operations.session import Session, open_session
from pgstead.waiting import wait
from support.alertmanager import alertmanager
from support.stack import Stack, stack_in
from support.webhook import Hook, webhook

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def hook() -> Iterator[Hook]:
    with webhook() as server:
        yield server


@pytest.fixture
def desk(cluster: Stack) -> Path:
    """The folder of the command that gets the cluster's alerts."""
    return cluster.folder / "desk"


@pytest.fixture(scope="module")
def server(folder: Path, hook: Hook) -> Iterator[Stack]:
    """A server that stands alone."""
    db = {
        "source": "postgres-server",
        "name": "db",
        "ca": "own",
        "postgres_user": "owner",
        "postgres_database": "shop",
    }
    (folder / "server").mkdir()
    with stack_in(folder / "server", "t-alerts-db") as made:
        made.write(
            certificate_authorities={"own": {}},
            modules={"db": db},
            backup={"verify": False},
            alerts={"webhook": f"{hook.url}/a-secret-token", "heartbeat": f"{hook.url}/alive"},
        )
        made.up()
        yield made


def told(desk: Path) -> str:
    """What the command has written."""
    file = desk / "told"
    return file.read_text() if file.exists() else ""


def kill(session: Session, *machines: str) -> None:
    for one in machines:
        session.platform.power_off(one, session.platform.power(one).boot)


@pytest.mark.exhaustive
def test_alerts_of_a_cluster_from_the_first_to_their_removal(
    cluster: Stack, desk: Path, server: Stack, hook: Hook, monkeypatch: pytest.MonkeyPatch
) -> None:
    a_test_message_reaches_the_command(cluster, desk)
    an_agent_sees_the_cluster_and_is_asked_through_etcd(cluster, hook, monkeypatch)
    problems_are_told_once_and_when_they_are_over(cluster, server, hook, desk, monkeypatch)
    another_recipient_changes_nothing_but_the_watcher(cluster, hook)


def a_test_message_reaches_the_command(cluster: Stack, desk: Path) -> None:
    status = cluster.status()
    assert status["members"][-1]["role"] == "alerts"
    assert (status["alerts"], status["problems"]) == ("no alert was sent yet", [])
    assert cluster.plan() == {}
    said = cluster.run("alerts", "test", str(cluster.file)).stdout
    assert said == "the command has accepted a test message from the machine alerts\n"
    assert told(desk) == f"test\n{cluster.name}: this is a test of pgstead's alerts\n"


@pytest.mark.exhaustive
def test_a_webhook_that_refuses_is_told_without_its_address(server: Stack, hook: Hook) -> None:
    hook.posted.clear()
    wait(lambda: "/alive" in hook.called, deadline=60, what="a heartbeat")
    said = server.run("alerts", "test", str(server.file)).stdout
    assert "the heartbeat URL has accepted a call from the machine alerts; it answered: 200" in said
    (posted,) = hook.posted
    assert (posted["path"], posted["stack"]) == ("/a-secret-token", server.name)
    assert (posted["alert"], "test" in posted["text"]) == ("test", True)
    hook.status = 403
    said = server.run("alerts", "test", str(server.file), code=1).stderr
    hook.status = 200
    assert "the webhook answered 403: *** is closed" in said


def task_of(stack: Stack, session: Session, name: str, hook: Hook) -> tuple[Agent, dict[str, Any]]:
    """The task `alerts` as that machine would have it on a host, to run in this process."""
    reach = session.local_platform.reach(name)
    own = json.loads(reach.read(SETTINGS) or "")
    settings: Any = alerts_settings(session.stack, session.machine(name), session.machines)
    if backups := settings["backups"]:
        backups["program"] = [reach.text(one) for one in backups["program"]]
        backups["limits"]["every"] = 0
    agent = load_agent({**own, "folder": str(stack.folder)})
    return agent, {**settings, "recipient": {"webhook": hook.url}}


def an_agent_sees_the_cluster_and_is_asked_through_etcd(
    cluster: Stack, hook: Hook, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(cluster.folder / "home"))
    hook.posted.clear()
    with open_session(cluster.file) as session:
        agent, settings = task_of(cluster, session, "postgres-1", hook)
        groups, machines = group(session.machines), {one["machine"] for one in settings["machines"]}
        assert machines == {one.name for one in session.blueprint.machines}
        probed = probe_machines(agent.member, settings)
        assert {name for name, machine in probed.items() if verdict(machine).healthy} == machines
        assert [name for name, each in probed.items() if each.patroni.leads] == [cluster.leader()]
        certificates: dict[str, Any] = {}
        with monkeypatch.context() as strict:
            strict.setattr(problems, "ETCD_SHARE", 0.0)
            (found,) = ending_soon(agent.member, settings, certificates)
        assert (about(found), certificates.keys()) == ("etcd-1 space", machines)
        (scope,) = groups.patroni.values()
        sender = ClusterSender(session.platform, scope, etcd_of(groups, scope))
        assert "no agent" in sender.obstacle()
        with closing(agent.etcd()) as etcd:
            alerts = ClusterAlerts(agent, settings, etcd)
            with sender.asked(request_for_test("a", alerts.teller.recipient)):
                alerts.look()
                alerts.look()
            note_accepted_loss(session, "failover", scope, "postgres-2 is to lead")
            with monkeypatch.context() as on_hosts:
                on_hosts.setattr(
                    "pgstead.operations.monitoring.alerts._senders", lambda _: [sender]
                )
                note_accepted_loss(session, "failover", scope, "postgres-2 is to lead")
            alerts.look()
        notes = sender.notes()
    loss = f"{cluster.name}: pgstead failover: acknowledged commits may be lost"
    wait(lambda: f"event\n{loss}" in told(cluster.folder / "desk"), deadline=60, what="the loss")
    assert notes is not None
    assert (notes.known, notes.test["said"]) == ({}, "200 ok")
    assert [one["alert"] for one in hook.posted] == ["test", "event"]
    assert hook.posted[1]["text"].startswith(loss)


@pytest.mark.exhaustive
def test_the_agent_of_a_standalone_server_finds_its_problems_and_tells_its_repairs(
    server: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With limits that everything exceeds, and no delay."""
    monkeypatch.setenv("HOME", str(server.folder / "home"))
    monkeypatch.setattr(problems, "UNREAD", 0)
    monkeypatch.setattr(problems, "FILLING", 2.0)
    monkeypatch.setattr(news, "LONGEST_DELAY", 0.0)
    monkeypatch.setattr(machine_checks, "_SELDOM_SECONDS", 2.0)
    with webhook() as hook, open_session(server.file) as session:
        agent, settings = task_of(server, session, "db", hook)
        with closing(SqlSession(agent.member)) as sql:
            sql.rows("SELECT pg_create_physical_replication_slot('forgotten', true)")
            alerts = ServerAlerts(agent, settings)
            sql.rows("CREATE SEQUENCE public.ending MAXVALUE 100")
            sql.rows("SELECT setval('public.ending', 99)")
            AgentChecks(agent, checks_settings(session.machine("db"), session.machines)).look()

            def has_told(words: str) -> bool:
                alerts.look()
                return any(words in one["text"] for one in hook.posted)

            try:
                late = "backups of db: the last one was taken on"
                for words in ("db: replication slot forgotten is inactive", "is filling up", late):
                    wait(partial(has_told, words), deadline=60, what=words)
                assert has_told("inserts fail: public.ending (99 %)")
            finally:
                sql.rows("DROP SEQUENCE public.ending")
                sql.rows("SELECT pg_drop_replication_slot('forgotten')")
        agent.for_task("repair").event("done", "made room")
        assert has_told(f"{server.name}: db: made room (at ")
        assert not has_told("does not answer")
    assert [one["alert"] for one in hook.posted].count("event") == 1


def problems_are_told_once_and_when_they_are_over(
    cluster: Stack, server: Stack, hook: Hook, desk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command is broken at first, and gets everything later."""
    hook.posted.clear()
    broken = desk / "broken"
    broken.touch()
    leader = cluster.leader()
    standby = next(name for name in cluster.roles() if name != leader)
    monkeypatch.setenv("HOME", str(server.folder / "home"))
    with open_session(server.file) as session:
        kill(session, "db")
    monkeypatch.setenv("HOME", str(cluster.folder / "home"))
    with open_session(cluster.file) as session, beside(cluster.file, "another sentinel"):
        kill(session, standby, leader)
        wait(
            lambda: "exit code 1" in unsent(cluster),
            deadline=180,
            what="the failure",
            interval=(3, 3),
        )
        broken.unlink()
        wait(lambda: f"{leader}: stopped" in told(desk), deadline=180, what="an alert")
        wait(lambda: bool(hook.posted), deadline=180, what="a post")
        # The other sentinel, which is not the active one, has seen the same and sent nothing.
        notes = session.client_folder / "alerts.json"
        wait(lambda: told_of(notes, leader), deadline=180, what="the other sentinel")
        assert not json.loads(notes.read_text())["sent"]
        agent, settings = task_of(cluster, session, "postgres-1", hook)
        probed = probe_machines(agent.member, settings)
        states = {name: verdict(machine).state for name, machine in probed.items()}
        assert (states[leader], states["etcd-1"]) == ("does not answer", "healthy")
        assert states["load-balancer-1"] == "0 servers take writes"
    assert not unsent(cluster)
    assert told(desk).count("no PostgreSQL server of the cluster answers (since") == 1
    assert [one["alert"] for one in hook.posted] == ["problem"]
    assert f"{server.name}: the stack is stopped" in hook.posted[0]["text"]
    hook.posted.clear()
    hook.called.clear()
    for stack in (cluster, server):
        stack.run("start", str(stack.file))
        stack.becomes_whole()
    wait(lambda: f"over: {leader}" in told(desk), deadline=180, what="its end")
    wait(lambda: bool(hook.posted), deadline=180, what="the other one's end")
    assert hook.posted[0]["alert"] == "over"
    assert hook.called, "the heartbeat is back"
    assert told(desk).count(f"{leader}: stopped") == 2


def told_of(notes: Path, problem: str) -> bool:
    return bool(json.loads(notes.read_text())["known"][problem]["told"])


def unsent(stack: Stack) -> str:
    """Why alerts cannot be sent, as `status` tells."""
    return "; ".join(one for one in stack.status()["problems"] if "alerts cannot be sent" in one)


def another_recipient_changes_nothing_but_the_watcher(cluster: Stack, hook: Hook) -> None:
    address = f"http://127.0.0.1:{hook.server_port}/other-token"
    servers = yaml.safe_load(cluster.file.read_text())["cluster"]
    cluster.write(servers, alerts={"webhook": address})
    plan = cluster.run("plan", str(cluster.file), "--format", "json").stdout
    assert [one["address"] for one in json.loads(plan)["changes"]] == ["machine.alerts"]
    assert "other-token" not in plan
    said = cluster.run("alerts", "test", str(cluster.file), code=1).stderr
    assert "the machine alerts has other `alerts` than" in said
    with alertmanager(cluster.folder / "alertmanager") as receiver:
        cluster.write(servers, alerts={"alertmanager": receiver.url})
        cluster.up()
        assert cluster.plan() == {}
        said = cluster.run("alerts", "test", str(cluster.file)).stdout
        assert said.startswith(f"Alertmanager at {receiver.server} has accepted a test message")
        receiver.notified("firing", f"{cluster.name}:test:")
    cluster.write(servers)
    cluster.up()
    assert cluster.status()["alerts"] == ""
