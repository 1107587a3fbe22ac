"""How long the cloud may take to create something, counted from its beginning."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from pgstead.waiting import latest

POLL = (0.2, 2.0)
AGAIN_ANEW = "run the command again: it deletes it and requests a new one"


@dataclass(frozen=True, slots=True)
class Begun:
    """Something that the cloud creates, as last seen.

    `status` is the cloud's own word; `created` is when it was requested, by the cloud's clock.
    """

    id: str
    name: str
    status: str
    created: datetime


def now() -> datetime:
    """The current time."""
    return datetime.now(UTC)


def moment(text: Any) -> datetime:
    """A time as the cloud reports it: in UTC, even if it does not say so.

    Now if there is none: cinder and nova may not have noted it yet.
    """
    if not text:
        return now()
    found = datetime.fromisoformat(str(text))
    return found if found.tzinfo else found.replace(tzinfo=UTC)


def left(began: datetime, seconds: float) -> float:
    """How many of those seconds are left since then; never more, whatever the clocks say."""
    age = (now() - began).total_seconds()
    return min(max(seconds - age, 0.0), seconds)


def settled[B: Begun](
    begun: B, look: Callable[[], B | None], making: Collection[str], seconds: float
) -> B | None:
    """Wait until the cloud has finished creating it; gives it as it is then, None if it is gone.

    `look` gives it as it is now. It has one of the statuses `making` while it is being created,
    which may take that many `seconds` since its creation was requested. If it has such a status at
    the end, it will never be finished: the request was lost with one of the cloud's processes.
    """
    if begun.status not in making:
        return begun
    return latest(
        look,
        lambda seen: seen is None or seen.status not in making,
        deadline=left(begun.created, seconds),
        interval=POLL,
        what=f"{begun.name} to be made",
    )
