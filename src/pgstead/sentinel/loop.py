"""The sentinel's loop: poll, decide, act, pause.

Writes continue 1 to 2 s after a machine died, and 4 to 5 s after one froze:

- A dead machine is noticed at the next look, at most `CALM_SECONDS` later, or at once if the
  platform reports it (`platforms.base.ReportsPower`). A second look confirms it, and 0.1 s later
  the leader's key is gone.
- A frozen leader does not renew its lease, which is overdue `loop_wait` + 1 s after the last
  renewal (2 s by default). Looks over another second find it silent; that makes 3 to 4 s. Meanwhile
  the standbys notice that no WAL arrives, after `wal_receiver_timeout` (3 s by default). Powering
  the machine off takes 0.1 s.
- Patroni's standbys watch the key and promote one of them within 1 s; the load balancer finds it
  within 0.3 s.
"""

from __future__ import annotations

import secrets
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field

from pgstead.errors import ClientError, Interrupted
from pgstead.platforms.base import ReportsPower
from pgstead.sentinel.decision import decide
from pgstead.sentinel.events import Log, Situation
from pgstead.sentinel.fencing import Fencer, PowerControl
from pgstead.sentinel.invariants import Unsafe
from pgstead.sentinel.lock import Hold
from pgstead.sentinel.observation import Seen
from pgstead.sentinel.observer import POWER_SECONDS, Observer
from pgstead.sentinel.steps import KeepWatching
from pgstead.sentinel.store import Store
from pgstead.sentinel.target import Target
from pgstead.waiting import pause

CALM_SECONDS = 0.5
"""Between two looks while all is well: only etcd and the leader's machine are asked."""

CLOSE_SECONDS = 0.1
"""Between two looks while something is wrong."""

DEFECT_SECONDS = 30.0
"""Pause after a step that would have broken a safety rule."""


@dataclass(frozen=True, slots=True)
class Bell:
    """Ends the sentinel's pause early, from any thread."""

    _rung: threading.Event = field(default_factory=threading.Event)

    def ring(self) -> None:
        """End the current pause, or the next one at once."""
        self._rung.set()

    def pause(self, seconds: float) -> None:
        """Wait until the bell rings, or so many seconds. Raises `Interrupted`."""
        self._rung.wait(seconds)
        self._rung.clear()
        pause(0)


def name_of_this() -> str:
    """A name for a sentinel, which no other one has."""
    return f"{socket.gethostname()}-{secrets.token_hex(4)}"


def watch(
    target: Target,
    platform: PowerControl,
    hold: Hold,
    log: Log,
    name: str | None = None,
    *,
    power_seconds: float = POWER_SECONDS,
) -> None:
    """Watch a cluster until `waiting.interruption` is set; then let another sentinel act."""
    me = name or name_of_this()
    store = Store(target, me)
    fencer = Fencer(store, platform, hold, log)
    observer = Observer(target, store, platform, fencer, fencer.later, power_seconds)
    bell = Bell()
    log.done(f"the sentinel {me} watches {target.scope}")
    try:
        with _woken(bell, platform, target.machine_of.values()):
            _for_ever(observer, fencer, me, log, bell.pause)
    except Interrupted:
        log.done(f"the sentinel {me} ends")
    finally:
        fencer.release()
        with suppress(ClientError):
            store.resign()
        store.client.close()
        observer.close()


def _woken(
    bell: Bell, platform: PowerControl, machines: Iterable[str]
) -> AbstractContextManager[None]:
    """Ring the bell when a machine is switched off, if the platform reports that by itself."""
    if not isinstance(platform, ReportsPower):
        return nullcontext()
    return platform.watch(tuple(machines), bell.ring)


def _situation(seen: Seen, step: KeepWatching) -> tuple[Situation | None, str]:
    """The reason of a step as data, with its detail. It serves only the log."""
    if seen.dcs is None:
        return Situation.NO_QUORUM, seen.trouble
    if seen.dcs.paused:
        return Situation.PAUSED, ""
    if seen.held:
        return Situation.HELD, seen.held
    return Situation.LEADS if seen.leaders.on and not step.closely else None, ""


def _for_ever(
    observer: Observer, fencer: Fencer, me: str, log: Log, sleep: Callable[[float], None]
) -> None:
    last = Seen(0.0, 0.0, None)

    def look(closely: bool) -> Seen:  # noqa: FBT001 - as `decide` calls it
        nonlocal last
        last = observer.look(closely)
        return last

    while True:
        try:
            for step in decide(look, me):
                if isinstance(step, KeepWatching):
                    fencer.release()
                    log.seen(step.reason, *_situation(last, step), wrong=step.closely)
                    # A leader that answers is only slow, and more questions would not help it.
                    is_urgent = step.closely and not (last.leader_answers and last.leaders.on)
                    sleep(CLOSE_SECONDS if is_urgent else CALM_SECONDS)
                else:
                    fencer.act(step)
        except Unsafe as error:
            fencer.release()
            log.failed(error.message)
            sleep(DEFECT_SECONDS)
