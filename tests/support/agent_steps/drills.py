"""Drills on three hosts with agents, and the control that shows what their ledger catches."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock, patch

import psycopg

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.table import TABLE
from pgstead.modules.patroni_server.machine import PRE_PROMOTE
from pgstead.operations.availability import drill as operation
from pgstead.waiting import latest, wait
from support.hosts.lab import Host, Lab
from support.hosts.stacks import host_of, hosts_of
from support.stack import Stack


def rows_are_lost_only_without_both_fences(
    lab: Lab, stack: Stack, *, refusal: bool, guard: bool
) -> None:
    fault = LateStandby(lab, stack, guard=guard)
    with ExitStack() as changed:
        for name in stack.roles():
            changed.enter_context(_agent_in_another_group(lab, stack, name))
            if not guard:
                changed.enter_context(_without_guard(lab, stack, name))
        for host in () if refusal else hosts_of(lab, stack):
            changed.enter_context(_file(host, "/usr/local/sbin/nft", _WITHOUT_REFUSAL))
        changed.enter_context(patch.dict(os.environ, {"HOME": str(stack.folder / "home")}))
        changed.enter_context(patch.object(operation, "ALL", {fault.name: fault}))
        wanted = operation.Wanted((fault.name,), 1)
        done = operation.drill(stack.file, wanted, accept=lambda *_: True, watching=Mock())
    assert done is not None
    assert done.broken_off is None, done.broken_off
    (verdict,) = done.verdicts
    assert any("deposed the leader" in one.text for one in verdict.heard), verdict.heard
    assert verdict.rows is not None
    is_fenced = refusal or guard
    assert bool(verdict.rows.lost) is not is_fenced, verdict.rows
    assert done.passed is is_fenced, verdict


_WITHOUT_REFUSAL = r"""#!/bin/sh
[ "$1" = -f ] || exec /usr/sbin/nft "$@"
sed 's/\(@revoked tcp dport {\) 5432,/\1/g' | /usr/sbin/nft "$@"
"""
"""Comes before the real nft, and leaves PostgreSQL's port out of the agent's block."""


@dataclass
class LateStandby:
    """The old leader is back while one standby's Patroni has not heard of the new one.

    The old leader's Patroni and agent stand still, so that only the standby can keep it from
    confirming writes. With the `guard`, that standby is no witness, so the promotion waits for it.
    It is a drill's fault, and its damage.
    """

    lab: Lab
    stack: Stack
    guard: bool
    name: str = "late-standby"
    title: str = "the old leader back before a standby follows the new one"
    what: str = "cut the leader off, and gave it one standby back"
    at: float = 0.0
    hold: float = 0.1
    undo: ExitStack = field(default_factory=ExitStack)

    def refused(self, cluster: DrilledCluster) -> str | None:
        return None

    def strike(self, cluster: DrilledCluster) -> LateStandby:
        members = (cluster.leader, *cluster.standbys)
        old, new, late = (host_of(self.lab, self.stack, member) for member in members)
        uri = self.stack.dsn("--admin", "--with-password")

        def ask(host: Host, query: str) -> Any:
            with suppress(psycopg.Error), psycopg.connect(uri, host=host.address, port=5432) as one:
                return one.execute(query.encode()).fetchall()[0][0]
            return None

        def has_taken_over() -> bool:
            if not self.guard:
                return bool(ask(new, "SELECT NOT pg_is_in_recovery()"))
            unit = _unit(self.stack, cluster.standbys[0], "patroni")
            log = new.run("journalctl", "--unit", unit, "--since", f"@{began}").stdout
            return "promotion guard: waiting for" in log

        began = int(time.time())
        with ExitStack() as broken:
            no_etcd = "meta skgid postgres tcp dport 2379 drop"
            broken.enter_context(packet_rule(late, "output", no_etcd))
            units = [_unit(self.stack, cluster.leader, one) for one in ("patroni", "agent")]
            broken.callback(old.run, "systemctl", "kill", "--signal=CONT", *units)
            old.run("systemctl", "kill", "--kill-who=main", "--signal=STOP", *units)
            self.at = time.monotonic()
            others = f"ip saddr {{ {new.address}, {late.address} }} meta l4proto tcp drop"
            # The late one is cut off first, so that the other has more WAL and wins.
            with packet_rule(late, "input", f"ip saddr {old.address} tcp sport 5432 drop"):
                lagging = "SELECT pg_last_wal_receive_lsn() - '0/0'"
                wait(lambda: ask(new, lagging) > ask(late, lagging), deadline=60, what="a lag")
                with packet_rule(old, "input", others):
                    wait(has_taken_over, deadline=120, what="a new leader")
            rows = f"SELECT count(*) FROM {TABLE}"
            uri = self.stack.dsn("--with-password")
            enough = ask(old, rows) + 20
            latest(
                lambda: ask(old, rows) or 0,
                lambda found: found >= enough,
                deadline=45,
                interval=(0.5, 1),
                what="the old leader to confirm writes",
            )
            self.undo = broken.pop_all()
        return self

    def restore(self) -> None:
        self.undo.close()


def _unit(stack: Stack, machine: str, service: str) -> str:
    return f"pgstead_{stack.name}_{machine}_{service}.service"


@contextmanager
def packet_rule(host: Host, hook: str, rule: str) -> Iterator[None]:
    chain = f"chain {hook} {{ type filter hook {hook} priority -20; {rule}; }}"
    host.run("/usr/sbin/nft", "-f", "-", given=f"table inet test_{hook} {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        host.run("/usr/sbin/nft", "delete", "table", "inet", f"test_{hook}")


@contextmanager
def _file(host: Host, path: str, text: str) -> Iterator[None]:
    host.run("install", "-D", "/dev/stdin", path, given=text)
    try:
        yield
    finally:
        host.run("rm", path)


@contextmanager
def _without_guard(lab: Lab, stack: Stack, machine: str) -> Iterator[None]:
    """An empty program lets every promotion pass."""
    host, path = (
        host_of(lab, stack, machine),
        f"/var/lib/pgstead/{stack.name}/{machine}{PRE_PROMOTE}",
    )
    program = host.run("cat", path).stdout
    host.run("truncate", "--size=0", path)
    try:
        yield
    finally:
        host.run("tee", path, given=program)


@contextmanager
def _agent_in_another_group(lab: Lab, stack: Stack, machine: str) -> Iterator[None]:
    """So that a rule can tell the agent's packets from Patroni's."""
    host, unit = host_of(lab, stack, machine), _unit(stack, machine, "agent")
    restart = ("sh", "-c", f"systemctl daemon-reload && systemctl restart {unit}")
    settings = "[Service]\nGroup=nogroup\nSupplementaryGroups=postgres\n"
    try:
        with _file(host, f"/run/systemd/system/{unit}.d/group.conf", settings):
            host.run(*restart)
            yield
    finally:
        host.run(*restart)
