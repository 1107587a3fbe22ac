"""The order of a swap, against two simulated sites whose Patroni acts late."""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from itertools import count, islice
from pathlib import Path

import pytest

from pgstead.agent.patroni.skipped_timelines import SKIPPED, skip_timelines
from pgstead.clusters import promotion
from pgstead.clusters.promotion import Seen, Server, Way, choose
from pgstead.errors import NotReady, Refused

LATE = 3
"""Looks until Patroni acts on a patch."""


@dataclass
class Simulated:
    name: str
    writes: bool
    follows: bool
    position: int = 100
    timeline: int = 1
    cut: bool = False
    is_lost: bool = False
    due: int = 0
    skipped: int = 0
    starts_after: int = 0
    down: int = 0
    """Looks until it runs again as a standby; a demotion sets it to `starts_after`."""
    other: Simulated = field(init=False, repr=False)

    def look(self, *, everyone: bool = False) -> Seen:
        self.tick()
        self.other.tick()
        assert not (self.writes and self.other.writes), "two writers"
        if self.is_lost:
            return Seen()
        if self.down > 0:
            return Seen(self.follows, "one", "demoted")
        streams = not self.writes and self.other.writes and not self.cut
        role = "primary" if self.writes else "standby_leader"
        server = Server(self.writes, self.position, streams)
        return Seen(self.follows, "one", role, self.timeline, {"one": server})

    def tick(self) -> None:
        self.due, self.down = self.due - 1, self.down - 1
        if self.writes:
            self.position += 3
        elif not self.cut and self.other.timeline >= self.timeline:
            self.position = max(self.position, min(self.position + 2, self.other.position))
            self.timeline = self.other.timeline
        if self.due <= 0 and self.writes == self.follows:
            self.writes = not self.follows
            self.down = 0 if self.writes else self.starts_after
            if self.writes:
                assert self.other.is_lost or self.position >= self.other.position, "writes lost"
                self.timeline += 1 + self.skipped

    def follow(self) -> None:
        self.follows, self.due = True, LATE

    def lead(self, *, skip: int = 0) -> None:
        self.follows, self.due, self.skipped = False, LATE, skip

    def checkpoint(self) -> None:
        pass

    def has_shutdown(self) -> bool:
        return False

    def shut_down_at(self, machine: str) -> tuple[int, int] | None:
        return (self.timeline, self.position - 1) if self.down > 0 else None


@pytest.fixture
def sites(monkeypatch: pytest.MonkeyPatch) -> tuple[Simulated, Simulated]:
    monkeypatch.setattr(promotion, "QUICKLY", (0.0, 0.0))
    monkeypatch.setattr(promotion, "LAST_RECORD_SECONDS", 0.2)
    monkeypatch.setattr(promotion, "CHANGE_SECONDS", 0.2)
    one, two = Simulated("one", True, False), Simulated("two", False, True)
    one.other, two.other = two, one
    return one, two


def promote(here: Simulated, steps: int | None = None) -> None:
    other = here.other
    if choose(here.name, here.look(), other.name, other.look(), closed=False) is Way.SWAP:
        for step in islice(promotion.swap(here, other, lambda: None), steps):
            step.run()
    if steps is None:
        promotion.wait_leading(here)


@pytest.mark.parametrize("steps", range(6))
def test_a_swap_continues_after_every_step(sites: tuple[Simulated, Simulated], steps: int) -> None:
    one, two = sites
    promote(two, steps)
    promote(two)
    assert (one.writes, one.follows, two.writes) == (False, True, True)


@pytest.mark.parametrize("steps", range(5))
def test_the_first_site_takes_an_interrupted_swap_back(
    sites: tuple[Simulated, Simulated], steps: int
) -> None:
    one, two = sites
    promote(two, steps)
    promote(one)
    assert (one.writes, two.writes, two.follows) == (True, False, True)


def test_without_the_last_record_the_first_site_leads_again(
    sites: tuple[Simulated, Simulated],
) -> None:
    one, two = sites
    promote(two, 3)
    two.cut, two.position = True, 50
    with pytest.raises(NotReady, match="last record of one") as raised:
        promote(two)
    assert "one takes writes again" in str(raised.value.hint)
    assert (one.writes, two.follows) == (True, True)


def test_a_site_that_is_behind_is_not_promoted_in_place_of_a_failed_swap(
    sites: tuple[Simulated, Simulated],
) -> None:
    one, two = sites
    promote(two, 3)
    steps = promotion.swap(one, two, lambda: None)
    steps = iter([next(steps)])
    two.is_lost = True
    with pytest.raises(NotReady, match="two to be demoted"):
        next(steps).run()
    assert two.follows


def test_writes_do_not_wait_for_the_former_site_to_start_again(
    sites: tuple[Simulated, Simulated],
) -> None:
    one, two = sites
    one.starts_after, two.position = 10**9, 60
    promote(two)
    assert (one.writes, two.writes, two.position >= one.position) == (False, True, True)


def test_force_refuses_while_wal_arrives(sites: tuple[Simulated, Simulated]) -> None:
    _, two = sites
    with pytest.raises(Refused, match="one is not lost"):
        next(promotion.force(two, "one", lambda: False, skip=10)).run()
    assert two.follows


LEADS = Seen(False, "a", "primary", 1, {"a": Server(True, 9)})
FOLLOWS = Seen(True, "a", "standby_leader", 1, {"a": Server(False, 9, streams=True)})
ALONE = replace(FOLLOWS, servers={"a": Server(False, 9)})
ORPHAN = Seen(servers={"a": Server(True, 9)})


@pytest.mark.parametrize(
    ("here", "other", "closed", "way"),
    [
        (FOLLOWS, LEADS, False, Way.SWAP),
        (ALONE, ALONE, False, Way.SWAP),
        (ALONE, Seen(), False, Way.FORCE),
        (ALONE, Seen(), True, Way.FORCE),
        (ALONE, None, False, Way.FORCE),
        (ALONE, None, True, Way.TAKE_OVER),
        (FOLLOWS, None, False, Way.TAKE_OVER),
        (LEADS, FOLLOWS, False, Way.NOTHING),
        (LEADS, Seen(), False, Way.NOTHING),
        (LEADS, None, False, Way.NOTHING),
        (LEADS, LEADS, False, Way.REJOIN),
        (LEADS, ORPHAN, False, Way.REJOIN),
    ],
)
def test_the_way(here: Seen, other: Seen | None, *, closed: bool, way: Way) -> None:
    assert choose("two", here, "one", other, closed=closed) is way


@pytest.mark.parametrize(
    ("here", "other", "words"),
    [
        (Seen(), LEADS, "two has no leader"),
        (ALONE, LEADS, "two receives no WAL from one"),
        (ALONE, Seen(follows=False), "may elect a leader"),
        (ALONE, ORPHAN, "a of one takes writes"),
        (FOLLOWS, replace(LEADS, paused=True), "paused in one"),
        (replace(FOLLOWS, paused=True), LEADS, "paused in two"),
        (replace(FOLLOWS, lacks_standby=True), LEADS, "two lacks a standby"),
    ],
)
def test_no_way(here: Seen, other: Seen, words: str) -> None:
    with pytest.raises((NotReady, Refused), match=words):
        choose("two", here, "one", other, closed=False)


@pytest.mark.parametrize(
    ("there", "config", "first_free"),
    [
        ((), {SKIPPED: 11}, 12),
        ((3,), {SKIPPED: 13}, 14),
        ((3, 14), {SKIPPED: 13}, 15),
        ((3,), {}, 4),
    ],
)
def test_the_program_before_a_promotion_skips_timelines(
    tmp_path: Path, there: tuple[int, ...], config: dict[str, int], first_free: int
) -> None:
    def history(timeline: int) -> Path:
        return tmp_path / f"pg_wal/{timeline:08X}.history"

    (tmp_path / "pg_wal").mkdir()
    (tmp_path / "patroni.dynamic.json").write_text(json.dumps(config))
    for timeline in there:
        history(timeline).write_text("real")
    skip_timelines(str(tmp_path))
    later = count(max(there, default=1) + 1)
    assert next(one for one in later if not history(one).exists()) == first_free
    assert all(history(one).read_text() == "real" for one in there)
