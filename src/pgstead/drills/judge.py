"""Works out what a round cost, from its ledger and the rows in the table afterwards. Pure."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from pgstead.drills.ledger import Attempt, Heard, Ledger, Log, Work
from pgstead.drills.verdict import (
    STEP,
    ClientVerdict,
    OldLeader,
    Promotion,
    Pulse,
    RowsVerdict,
    Span,
    Verdict,
)

NOTICED = 0.2
"""Shorter gaps do not count as an outage: they happen on any busy machine."""


def judge(ledger: Ledger, found: Sequence[int] | None) -> Verdict:
    """The verdict; `found` are the ids in the table, None if they could not be read."""
    course = ledger.course

    def after(moment: float | None) -> float | None:
        return None if moment is None else moment - course.called

    watched = ledger.of(Work.WATCH)
    writers = (*ledger.of(Work.WRITE), *ledger.of(Work.LOCAL_WRITE))
    return Verdict(
        ledger.fault,
        ledger.number,
        ledger.started,
        course.damage,
        course.struck - course.called,
        after(course.restored),
        after(course.whole),
        ledger.unaided,
        tuple(_client(log, ledger) for log in ledger.logs if log.work in (Work.WRITE, Work.READ)),
        None if found is None else rows(writers, found),
        promotions(watched, course.called),
        timelines(watched),
        turns(writers, course.called),
        tuple(Heard(one.at - course.called, one.text) for one in ledger.heard),
        _pulse(ledger),
        ledger.problem,
        None if ledger.steps else _old_leader(ledger),
        tuple(replace(step, at=step.at - course.called) for step in ledger.steps),
    )


def _old_leader(ledger: Ledger) -> OldLeader | None:
    def answered(work: Work) -> list[Attempt]:
        return [each for log in ledger.of(work) for each in log.attempts if each.acknowledged]

    course, reads = ledger.course, answered(Work.LOCAL_READ)
    if not reads:
        return None
    elsewhere = [each.ended for each in answered(Work.WRITE) if each.said != reads[0].said]
    if not elsewhere:
        return None
    before = [each.ended for each in reads if each.ended < (course.repairing or ledger.ended)]
    replaced = min(elsewhere)
    return OldLeader(
        len(answered(Work.LOCAL_WRITE)),
        max([course.struck, *before]) - course.struck,
        sum(each.sent > replaced for each in reads),
    )


def rows(logs: Iterable[Log], found: Sequence[int]) -> RowsVerdict:
    """Which rows are missing, which were written without an acknowledgement, and which twice."""
    acknowledged = {
        attempt.row
        for log in logs
        for attempt in log.attempts
        if attempt.row is not None and attempt.acknowledged
    }
    there = Counter(found)
    return RowsVerdict(
        len(acknowledged),
        len(found),
        tuple(sorted(acknowledged - there.keys())),
        tuple(sorted(there.keys() - acknowledged)),
        tuple(sorted(row for row, times in there.items() if times > 1)),
    )


def _client(log: Log, ledger: Ledger) -> ClientVerdict:
    called = ledger.course.called
    spans = gaps(log.attempts, called, ledger.ended)
    errors = Counter(each.error for each in log.attempts if each.error and each.ended >= called)
    return ClientVerdict(
        log.client,
        log.work,
        sum(each.acknowledged for each in log.attempts),
        max((end - begin for begin, end in spans), default=0.0),
        tuple((begin - called, end - called) for begin, end in spans if end - begin >= NOTICED),
        tuple(errors.most_common()),
    )


def gaps(attempts: Iterable[Attempt], since: float, until: float) -> tuple[Span, ...]:
    """The times between two acknowledgements that overlap with `since` to `until`.

    The last gap ends at `until`. The time before the first acknowledgement does not count, unless
    there is none at all: then the whole time is one gap.
    """
    moments = [each.ended for each in attempts if each.acknowledged and each.ended < until]
    ends = [*(moments or [since]), until]
    return tuple((a, b) for a, b in itertools.pairwise(ends) if b > since)


def _pulse(ledger: Ledger) -> Pulse:
    begin, end = ledger.began, ledger.ended
    return Pulse(
        begin - ledger.course.called,
        counts(ledger.of(Work.WRITE), begin, end),
        counts(ledger.of(Work.READ), begin, end),
    )


def counts(logs: Iterable[Log], begin: float, end: float) -> tuple[int, ...]:
    """The number of acknowledgements in each `STEP` from `begin` to `end`."""
    steps = [0] * (int((end - begin) / STEP) + 1)
    for log in logs:
        for attempt in log.attempts:
            if attempt.acknowledged and begin <= attempt.ended <= end:
                steps[int((attempt.ended - begin) / STEP)] += 1
    return tuple(steps)


def promotions(watched: Iterable[Log], since: float) -> tuple[Promotion, ...]:
    """The promotions from `since` on: a member accepts writes on a new timeline.

    A primary that only restarts keeps its timeline.
    """
    newest: int | None = None
    made: list[Promotion] = []
    for at, machine, timeline in sorted(_sightings(watched)):
        if newest is not None and timeline > newest and at >= since:
            made.append(Promotion(at - since, machine, timeline))
        newest = max(newest or 0, timeline)
    return tuple(made)


def timelines(watched: Iterable[Log]) -> tuple[int, ...]:
    """The timelines on which members accepted writes, in order."""
    return tuple(sorted({timeline for _, _, timeline in _sightings(watched)}))


def turns(logs: Iterable[Log], since: float) -> int:
    """How often, from `since` on, a write was acknowledged by another server than the one before.

    A failover or switchover counts once. Two servers that accept writes at the same time count many
    times, since clients are connected to both. Writes are ordered by when they were sent: a frozen
    host delivers the answer to an old one when it thaws.
    """
    said = sorted(
        (each.sent, each.said)
        for log in logs
        for each in log.attempts
        if each.acknowledged and each.said and each.ended >= since
    )
    return sum(one != other for (_, one), (_, other) in itertools.pairwise(said))


def _sightings(watched: Iterable[Log]) -> Iterable[tuple[float, str, int]]:
    """When each member was seen to accept writes, and on which timeline."""
    for log in watched:
        for each in log.attempts:
            if each.acknowledged and each.said:
                yield each.ended, log.client, int(each.said, 16)
