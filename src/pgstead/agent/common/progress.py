"""How far work has come that grows with the data, and whether it still gets on."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pgstead.agent.common.units import format_size, rough_span

NEW_STARTS = 2
"""How often a stage may begin again. After that, only what it has never reached is progress."""


class Amount(NamedTuple):
    """The bytes that one `stage` of the work has done, of a `total` that is 0 if unknown.

    A stage is a few words such as "copying". A counter that only shows activity is not shown.
    """

    stage: str
    done: int
    total: int = 0
    is_shown: bool = True


def progress_text(done: float, total: float = 0, rate: float = 0) -> str:
    """`1.5 GB of 70 GB, about 10 minutes left`; `rate` is in bytes a second, or 0 if unknown."""
    if done > total or not total:  # a total is often an estimate
        return format_size(done)
    left = f", about {rough_span((total - done) / rate)} left" if rate > 0 and done < total else ""
    return f"{format_size(done)} of {format_size(total)}{left}"


class _Stage:
    def __init__(self, now: float, done: int) -> None:
        self.began, self.first = now, done
        self.last = self.most = done
        self.new_starts = 0


class Progress:
    """Follows the amounts of some work. Times are seconds of any one clock.

    `moved` is when the work last got on, and `text` says how far it is.
    """

    def __init__(self, now: float) -> None:
        self.moved, self.text = now, ""
        self._stages: dict[str, _Stage] = {}

    def note(self, now: float, amounts: Iterable[Amount]) -> None:
        """Take the amounts of this moment. A new stage is progress, and so is one that grows."""
        texts = []
        for name, done, total, is_shown in amounts:
            if name not in self._stages:
                self._stages[name], self.moved = _Stage(now, done), now
            stage = self._stages[name]
            if done < stage.last:
                stage.new_starts += stage.last > stage.first
                stage.began, stage.first = now, done
                if stage.new_starts <= NEW_STARTS:
                    stage.most = done
            if done > stage.most:
                stage.most, self.moved = done, now
            stage.last = done
            rate = (done - stage.first) / (now - stage.began) if now > stage.began else 0
            attempt = f" (attempt {stage.new_starts + 1})" if stage.new_starts else ""
            if is_shown:
                texts.append(f"{name}{attempt}: {progress_text(done, total, rate)}")
        self.text = "; ".join(texts)
