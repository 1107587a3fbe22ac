"""Ask several servers at once, so that one that hangs does not delay the others."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor, as_completed
from concurrent.futures import wait as wait_for

from pgstead.deadline import inheriting

HESITATION = 0.5
"""Seconds after which the other servers are asked as well."""


def first_answer[V, K](function: Callable[[V], K | None], values: Mapping[str, V]) -> K | None:
    """The first answer that `function` gives for any of the values.

    One is asked first. If it has no answer, or is slow, all others are asked side by side;
    those that hang are not waited for.
    """
    pool, ask = ThreadPoolExecutor(max(1, len(values))), inheriting(function)
    given = list(values.values())
    try:
        asked = {pool.submit(ask, value) for value in given[:1]}
        wait_for(asked, timeout=HESITATION)
        if not any(future.done() and future.result() is not None for future in asked):
            asked |= {pool.submit(ask, value) for value in given[1:]}
        answers = (future.result() for future in as_completed(asked))
        return next((answer for answer in answers if answer is not None), None)
    finally:
        pool.shutdown(wait=False)


def together[V, K](function: Callable[[V], K], values: Mapping[str, V]) -> dict[str, K]:
    """`function` of every value, side by side: one that hangs does not delay the others."""
    return dict(zip(values, side_by_side(function, values.values()), strict=True))


def for_each[K](function: Callable[[str], K], names: Iterable[str]) -> dict[str, K]:
    """As `together`, for a function that takes the names themselves."""
    return together(function, {name: name for name in names})


def side_by_side[V, K](function: Callable[[V], K], values: Collection[V]) -> list[K]:
    """`function` of every value, in their order. An error is raised once all have ended."""
    with ThreadPoolExecutor(max(1, len(values))) as pool:
        return list(pool.map(inheriting(function), values))
