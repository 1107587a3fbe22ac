"""Which connections count as lost, by the kernel's table."""

from __future__ import annotations

import socket
import struct
import sys

from pgstead.agent.postgres.lost_clients import SilenceWatch, SilentClient, silent_clients


def place(address: str, port: int) -> str:
    return f"{int.from_bytes(socket.inet_aton(address), sys.byteorder):08X}:{port:04X}"


def row(inode: int, timer: int, retransmits: int, probes: int, port: int = 5432) -> str:
    ends = f"{place('10.0.0.1', port)} {place('10.0.0.2', 40000)}"
    waiting = f"0000002A:00000000 {timer:02X}:0000012C {retransmits:08X}"
    return f"1: {ends} 01 {waiting} 0 {probes} {inode} 1"


def test_only_unanswered_data_and_window_probes_of_that_port_count() -> None:
    rows = [
        "sl local_address rem_address st ...",
        row(1, 1, 11, 0),
        row(2, 4, 0, 3),
        row(3, 4, 0, 0),  # does not read, but answers
        row(4, 2, 0, 2),  # keepalives have their own limit
        row(5, 1, 0, 0),  # data on its way
        row(6, 1, 11, 0, port=22),
    ]
    found = list(silent_clients("\n".join(rows), "10.0.0.1", 5432))
    assert found == [
        SilentClient("1", "10.0.0.2:40000", 11),
        SilentClient("2", "10.0.0.2:40000", 3),
    ]
    assert not list(silent_clients("\n".join(rows), "10.0.0.9", 5432))


def test_the_table_of_ipv6_is_read_too() -> None:
    def six(address: str, port: int) -> str:
        words = struct.unpack("=4I", socket.inet_pton(socket.AF_INET6, address))
        return "".join(f"{one:08X}" for one in words) + f":{port:04X}"

    line = row(1, 1, 11, 0).replace(place("10.0.0.1", 5432), six("2001:db8::1", 5432))
    line = line.replace(place("10.0.0.2", 40000), six("2001:db8::2", 40000))
    found = list(silent_clients(f"sl\n{line}", "2001:db8::1", 5432))
    assert found == [SilentClient("1", "[2001:db8::2]:40000", 11)]


def lost_at(*tries: int) -> list[int]:
    """The seconds at which a connection is lost whose count was that, every two seconds."""
    watch = SilenceWatch(8)
    looks = {2 * n: [SilentClient("1", "", one)] if one else [] for n, one in enumerate(tries)}
    return [now for now, found in looks.items() if watch.lost(found, now)]


def test_a_connection_is_lost_after_the_whole_time_without_an_answer() -> None:
    assert lost_at(2, 4, 4, 5, 5) == [8]


def test_an_answer_starts_the_time_again() -> None:
    assert lost_at(2, 4, 0, 3, 4, 4, 5) == []
    assert lost_at(2, 4, 5, 3, 4, 4, 5) == []


def test_one_lost_probe_says_nothing_however_long_the_next_one_takes() -> None:
    assert lost_at(*[1] * 60) == []
