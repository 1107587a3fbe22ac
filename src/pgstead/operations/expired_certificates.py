"""Replace certificates that have expired, before anything else in an `up`.

Until then no cluster can be asked, and a step that waits for one would keep the others from
bringing the new certificates.
"""

from __future__ import annotations

import time
from dataclasses import replace

from pgstead.clusters import certificates
from pgstead.engine.apply import Journal
from pgstead.engine.plan import MACHINE, Action, Change, Plan
from pgstead.machine import OnChange
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.waiting import latest

SECONDS = 60.0
"""For the servers to present the new ones: Patroni reads them in its loop."""


def replace_expired(session: Session, plan: Plan, journal: Journal) -> bool:
    """Do that part of the plan; whether there was any, so that the plan is out of date."""
    changes = {
        one.address.removeprefix(f"{MACHINE}."): one
        for one in plan.pending
        if one.kind == MACHINE and one.action is Action.UPDATE and _tls_files(one)
    }
    if session.platform.kind == "memory" or not changes:
        return False

    def expired() -> list[str]:
        found = certificates.look(map(session.machine, changes))
        return [name for name, one in found.items() if one.ends <= time.time()]

    def install(change: Change) -> None:
        assert change.resource is not None  # noqa: S101 - it is an update
        for step in session.platform.update(change.resource, _tls_files(change)):
            step.run()

    chosen = {name: changes[name] for name in expired()}
    if not chosen:
        return False
    for change in chosen.values():
        if change.recorded:  # so that they are reloaded even if this is interrupted
            values = {**change.recorded.values, **dict.fromkeys(_tls_files(change))}
            journal.record(replace(change.recorded, status="updating", values=values))
    together(install, chosen)
    what = "the servers to present new certificates"
    latest(expired, lambda left: not left, deadline=SECONDS, interval=(0.5, 1.0), what=what)
    return True


def _tls_files(change: Change) -> dict[str, OnChange]:
    """Certificates and keys that change without a restart."""
    return {
        key: how
        for key, how in change.changed.items()
        if key.endswith((".crt", ".key", ".pem")) and how is OnChange.RELOAD
    }
