"""A real Prometheus collects a cluster's metrics, and every query of rules and dashboard works."""

from __future__ import annotations

import base64
import json
import re
import socket
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from pgstead import monitoring
from pgstead.membership import SITE_SLOT
from pgstead.waiting import wait
from support import prometheus
from support.awkward_settings import awkward_settings
from support.members import members
from support.s3 import free_ports
from support.samples import samples
from support.stack import Stack
from support.stack_edits import edit, require
from support.strict_clients import unnoticed

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
]

ADDRESS = f"127.0.0.1:{free_ports(1)[0]}"
OF_THE_TESTS_MACHINE = ("DiskAlmostFull", "DiskFullSoon", "EtcdDiskSlow")
"""Alerts that other work on the same computer may cause."""


@pytest.fixture
def stack(stack: Stack) -> Stack:
    require(stack, load_balancer={"members": 1, "metrics": {}, "pooler": {"mode": "transaction"}})
    return stack


@dataclass
class Prometheus:
    """A server that collects every 5 s what the stack's own configuration says."""

    stack: Stack

    def ask(self, query: str) -> list[dict[str, Any]]:
        """The result of a query; a wrong one is an error."""
        words = urllib.parse.urlencode({"query": query})
        with urllib.request.urlopen(f"http://{ADDRESS}/api/v1/query?{words}") as answer:
            found: list[dict[str, Any]] = json.load(answer)["data"]["result"]
        return found

    def has_all(self) -> bool:
        """Whether it has collected every page."""
        try:
            found = self.ask("up")
        except urllib.error.HTTPError as error:  # it is still starting
            error.close()
            return False
        except OSError:  # it does not listen yet
            return False
        return len(found) == 6 and all(one["value"][1] == "1" for one in found)


@pytest.fixture
def server(stack: Stack, own_folder: Path) -> Iterator[Prometheus]:
    program = prometheus.program("prometheus")
    place = own_folder / "prometheus"
    place.mkdir()
    made = yaml.safe_load(stack.run("metrics", str(stack.file), "--scrape").stdout)
    made["scrape_configs"][0] |= {"scrape_interval": "5s", "scrape_timeout": "5s"}
    made |= {"global": {"evaluation_interval": "5s"}, "rule_files": ["rules.yml"]}
    (place / "prometheus.yml").write_text(yaml.safe_dump(made))
    (place / "rules.yml").write_text(stack.run("metrics", "--rules").stdout)
    words = [str(program), "--config.file=prometheus.yml", f"--web.listen-address={ADDRESS}"]
    with (place / "log").open("w") as log:
        process = subprocess.Popen([*words, "--storage.tsdb.path=data"], cwd=place, stderr=log)
    try:
        found = Prometheus(stack)
        said = lambda: (place / "log").read_text()[-1000:]  # noqa: E731 - read when it is needed
        wait(found.has_all, deadline=120, what="all pages to be collected", error=said)
        yield found
    finally:
        process.terminate()
        process.wait(30)


def scrape_job(stack: Stack) -> dict[str, Any]:
    """What the stack's configuration of Prometheus says about it."""
    made = yaml.safe_load(stack.run("metrics", str(stack.file), "--scrape").stdout)
    (job,) = made["scrape_configs"]
    return dict(job)


def status_of(job: dict[str, Any], path: str, login: str = "", method: str = "GET") -> int:
    """What the load balancer answers."""
    password = Path(job["basic_auth"]["password_file"]).read_text()
    assert password not in str(job)
    encoded = base64.b64encode(login.replace("PASSWORD", password).encode()).decode()
    request = urllib.request.Request(
        f"https://{job['static_configs'][0]['targets'][0]}{path}",
        headers={"Authorization": f"Basic {encoded}"} if login else {},
        method=method,
    )
    context = ssl.create_default_context(cafile=job["tls_config"]["ca_file"])
    try:
        with urllib.request.urlopen(request, context=context) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        error.close()
        return error.code


@pytest.mark.exhaustive
def test_the_password_is_good_for_metrics_and_nothing_else(stack: Stack) -> None:
    job, known = scrape_job(stack), "prometheus:PASSWORD"
    assert status_of(job, "/patroni/postgres-1", known) == 200
    assert status_of(job, "/patroni/postgres-1") == 401
    assert status_of(job, "/patroni/postgres-1", "prometheus:wrong") == 401
    assert status_of(job, "/patroni/postgres-1", "postgres:PASSWORD") == 401
    assert status_of(job, "/patroni/postgres-1", known, method="POST") == 403
    assert status_of(job, "/config", known) == 404
    assert status_of(job, "/patroni/postgres-1/../../config", known) == 404


@pytest.mark.exhaustive
@pytest.mark.pooler
def test_prometheus_feeds_panels_and_rules_and_maintenance_disturbs_nobody(
    server: Prometheus,
) -> None:
    each_panel_shows_something(server)
    each_rule_finds_its_metrics(server)
    pooled_clients_get_no_error_from_restarts_in_either_order(server.stack)
    that_maintenance_has_fired_no_alert(server)
    what_an_agent_finds_reaches_its_rule(server)


def what_an_agent_finds_reaches_its_rule(server: Prometheus) -> None:
    with psycopg.connect(server.stack.dsn("--admin"), autocommit=True) as session:
        session.execute("CREATE ROLE lapsed LOGIN VALID UNTIL '2000-01-01'")
        session.execute("CREATE DATABASE lapsed OWNER lapsed")
        try:
            (alert,) = wait_for_result(server, 'ALERTS{alertname="ProblemFound"}')
        finally:
            session.execute("DROP DATABASE lapsed")
            session.execute("DROP ROLE lapsed")
    assert alert["metric"]["subject"] == f"{server.stack.leader()} checks password of lapsed"


def each_panel_shows_something(server: Prometheus) -> None:
    """Also those that are about a time: there are two looks at least."""
    panels = json.loads(monitoring.dashboard())["panels"]
    empty = [
        f"{panel['title']}: {target['expr']}"
        for panel in panels
        for target in panel.get("targets", ())
        if not wait_for_result(server, target["expr"])
    ]
    assert len(panels) > 20
    assert not empty


def wait_for_result(server: Prometheus, query: str) -> list[dict[str, Any]]:
    known = query.replace("$stack", server.stack.name).replace("$__rate_interval", "30s")
    return wait(lambda: server.ask(known) or None, deadline=120, what=f"a result of {known}")


COMPARED = re.compile(r" (==|[<>]=?) (?:\d[\de.]*(?: \* \d+)*)")
EXCEPT = re.compile(r"\bunless\b.*", re.DOTALL)


def each_rule_finds_its_metrics(server: Prometheus) -> None:
    """Without its limits, each has a result: names and labels fit together."""
    rules = yaml.safe_load(monitoring.rules())["groups"][0]["rules"]
    with psycopg.connect(server.stack.dsn("--admin"), autocommit=True) as session:
        # One rule names the slot of a second site. Patroni leaves a temporary one alone.
        session.execute("SELECT pg_create_physical_replication_slot(%s, true, true)", [SITE_SLOT])
        for rule in (rule for rule in rules if rule["alert"] != "ProblemFound"):
            assert COMPARED.search(rule["expr"]), rule["alert"]
            wait_for_result(server, EXCEPT.sub("", COMPARED.sub("", rule["expr"])))
    assert len(rules) > 20


def pooled_clients_get_no_error_from_restarts_in_either_order(stack: Stack) -> None:
    """A lower limit restarts the leader in place, and a higher one after a switchover."""
    first = stack.leader()
    limit = int(str(members(stack).setting(first, "max_connections")))
    for wanted, keeps_leading in ((limit - 1, True), (limit + 10, False)):
        edit(stack, postgres={"parameters": {"max_connections": wanted}})
        with unnoticed(stack) as clients:
            stack.up()
        assert clients.seen["writer"].reconnects == 1
        assert (stack.leader() == first) is keeps_leading


def that_maintenance_has_fired_no_alert(server: Prometheus) -> None:
    stack = server.stack
    stack.becomes_whole()
    higher = members(stack).setting("postgres-1", "max_connections")
    wait(
        lambda: len(server.ask(f"pg_settings_max_connections == {higher}")) == 2,
        deadline=120,
        what="the new setting to be collected",
        error=lambda: stack.run("metrics", str(stack.file), code=None).stderr,
    )
    assert server.ask('max_over_time(ALERTS{alertstate="pending"}[10m])'), "it was noticed"
    fired = server.ask('max_over_time(ALERTS{alertstate="firing"}[10m])')
    names = {one["metric"]["alertname"] for one in fired}
    assert names <= set(OF_THE_TESTS_MACHINE)


@pytest.mark.exhaustive
def test_the_command_prints_what_prometheus_collects(stack: Stack) -> None:
    with awkward_settings(stack.dsn("--admin"), "postgres"):
        found = list(samples(stack.run("metrics", str(stack.file)).stdout))
    up = {
        (one.labels["job"], one.labels["instance"]): one.value for one in found if one.name == "up"
    }
    servers = [
        (job, name) for job in ("patroni", "postgres") for name in ("postgres-1", "postgres-2")
    ]
    assert up == dict.fromkeys([("haproxy", "load-balancer-1"), ("etcd", "etcd-1"), *servers], 1)
    (version,) = {one.labels["short_version"] for one in found if one.name == "pg_static"}
    assert version == f"{stack.status()['postgresql'][0]}.0"
    assert len({one.labels["datname"] for one in found if one.name == "pg_database_size_bytes"}) > 1


@pytest.mark.exhaustive
def test_logs_of_all_machines_are_merged(stack: Stack) -> None:
    lines = stack.run("logs", str(stack.file), "-n", "20000").stdout.splitlines()
    assert lines == sorted(lines, key=lambda line: line[:23])
    sources = {line[24:].split()[0] for line in lines}
    services = {"load-balancer-1/haproxy", "postgres-1/patroni", "postgres-2/patroni"}
    assert {"etcd-1", *services} <= sources
    found = stack.run("logs", str(stack.file), "--since", "1h", "--grep", "leader with the lock")
    assert "postgres-" in found.stdout
    assert (
        "is not a valid time" in stack.run("logs", str(stack.file), "--since", "x", code=2).stderr
    )


@pytest.mark.exhaustive
def test_a_port_that_is_taken_is_an_error_until_it_is_free(stack: Stack) -> None:
    """HAProxy itself would go on with its old configuration."""
    place = members(stack).balancer.address
    edit(stack, load_balancer={"metrics": {"port": 8406}})
    with socket.create_server((place, 8406)):
        said = stack.run("up", str(stack.file), "--yes", code=1).stderr
    assert "still runs with its former configuration" in said
    assert "Address already in use" in said
    assert ":8406" in said
    stack.run("psql", str(stack.file), "--", "-c", "SELECT 1")
    stack.up()
    assert status_of(scrape_job(stack), "/haproxy", "prometheus:PASSWORD") == 200
