"""What runs out: disks and etcd's space; and slots that no standby has."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from pgstead.agent.common.units import rough_span
from pgstead.agent.health.finding import about
from pgstead.agent.health.limits import AN_HOUR
from pgstead.agent.health.problems import Filling
from pgstead.alerts.limits import running_out, uncopied
from pgstead.clients.http import Answer, Https
from pgstead.clusters.condition import Disk
from pgstead.clusters.groups import group
from pgstead.machine import Machine, Software
from pgstead.membership import EtcdMember, PatroniMember, PostgresAccess, TlsClient

GB = 2**30
TLS = TlsClient("ca", "certificate", "key")


def told(filling: Filling, free: Sequence[float], every: float = 600.0) -> list[str]:
    """What is said at the last of these looks."""
    found: list[str] = []
    for at, size in enumerate(free):
        disk = Disk("/srv", 100 * GB, int(size * GB))
        found = [str(one) for one in filling.warnings("a", disk, at * every)]
    return found


def test_a_disk_that_fills_is_told_of_with_the_time_left() -> None:
    assert told(Filling(), [20, 19, 18]) == [
        "the disk at /srv is full in about 3 hours: 18 GB of 100 GB are free"
    ]


@pytest.mark.parametrize(
    ("free", "every", "why"),
    [
        ([80, 79, 78], 600.0, "there is much room"),
        ([20, 20, 20], 600.0, "nothing grows"),
        ([20, 19, 25], 600.0, "room was made"),
        ([20, 19.99, 19.98], 600.0, "it takes more than a day"),
        ([20, 10], 60.0, "one minute says little"),
        ([20], 600.0, "it is the first look"),
    ],
)
def test_other_disks_are_not(free: Sequence[float], every: float, why: str) -> None:
    assert told(Filling(), free, every) == [], why


def test_what_was_free_long_ago_does_not_count() -> None:
    assert told(Filling(), [39, 20, *[20.0] * 6]) == []


def test_it_is_told_until_it_takes_much_longer() -> None:
    slowly = [19 - 0.1 * at for at in range(8)]  # full in more than a day
    assert told(Filling(), slowly) == []
    assert told(Filling(), [20, *slowly]) != []


def test_a_disk_that_is_nearly_full_is_told_of_at_once() -> None:
    (words,) = told(Filling(), [9])
    assert words == "the disk at /srv is filling up: 9 GB of 100 GB are free"


def machines() -> tuple[Machine, ...]:
    etcd = EtcdMember("shop", "etcd-1", "127.9.0.1", TLS)
    member = PatroniMember("shop", "/", "db", "127.9.0.2", TLS, {}, PostgresAccess(()))
    return (
        Machine("etcd-1", "etcd-1", etcd.address, Software(), etcd),
        Machine("db", "db", member.address, Software(), member),
        Machine("other", "other", member.address, Software(), replace(member, name="other")),
    )


def test_the_space_of_etcd_is_told_of(monkeypatch: pytest.MonkeyPatch) -> None:
    page = "etcd_mvcc_db_total_size_in_bytes 9e8\netcd_server_quota_backend_bytes 1e9\n"
    monkeypatch.setattr(Https, "ask", lambda *_: Answer("GET", 200, page))
    (found,) = running_out(machines(), "shop.yaml")
    assert about(found) == "etcd-1 space"
    assert found.startswith("etcd-1: etcd uses 858 MB of 954 MB")


def test_a_slot_that_no_standby_has_is_told_of() -> None:
    def having(*names: str, standby: bool) -> dict[str, object]:
        return {"standby": standby, "slots": [{"name": one, "logical": True} for one in names]}

    answers = {
        "db": having("pgstead_own", "copied", "read", standby=False),
        "other": having("copied", "old", standby=True),
    }
    found = uncopied(group(machines()), answers, "shop.yaml")
    assert [about(one) for one in found] == ["slot read"]


def test_machines_that_are_away_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """That they are away is told elsewhere."""
    monkeypatch.setattr(Https, "ask", lambda *_: Answer("GET", 503, "no"))
    assert running_out(machines(), "shop.yaml") == ()
    assert rough_span(90 * AN_HOUR) == "4 days"
