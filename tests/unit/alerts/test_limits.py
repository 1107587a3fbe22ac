"""When a disk will be full."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from pgstead.agent.common.units import rough_span
from pgstead.agent.health.limits import AN_HOUR
from pgstead.agent.health.problems import Filling
from pgstead.clusters.condition import Disk

GB = 2**30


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


def test_a_long_time_is_told_in_days() -> None:
    assert rough_span(90 * AN_HOUR) == "4 days"
