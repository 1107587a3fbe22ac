"""A service that keeps failing is named with its reason, wherever somebody looks."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pgstead.agent.on_call.cards import COMMAND
from pgstead.waiting import wait
from support.hosts.lab import Host, Lab
from support.hosts.stacks import VIRTUAL_IP, host_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

NOT_YAML = r"patroni has failed with exit code 1, restarted \d+ times?: yaml\..*broken\.yml"


@contextmanager
def broken_patroni(host: Host, stack: Stack, member: str) -> Iterator[None]:
    """Somebody has left a file in Patroni's configuration. It takes effect at the next start."""
    file = f"/var/lib/pgstead/{stack.name}/{member}/etc/patroni/broken.yml"
    host.run("sh", "-c", f"echo 'a: b: c' >{file} && chmod 644 {file}")
    try:
        yield
    finally:
        host.run("rm", file)


def problem_with(stack: Stack, pattern: str) -> str:
    def found() -> str | None:
        return next((one for one in stack.status()["problems"] if re.search(pattern, one)), None)

    return wait(found, deadline=120, what=pattern, error=lambda: str(stack.status()["problems"]))


def test_status_and_the_host_name_the_holder_and_a_failing_keepalived(
    lab: Lab, stack: Stack
) -> None:
    seen = stack.status()
    (address,) = seen["virtual_ips"]
    (holder,) = address["holders"]
    holding = host_of(lab, stack, holder)
    assert (address["address"], address["hosts"]) == (VIRTUAL_IP, [holding.name])
    assert VIRTUAL_IP in holding.run("ip", "address").stdout
    for member in seen["members"]:
        assert member["host"] == host_of(lab, stack, member["machine"]).name
    other = "load-balancer-2" if holder != "load-balancer-2" else "load-balancer-1"
    host, unit = host_of(lab, stack, other), f"pgstead_{stack.name}_{other}_keepalived"
    file = f"/var/lib/pgstead/{stack.name}/{other}/etc/keepalived/keepalived.conf"
    host.run("mv", file, f"{file}.away")
    try:
        host.run("systemctl", "restart", unit)
        words = rf"{other}: keepalived has failed.*keepalived\.conf"
        assert f"`pgstead logs {stack.file} {other} keepalived`" in problem_with(stack, words)
        shown = host.ssh(COMMAND, code=1).stdout
    finally:
        host.run("mv", f"{file}.away", file)
        host.run("systemctl", "restart", unit)
    assert re.search(words, shown)
    assert f"{VIRTUAL_IP}  held by {holder} on {holding.name}\n" in shown


def test_the_end_of_maintenance_says_why_patroni_does_not_start(lab: Lab, stack: Stack) -> None:
    (holder,) = stack.status()["virtual_ips"][0]["holders"]
    member, host = f"postgres-{holder[-1]}", host_of(lab, stack, holder)
    file = str(stack.file)
    begun = stack.run("maintenance", file, host.name, "--yes").stderr
    assert begun.index("holds the virtual IP") < begun.index(f"stop {holder}")
    with broken_patroni(host, stack, member):
        said = stack.run("maintenance", file, host.name, "--end", code=1).stderr
        error, _, hint = said.partition("error: ")[2].partition("hint: ")
        assert len(re.findall(NOT_YAML, error)) == 1
        assert hint.startswith(f"see `pgstead logs {file} {member} patroni`")
        assert problem_with(stack, NOT_YAML).startswith(f"{member}: does not answer (")
        assert re.search(NOT_YAML, host.ssh(COMMAND, code=1).stdout)
    stack.run("maintenance", file, host.name, "--end")
    stack.becomes_whole(300)


START_WITH_AN_EMPTY_FILE = """
import os, pathlib, signal, sys, time
data = pathlib.Path(sys.argv[1])
settings, lock = data / "postgresql.conf", data / "postmaster.pid"
whole = settings.read_text()
os.kill(int(lock.read_text().split()[0]), signal.SIGINT)
while lock.exists():
    time.sleep(0.001)
while not lock.exists():
    os.truncate(settings, 0)
    time.sleep(0.001)
settings.write_text(whole)
"""
"""What a reload of Patroni does to a server that it starts at the same moment."""


def test_a_server_that_has_read_an_empty_configuration_is_started_again(
    lab: Lab, stack: Stack
) -> None:
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    host = host_of(lab, stack, standby)
    data = f"/var/lib/pgstead/{stack.name}/{standby}/var/lib/postgresql/data"
    host.run("python3", "-", data, given=START_WITH_AN_EMPTY_FILE)
    journal = ("journalctl", f"--unit=pgstead_{stack.name}_{standby}_agent")
    said = "had started while Patroni was rewriting its configuration"
    wait(lambda: said in host.run(*journal).stdout, deadline=120, what="the agent's repair")
    stack.becomes_whole()
