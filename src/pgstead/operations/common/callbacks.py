"""The callbacks by which an operation asks the user and shows its progress."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

from pgstead.engine.apply import Progress
from pgstead.engine.plan import Plan


@dataclass(frozen=True)
class Asking:
    """Callbacks: ask whether to apply a plan, show progress, print warnings."""

    accept: Callable[[Plan], bool]
    watching: Callable[[], AbstractContextManager[Progress]]
    warn: Callable[[tuple[str, ...]], None] = field(default=lambda _: None)
