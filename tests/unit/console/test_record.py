"""How long writes stood still, from looks and from writes."""

from datetime import UTC, datetime, timedelta

import pytest

from pgstead.agent.timeline.entries import Entry
from pgstead.console.curves import HEIGHT, WIDTH, lag, latency
from pgstead.console.record import POINTS, Outage, Point, Record
from pgstead.engine.state.lock import Holder
from pgstead.errors import StateError
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.status.poller import Look

BEGIN = datetime(2026, 12, 24, 12, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return BEGIN + timedelta(seconds=seconds)


def look(seconds: float, leader: str, *, command: str = "", lag: int = 0) -> Look:
    """A look at two servers, of which one leads, or none."""
    members = tuple(
        MemberStatus(name, "leader", "running", "")
        if name == leader
        else MemberStatus(name, "replica", "streaming", "", lag=lag)
        for name in ("a", "b")
    )
    holder = Holder(command, 1, "ann", "desk", BEGIN) if command else None
    return Look(1, at(seconds), Status("shop", "local", members), changing=holder)


def seen(*looks: Look) -> Record:
    record = Record()
    for one in looks:
        record.notice(one)
    return record


def test_an_outage_lasts_from_the_middle_of_two_looks_to_that_of_two_others() -> None:
    record = seen(look(0, "a"), look(1, "", command="switchover"), look(2, ""), look(3, "b"))
    assert record.outages == (Outage(at(0.5), 2.0, during="switchover", leaders=("a", "b")),)
    assert record.succeeded == at(3)


def test_an_outage_is_shown_while_it_lasts() -> None:
    (outage,) = seen(look(0, "a"), look(1, "")).outages
    assert outage.seconds is None


def test_a_cluster_that_is_being_made_has_no_outage() -> None:
    record = seen(look(0, "", command="up"), look(1, "", command="up"))
    record.cannot_write(at(1), "connection refused")
    record.notice(look(2, "a"))
    assert not record.outages


def test_a_cluster_that_is_destroyed_and_made_again_has_no_outage() -> None:
    gone = Look(1, at(2), error=StateError("the stack shop is not up"))
    record = seen(look(0, "a"), look(1, ""), gone, look(3, ""), look(4, "b"))
    assert not record.outages
    assert not record.succeeded


def test_no_length_is_concluded_from_looks_far_apart() -> None:
    assert not seen(look(0, "a"), look(1, ""), look(60, "a")).outages
    assert not seen(look(0, "")).outages


def test_a_change_of_leader_is_listed_once_even_if_no_look_saw_its_outage() -> None:
    record = seen(look(0, "a"), look(60, "b"))
    assert record.outages == (Outage(at(60), 0.0, leaders=("a", "b"), is_unseen=True),)
    record.learn([Entry(at(20), "leader", "", leader="b", former="a", outage=4.0)])
    assert record.outages == (Outage(at(16), 4.0, leaders=("a", "b")),)


def test_the_timeline_does_not_repeat_an_outage_that_was_seen() -> None:
    record = seen(look(0, "a"), look(1, ""), look(2, ""), look(3, "b"))
    record.learn([Entry(at(2.2), "leader", "", leader="b", former="a", outage=1.5)])
    assert record.outages == (Outage(at(0.5), 2.0, leaders=("a", "b")),)


def test_writes_tell_it_exactly() -> None:
    record = seen(look(0, "a"))
    record.wrote(at(0), at(0.01))
    record.cannot_write(at(1), "connection refused")
    record.notice(look(1.5, ""))
    record.cannot_write(at(1), "the server is starting up")
    assert record.outages[0].why == "the server is starting up"
    record.wrote(at(2), at(2.7))
    record.notice(look(3, "b"))
    (outage,) = record.outages
    assert outage.measured
    assert outage.seconds == pytest.approx(1.7), "since the first attempt that failed"
    assert outage.leaders == ("a", "b")


def test_a_write_that_takes_long_is_an_outage_too() -> None:
    record = seen(look(0, "a"))
    record.wrote(at(0), at(0.4))
    assert not record.outages
    record.wrote(at(1), at(2.5))
    assert record.outages[0].seconds == pytest.approx(1.5)


def test_a_second_keeps_its_highest_figures() -> None:
    record = seen(look(0, "a", lag=5), look(0.4, "a", lag=9), look(0.8, "a", lag=2))
    record.wrote(at(0.1), at(0.15))
    record.wrote(at(0.4), at(0.42))
    (point,) = record.points
    assert point.lags == {"b": 9}
    assert point.latency == pytest.approx(0.05)


def test_the_curve_goes_back_to_the_start_and_keeps_its_peaks() -> None:
    seconds = 5 * 3600
    record = seen(*(look(one, "a", lag=2**24 if one == 7 else one % 3) for one in range(seconds)))
    assert len(record.points) <= POINTS
    drawn = lag(record.points)
    (line,) = drawn.lines
    assert drawn.seconds == seconds - 1
    assert (line.most, line.last) == ("16 MB", "2 B")
    assert line.path.count("M") == 1, "it has no break"


def test_a_server_that_does_not_replicate_keeps_its_line_and_has_no_lag() -> None:
    points = [Point(0, {"c": 5}), Point(30, {"b": 7})]
    lines = lag(points, servers=("a", "b", "c")).lines
    assert [(one.name, one.last, one.most) for one in lines] == [
        ("a", "", ""),
        ("b", "7 B", "7 B"),
        ("c", "", "5 B"),
    ]


def test_a_curve_rises_with_its_figures_and_breaks_where_nobody_looked() -> None:
    points = [Point(0, {"b": 0}), Point(1, {"b": 2**20}), Point(100, {"b": 0})]
    drawn = lag(points)
    (line,) = drawn.lines
    assert (drawn.top, drawn.seconds) == ("1 MB", 100)
    assert line.path == f"M0 {HEIGHT} L6 0.0 M{WIDTH:.0f} {HEIGHT}"
    assert not latency(points).lines


def test_a_site_that_follows_has_no_outage() -> None:
    members = (MemberStatus("a", "standby leader", "streaming", ""),)
    record = seen(look(0, "a"), look(1, ""), Look(1, at(2), Status("shop", "local", members)))
    record.cannot_write(at(3), "cannot execute in a read-only transaction")
    record.notice(look(4, ""))
    assert [one.seconds for one in record.outages] == [1.5]
