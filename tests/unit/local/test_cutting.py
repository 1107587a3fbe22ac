"""Rules that tell apart machines with one source address."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from pgstead.errors import Refused
from pgstead.platforms.faults import Breakage, Cut
from pgstead.platforms.local import control_groups, faults
from pgstead.platforms.local.control_groups import ControlGroups
from pgstead.platforms.local.faults import Connection, Cutting, LocalBreaking, rules
from pgstead.platforms.local.processes import Process

GROUPS = ControlGroups(Path("/sys/fs/cgroup/unified"), "pgstead-x")
CUT = Cut("a", "127.5.5.1", {"b": "127.5.5.2", "c": "127.5.5.3"})
OPEN = [Connection("127.5.5.2", 2379, 40000)]


def lost(text: str) -> list[str]:
    """The rules that lose packets."""
    return [line.strip() for line in text.splitlines() if line.endswith("drop")]


def test_both_ends_of_connections_are_known_by_the_clients() -> None:
    text = rules("pgstead_x", CUT, GROUPS, OPEN, [])
    assert "elements = { 127.5.5.2 . 2379 . 40000 }" in text
    match = 'socket cgroupv2 level 2 "unified/pgstead-x/{}"'
    assert f"ip daddr {{ 127.5.5.2, 127.5.5.3 }} {match.format('a')} add @own" in text
    assert f"ip daddr 127.5.5.1 {match.format('b')} add @others" in text
    assert f"ip daddr 127.5.5.1 {match.format('c')} add @others" in text


def test_each_direction_is_lost_by_itself() -> None:
    sent = lost(rules("t", Cut("a", "127.5.5.1", CUT.peers, received=False), GROUPS, [], []))
    received = lost(rules("t", Cut("a", "127.5.5.1", CUT.peers, sent=False), GROUPS, [], []))
    assert sent == [
        "ip daddr . tcp dport . tcp sport @own counter drop",
        "ip saddr . tcp sport . tcp dport @others counter drop",
    ]
    assert received == [
        "ip daddr . tcp dport . tcp sport @others counter drop",
        "ip saddr . tcp sport . tcp dport @own counter drop",
    ]
    assert lost(rules("t", CUT, GROUPS, [], [])) == [*sent, *received]


def test_a_port_that_another_process_uses_again_is_not_lost() -> None:
    text = rules("t", CUT, GROUPS, [], [])
    watched = text.partition("chain watched")[2].partition("chain lost")[0].splitlines()
    own = [line for line in watched if "@own" in line]
    assert "== syn delete" in own[0]
    assert "add" in own[1]


def test_open_connections_are_known_by_their_servers_address() -> None:
    me = Process(os.getpid(), 0, 0, "")
    with (
        socket.create_server(("127.5.5.2", 0)) as server,
        socket.create_server(("127.5.5.3", 0)) as other,
        socket.create_connection(server.getsockname()) as client,
        socket.create_connection(other.getsockname()),
    ):
        port, own = server.getsockname()[1], client.getsockname()[1]
        assert faults._open([me], ["127.5.5.2"]) == [Connection("127.5.5.2", port, own)]
        assert faults._open([], ["127.5.5.2"]) == []


@pytest.mark.parametrize(
    ("euid", "nft", "root", "why"),
    [
        (1000, "/usr/sbin/nft", GROUPS.root, "only root"),
        (0, None, GROUPS.root, "nft is not installed"),
        (0, "/usr/sbin/nft", None, "control groups"),
    ],
)
def test_what_this_machine_lacks_is_told(
    monkeypatch: pytest.MonkeyPatch, euid: int, nft: str | None, root: Path | None, why: str
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: euid)
    monkeypatch.setattr("shutil.which", lambda *_, **__: nft)
    monkeypatch.setattr("pgstead.platforms.local.faults.mounted", lambda: root)
    made = Cutting("x", lambda: pytest.fail("nobody asks the supervisor"))
    assert why in (made.obstacle or "")
    made_to_break = LocalBreaking(lambda _: pytest.fail("nobody is looked at"), made)
    assert why in (made_to_break.cannot(Breakage.CUT, "a") or "")
    with pytest.raises(Refused, match=why):
        made_to_break.cut(CUT)
    made_to_break.mend("a")


def test_in_a_container_of_groups_levels_are_not_what_they_look_like(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("os.readlink", lambda _: "cgroup:[4026532000]")
    assert control_groups.mounted() is None


def test_the_clock_is_everybodys() -> None:
    made = Cutting("x", lambda: pytest.fail("nobody asks the supervisor"))
    made_to_break = LocalBreaking(lambda _: pytest.fail("nobody is looked at"), made)
    assert "share this machine's clock" in (made_to_break.cannot(Breakage.CLOCK, "a") or "")
    with pytest.raises(Refused, match="clock of a cannot be set"):
        made_to_break.step_clock("a", 1)
