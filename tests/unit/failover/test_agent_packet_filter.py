"""What the agent's rules let pass, by the kernel: with IPv6, and with a private network."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.failover.gate import GATE_HELD, GATE_OPEN, GATE_SHUT
from pgstead.agent.failover.packet_filter import PacketFilter
from pgstead.programs import find
from support.namespaces import holding, in_network_of

PORT = 5432


@pytest.fixture
def _own_network() -> Iterator[None]:
    if find("nft") is None:
        pytest.skip("nft is not installed")
    words = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo there && exec sleep 600"]
    with holding(words) as holder, in_network_of(holder):
        yield


def answer(address: str) -> str:
    try:
        socket.create_connection((address, PORT), 0.1).close()
    except TimeoutError:
        return "silent"
    except ConnectionRefusedError:
        return "refused"
    return "open"


@pytest.mark.usefixtures("_own_network")
@pytest.mark.parametrize(
    ("own", "public", "leader"),
    [
        ("10.1.0.11", "10.0.0.11", "10.1.0.12"),
        ("fd00::11", "", "fd00::12"),
        ("fd00::11", "10.0.0.11", "fd00::12"),
    ],
)
def test_the_gate_closes_every_address_and_a_block_only_the_leaders(
    own: str, public: str, leader: str
) -> None:
    member = LocalMember("a", "b", own, PORT, "", "", "", "", "", Tls(""), public_address=public)
    packets = PacketFilter(member, 4443)
    with ExitStack() as servers:
        for address in (*member.addresses, leader):
            six = ":" in address
            words = ["ip", "address", "add", address, "dev", "lo", *["nodad"] * six]
            subprocess.run(words, check=True)
            family = socket.AF_INET6 if six else socket.AF_INET
            servers.enter_context(socket.create_server((address, PORT), family=family))
        for state, seen in ((GATE_HELD, "silent"), (GATE_SHUT, "refused"), (GATE_OPEN, "open")):
            packets.set_gate(state)
            assert {answer(one) for one in member.addresses} == {seen}
        packets.block(leader)
        assert packets.is_in_place()
        assert (answer(leader), answer(own)) == ("refused", "open")
        packets.lift()
        assert answer(leader) == "open"


@pytest.mark.usefixtures("_own_network")
def test_no_address_or_port_becomes_a_command_of_nft() -> None:
    member = LocalMember("a", "b", "fd00::11", PORT, "", "", "", "", "", Tls(""))
    packets = PacketFilter(member, 4443)
    packets.block("fd00::12%x }; }; }; table inet other { set more { elements = { ::1")
    with pytest.raises(ValueError, match="invalid literal"):
        packets.block("fd00::12", ["1 } accept; tcp dport { 2"])
    rules = subprocess.run([str(find("nft")), "list", "ruleset"], capture_output=True, check=True)
    assert rules.stdout.count(b"table ") == 1
    assert b"fd00::12 timeout" in rules.stdout
