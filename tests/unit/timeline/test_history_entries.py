"""Records from several sources become one timeline."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from pgstead.agent.timeline.entries import merged
from pgstead.agent.timeline.records import (
    Place,
    Record,
    record_of,
    records_in_etcd,
    records_in_lines,
)

RELEASED = Path(__file__).parent / "released"
"""The archive of an agent on one of three hosts, and the entries that it has."""

PLACES = {"a": Place("a", "db1"), "b": Place("b", "db2")}


def patronis(*lines: tuple[float, str], cluster: str = "shop") -> list[Record]:
    history = [[1, 0, "", datetime.fromtimestamp(at, UTC).isoformat(), name] for at, name in lines]
    return list(records_in_etcd({"history": json.dumps([[1, 5], *history])}, cluster, PLACES))


def record(at: float, **facts: Any) -> Record:
    return record_of({"at": at, "text": "", **facts})


def test_an_archive_of_format_1_is_read_and_a_second_copy_adds_nothing() -> None:
    records = list(records_in_lines((RELEASED / "format-1.jsonl").read_text()))
    lines = [
        f"{entry.at:%Y-%m-%d %H:%M:%S}  {entry.kind:8}  {entry.text}"
        for entry in merged([*records, *reversed(records)])
    ]
    assert lines == (RELEASED / "format-1.txt").read_text().splitlines()


def test_patronis_history_stands_in_for_agents_and_claims_no_length() -> None:
    switchover = record(1995, topic="command", command="switchover", by="ann", ended=2001)
    fencing = record(2995, topic="sentinel", kind="decided")
    promotions = patronis((1000, "a"), (1500, "a"), (2000, "b"), (3000, "a"))
    entries = merged([*promotions, switchover, fencing])
    assert [entry.text for entry in entries if entry.kind == "leader"] == [
        f"{change}; write outage of unknown length"
        for change in (
            "a on db1 became the leader in place of b on db2: the sentinel failed over",
            "b on db2 became the leader in place of a on db1: planned, `switchover` by ann",
            "a on db1 became the leader: cause unknown",
        )
    ]


def test_each_cluster_has_its_own_leaders() -> None:
    records = [*patronis((1000, "a"), (3000, "b")), *patronis((2000, "b"), cluster="stock")]
    assert [(entry.cluster, entry.former, entry.leader) for entry in merged(records)] == [
        ("shop", "a", "b"),
        ("stock", "", "b"),
        ("shop", "", "a"),
    ]


def test_what_cannot_be_read_is_passed_over() -> None:
    good = record(1000, text="fine\x1b[2J", topic="of a later release")
    bad = [{**good, "format": 2}, {**good, "at": 1e300}, {**good, "began": "x"}, [], None]
    lines = "\n".join(("{", *map(json.dumps, (*bad, good))))
    assert [entry.text for entry in merged(records_in_lines(lines))] == ["fine [2J"]
    keys = {"history": '[7, [1, 2, 3, "no time", "a"]]', "pgstead/events/a": '[1, {"at": 5}]'}
    assert not list(records_in_etcd(keys, "shop", PLACES))
