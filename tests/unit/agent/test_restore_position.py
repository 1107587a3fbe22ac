"""The search for the position at which a recovery stops, against reading all WAL in order."""

import random

import pytest

from pgstead.agent.backups.goal import StopPosition, stop_position
from pgstead.agent.backups.wal import DELETES, ENDS, MARKS, REMOVES, WalEvent

SIZE = 100
ROW = "1262 (0,5)"


def search(
    events: list[WalEvent], moment: float, *, since: int = 0, read: list[int] | None = None
) -> StopPosition:
    def segment(number: int) -> list[WalEvent] | None:
        (read if read is not None else []).append(number)
        if number > events[-1].position // SIZE:
            return None
        return [one for one in events if one.position // SIZE == number]

    return stop_position(segment, SIZE, since, moment)


def commit(position: int, seconds: float, xid: int = 1) -> WalEvent:
    return WalEvent(ENDS, position, xid, round(seconds * 1e6))


@pytest.mark.parametrize("seed", range(40))
def test_it_stops_after_the_last_commit_before_the_first_later_one(seed: int) -> None:
    chance, events, at, clock = random.Random(seed), [], 0, 10.0
    for _ in range(chance.randrange(1, 300)):
        at += chance.choice((8, 8, 40, 100, 900))
        clock += chance.choice((0.001, 0.001, 0.1, 400))
        events.append(commit(at, clock - chance.random() / 20))
    for _ in range(10):
        moment = chance.choice(events).at / 1e6 + chance.choice((-1e-6, 0, 0.01, 50))
        late = [index for index, one in enumerate(events) if one.at > round(moment * 1e6)]
        replayed = events[: late[0]] if late else events
        found = search(events, moment)
        assert found.reached == bool(late)
        assert found.position == (replayed[-1].position + 1 if replayed else 0)


def test_few_segments_of_a_long_archive_are_read() -> None:
    read: list[int] = []
    found = search([commit(SIZE * one, one) for one in range(5000)], 3333.5, read=read)
    assert (found.position, found.last, found.limit) == (333_301, 3333, 333_400)
    assert len(read) == len(set(read)) < 50


DROP = [
    commit(10, 1),
    WalEvent(MARKS, 20, 0, name=ROW),
    WalEvent(DELETES, 30, 7, name=ROW),
    commit(140, 2),
    WalEvent(REMOVES, 250, 7),
    commit(260, 3),
    commit(370, 4, xid=7),
    commit(380, 5),
]


@pytest.mark.parametrize(
    ("moment", "expected"),
    [
        (1.5, StopPosition(True, 11, 1, limit=20)),
        (2.5, StopPosition(True, 141, 2, limit=20, dropping=("(0,5)",))),
        (3.5, StopPosition(True, 250, 2, limit=20, dropping=("(0,5)",), early=True)),
        (4.5, StopPosition(True, 371, 4, limit=380)),
    ],
)
def test_a_drop_that_has_not_committed_leaves_the_files(
    moment: float, expected: StopPosition
) -> None:
    assert search(DROP, moment) == expected
