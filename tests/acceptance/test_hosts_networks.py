"""A cluster on hosts with DNS names, IPv6, and a private network that pgstead cannot reach."""

from __future__ import annotations

import socket
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
import pytest

from pgstead.connection import split_host_port
from support.hosts.fixtures import hosts
from support.hosts.lab import NETWORK, NETWORK_6, PRIVATE, PRIVATE_6, PROXY, Host, Lab
from support.hosts.systems import Options
from support.ledger import writing
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


class Networks(NamedTuple):
    """That of the clients, and that between the servers."""

    public: IPv4Network | IPv6Network
    servers: IPv4Network | IPv6Network


VARIANTS = {
    "private": Networks(NETWORK, PRIVATE),
    "ipv6": Networks(NETWORK_6, NETWORK_6),
    "mixed": Networks(NETWORK, PRIVATE_6),
}


def write(stack: Stack, lab: Lab, networks: Networks, *, named: bool, **db1: Any) -> None:
    """The hosts' keys are not those of ssh's configuration, so that ssh gets their addresses."""
    written: dict[str, dict[str, Any]] = {}
    for name, host in lab.hosts.items():
        one = written[f"host-{name}"] = {"address": host.dns_name}
        if not named:
            one["address"] = host.address_in(networks.public).upper()
        if networks.servers != networks.public:
            one["private_address"] = host.address_in(networks.servers)
    written["host-db1"] |= db1
    stack.write(
        {"postgres": {"allowed_networks": [str(networks.public)]}, "timings": {"stall": 3}},
        platform={"kind": "hosts", "hosts": written, "http_proxy": PROXY},
    )


@pytest.mark.parametrize("networks", VARIANTS.values(), ids=VARIANTS)
def test_a_cluster_from_up_to_destroy(folder: Path, networks: Networks) -> None:
    with (
        hosts(options=Options(more_networks=True)) as lab,
        lab.inside(),
        stack_in(folder, "t-networks", deadline=1200) as stack,
    ):
        write(stack, lab, networks, named=True)
        assert "resolves to no usable address" in stack.run("plan", str(stack.file), code=1).stderr
        lab.publish({one.dns_name: one.address_in(networks.public) for one in lab.hosts.values()})
        stack.up()
        stack.becomes_whole(180)
        clients_verify_the_names(lab, stack, networks)
        servers_use_their_network(lab, stack, networks)
        other_addresses_are_refused(lab, stack, networks)
        lab.publish({})  # DNS is down from here on
        assert stack.plan() == {}
        write(stack, lab, networks, named=False)
        assert {one["effect"] for one in stack.plan().values()} == {"reload"}
        before = stack.leader()
        stack.run("switchover", str(stack.file), "--yes")
        assert stack.leader() != before
        the_agents_replace_a_dead_leader_and_its_host_comes_back_empty(lab, stack, networks)
        stack.run("destroy", str(stack.file), "--yes", "--delete-data")
        for host in lab.hosts.values():
            host.run("test", "-e", f"/var/lib/pgstead/{stack.name}", code=1)


def clients_verify_the_names(lab: Lab, stack: Stack, networks: Networks) -> None:
    """This computer cannot resolve them, so that libpq is given the addresses as well."""
    dsn = stack.dsn()
    assert ",".join(f"{one.dns_name}:5000" for one in lab.hosts.values()) in dsn
    assert "sslmode=verify-full" in dsn
    for host in lab.hosts.values():
        address = host.address_in(networks.public)
        with psycopg.connect(dsn, host=host.dns_name, hostaddr=address, port=5000) as client:
            client.execute("create table if not exists notes as select 1")
            seen = client.execute("select host(inet_client_addr())").fetchone()
            assert seen == (host.address_in(networks.servers),)
    direct = stack.run("dsn", str(stack.file), "--direct")
    assert ",".join(f"{one.dns_name}:5432" for one in lab.hosts.values()) in direct.stdout
    assert "warning" not in direct.stderr
    addresses = ",".join(one.address_in(networks.public) for one in lab.hosts.values())
    with psycopg.connect(direct.stdout.strip(), hostaddr=addresses) as client:
        seen = client.execute("select host(inet_client_addr()), pg_is_in_recovery()").fetchone()
        assert seen == (str(networks.public[1]), False)


def leading_host(lab: Lab, stack: Stack, networks: Networks) -> Host:
    leader = next(one for one in stack.status()["members"] if one["role"] == "leader")
    address, _ = split_host_port(leader["address"])
    return next(one for one in lab.hosts.values() if one.address_in(networks.public) == address)


def servers_use_their_network(lab: Lab, stack: Stack, networks: Networks) -> None:
    leader = leading_host(lab, stack, networks)
    query = "select host(client_addr) from pg_stat_replication"
    said = stack.run("psql", str(stack.file), "--admin", "--", "-Atc", query).stdout
    standbys = (one for one in lab.hosts.values() if one.name != leader.name)
    assert set(said.split()) == {one.address_in(networks.servers) for one in standbys}
    if networks.servers != networks.public:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((leader.address_in(networks.public), 2380), 5)
        with pytest.raises(OSError, match=r"unreachable|No route"):
            socket.create_connection((leader.address_in(networks.servers), 2379), 5)


def other_addresses_are_refused(lab: Lab, stack: Stack, networks: Networks) -> None:
    def refusal() -> str:
        return " ".join(stack.plan()["machine.postgres-1"]["reasons"])

    lab.publish({lab.hosts["db1"].dns_name: str(networks.public[99])})
    assert f"db1.example.test resolves to {networks.public[99]} on the hosts" in refusal()
    lab.publish({})
    if networks.servers != networks.public:
        write(stack, lab, networks, named=True, private_address=str(networks.servers[99]))
        assert "private_address of host host-db1 cannot change" in refusal()
    else:
        write(stack, lab, Networks(NETWORK, NETWORK), named=False)
        assert "cannot change its address" in refusal()
    write(stack, lab, networks, named=True)


def the_agents_replace_a_dead_leader_and_its_host_comes_back_empty(
    lab: Lab, stack: Stack, networks: Networks
) -> None:
    stack.becomes_whole(180)
    leader = leading_host(lab, stack, networks)
    with writing(stack.dsn("--with-password", "--for", "libpq")) as ledger:
        ledger.goes_on()
        leader.power_off()
        ledger.goes_on(rows=5)
    assert "deposed the leader" in stack.run("status", str(stack.file), code=None).stdout
    leader.reinstall()
    stack.up()
    stack.becomes_whole(300)
    assert stack.plan() == {}
