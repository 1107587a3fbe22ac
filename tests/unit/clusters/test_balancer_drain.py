"""`up` and `maintenance` both say when a load balancer's stop ends sessions."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from pgstead.clusters.client_waits import waiting_for_clients
from pgstead.engine.resource import Resource, Step, Steps
from pgstead.machine import OnChange
from pgstead.operations.lifecycle.up import up
from pgstead.operations.repairs import maintenance
from pgstead.operations.repairs.maintenance import Resting
from pgstead.operations.session import Session, open_session
from pgstead.operations.session.providers import real_providers
from pgstead.platforms.memory import MemoryProvider
from pgstead.reach.base import Finished
from support.asking import ASKING
from support.simulation import give_abilities

NAME = "load-balancer-1"
STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 3}, etcd: {members: 3}, load_balancer: {members: 2, port: %d}}
"""
FAILED = f"{NAME} could not be drained, so its stop ends its sessions"


@dataclass
class Hosts:
    """Answers in place of `agent/load_balancer/drain.py`, and notes what is done on `NAME`."""

    sessions: int = 0
    has_nft: bool = True
    failure: str = ""
    done: list[str] = field(default_factory=list)

    def run(self, machine: str, command: Sequence[str]) -> Finished:
        verb = command[-2]
        if verb == "count":
            count = {"sessions": self.sessions, "listening": True, "has_nft": self.has_nft}
            return Finished(0, json.dumps(count), "")
        if machine == NAME:
            self.done.append(verb)
        fails = verb == "begin" and self.failure
        return Finished(1 if fails else 0, "{}", self.failure)


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    path = tmp_path / "stack.yaml"
    path.write_text(STACK % 5000)
    up(path, ASKING)
    return path


@pytest.fixture
def hosts(file: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    del file
    hosts = Hosts()

    def reach(_platform: object, machine: str) -> SimpleNamespace:
        return SimpleNamespace(
            run=lambda command: hosts.run(machine, command), read=lambda _path: None
        )

    unused = dict.fromkeys(("hosts", "machines_on", "boot_of", "reboot"), lambda *_: ())
    give_abilities(monkeypatch, reach=reach, **unused)
    return hosts


def by_up(file: Path, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The warnings of an `up` whose change of `NAME` restarts HAProxy."""
    simulated, update = Session.providers, MemoryProvider.update
    sessions: list[Session] = []

    def providers(session: Session) -> object:
        sessions.append(session)
        return simulated.fget(session)

    def restart(
        provider: MemoryProvider, resource: Resource, changed: Mapping[str, OnChange]
    ) -> Steps:
        if resource.address == f"machine.{NAME}":
            stop = Step("restart haproxy", lambda: hosts.done.append("stop"), stops="haproxy")
            yield from real_providers(sessions[-1])["machine"].disturbed(NAME, iter([stop]))
        yield from update(provider, resource, changed)

    monkeypatch.setattr(Session, "providers", property(providers))
    monkeypatch.setattr(MemoryProvider, "update", restart)
    file.write_text(STACK % 5010)
    warnings: list[str] = []
    with waiting_for_clients(drain=0.01):
        up(file, replace(ASKING, warn=warnings.extend))
    return [text for text in warnings if "drain" in text]


def by_maintenance(file: Path, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What `maintenance` says of a host that has only `NAME`."""
    monkeypatch.setattr(maintenance, "stop_machine", lambda *_: hosts.done.append("stop"))
    monkeypatch.setattr(maintenance, "_tell_agents", lambda _: None)
    planned, said = Resting("db1", (NAME,), (), drain_seconds=0.01), list[str]()
    with open_session(file, command="maintenance") as session, ExitStack() as draining:
        for step in maintenance._stop(session, session.groups, planned, draining, said.append):
            step.run()
    return said


@pytest.mark.slow
@pytest.mark.parametrize("command", [by_up, by_maintenance])
@pytest.mark.parametrize(
    ("sessions", "failure", "told"),
    [
        (0, "", []),
        (2, "", [f"the drain of {NAME} left 2 sessions open, which its stop ends"]),
        (2, "nft failed", [f"{FAILED}: {NAME}: nft failed"]),
    ],
)
def test_it_stops_in_any_case_and_the_user_is_told(
    file: Path,
    hosts: Hosts,
    monkeypatch: pytest.MonkeyPatch,
    *,
    command: Callable[..., list[str]],
    sessions: int,
    failure: str,
    told: list[str],
) -> None:
    hosts.sessions, hosts.failure = sessions, failure
    assert command(file, hosts, monkeypatch) == told
    assert [verb for verb in hosts.done if verb != "admit_root"] == ["begin", "stop", "end"]


@pytest.mark.parametrize("sessions", [0, 1])
def test_up_says_what_keeps_sessions_from_being_drained(
    file: Path, hosts: Hosts, monkeypatch: pytest.MonkeyPatch, sessions: int
) -> None:
    hosts.sessions, hosts.has_nft = sessions, False
    told = f"{FAILED}: {NAME} needs the package nftables to move them"
    assert by_up(file, hosts, monkeypatch) == [told] * sessions
    assert hosts.done == ["stop"]
