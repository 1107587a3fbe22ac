"""Replace certificates that have expired, before anything else in an `up`.

Until then no cluster can be asked, and a step that waits for one would keep the others from
bringing the new certificates.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import PurePosixPath

from cryptography import x509

from pgstead.clusters import certificates
from pgstead.engine.apply import Journal
from pgstead.engine.plan import MACHINE, RUNNING, Action, Change, Plan
from pgstead.engine.resource import Value
from pgstead.errors import PlatformError
from pgstead.machine import File, OnChange
from pgstead.membership import EtcdMember
from pgstead.operations.session import Session
from pgstead.parallel import for_each
from pgstead.platforms.software import STOPPED, wanted_files
from pgstead.waiting import latest

SECONDS = 60.0
"""For the servers to present the new ones: Patroni reads them in its loop."""

_BEGUN = "expired"
"""A file's value in the state until it is in effect: the machine no longer shows what was wrong."""


def replace_expired(session: Session, plan: Plan, journal: Journal) -> bool:
    """Do that part of the plan; whether there was any, so that the plan is out of date."""
    changes = {
        one.name: one
        for one in plan.pending
        if one.kind == MACHINE and one.action is Action.UPDATE and _takes_certificates(one)
    }
    if not session.platform.has_servers or not changes:
        return False
    valid = _presented(session, changes)
    found = for_each(
        lambda name: _urgent(session, name, changes[name], presents_valid=valid.get(name)), changes
    )
    chosen = {name: files for name, files in found.items() if files}
    if not chosen:
        return False

    def install(names: Collection[str]) -> None:
        for name in names:
            _record(journal, changes[name], dict.fromkeys(chosen[name], _BEGUN))
        for_each(update, names)

    def update(name: str) -> None:
        resource = changes[name].resource
        assert resource is not None  # noqa: S101 - it is an update
        for step in session.platform.update(resource, chosen[name]):
            step.run()
        # The plan repeats the reloads, and checks them; a restart is not repeated.
        values = {
            key: None if how is OnChange.RELOAD else resource.values[key]
            for key, how in chosen[name].items()
        }
        _record(journal, changes[name], values)

    # etcd is last: once it answers, Patroni's members must be able to ask each other who is ahead.
    etcd = [name for name in chosen if isinstance(session.machine(name).membership, EtcdMember)]
    others = [name for name in chosen if name not in etcd]
    with session.holds.during("up"):
        install(others)
        _await_valid(session, [name for name in others if name in valid])
        install(etcd)
        _await_valid(session, chosen)
    return True


def _files(change: Change) -> dict[str, File]:
    """The files that a change writes, by key."""
    wanted = wanted_files(change.resource) if change.resource else {}
    return {key: one for path, one in wanted.items() if (key := f"file:{path}") in change.changed}


def _is_tls(key: str) -> bool:
    return key.endswith((".crt", ".key", ".pem"))


def _takes_certificates(change: Change) -> bool:
    """Whether it has new ones for servers that run. The plan starts the others with theirs."""
    readers = {f"{RUNNING}{one.service}" for key, one in _files(change).items() if _is_tls(key)}
    stopped = {one.key for one in change.differences if one.before == STOPPED}
    return bool(readers) and readers.isdisjoint(stopped)


def _urgent(
    session: Session, name: str, change: Change, *, presents_valid: bool | None
) -> dict[str, OnChange]:
    """The files that cannot wait for their turn; none if nothing has expired on that machine.

    Its files count too: etcd presents no certificate without a quorum, and Patroni none until it
    has reached etcd.
    """
    files = _files(change)
    recorded = change.recorded.values if change.recorded else {}
    keys = {key for key in files if recorded.get(key) == _BEGUN}
    keys.update(_expired(session, name, files))
    if not keys and presents_valid is not False:
        return {}
    if any(key.endswith("ca.crt") for key in keys):
        keys.update(_naming_new_files(change))
    # A restart, which etcd needs for a new authority, is urgent only if the old one has expired.
    keys.update(key for key in files if _is_tls(key) and change.changed[key] is OnChange.RELOAD)
    return {key: change.changed[key] for key in keys}


def _expired(session: Session, name: str, files: Mapping[str, File]) -> Iterator[str]:
    """The keys of those files that hold only expired certificates on the machine."""
    for key in (key for key in files if key.endswith(".crt")):
        with suppress(PlatformError, ValueError):  # the plan replaces one that cannot be read
            text = session.platform.reach(name).read(key.removeprefix("file:")) or ""
            held = x509.load_pem_x509_certificates(text.encode())
            if all(one.not_valid_after_utc.timestamp() <= time.time() for one in held):
                yield key


def _naming_new_files(change: Change) -> Iterator[str]:
    """Patroni's configuration: its API reads a new authority from a file with a new name."""
    missing = (one.key for one in change.differences if one.before is None)
    names = [PurePosixPath(key).name for key in missing if key.endswith("ca.crt")]
    for key, file in _files(change).items():
        reloads = file.service == "patroni" and change.changed[key] is OnChange.RELOAD
        if reloads and any(name in file.content for name in names):
            yield key


def _record(journal: Journal, change: Change, values: Mapping[str, Value]) -> None:
    if known := change.recorded:
        journal.record(replace(known, status="updating", values={**known.values, **values}))


def _presented(session: Session, names: Collection[str]) -> dict[str, bool]:
    """For each machine whose servers present certificates, whether these are still valid."""
    found = certificates.look(map(session.machine, names))
    return {name: one.ends > time.time() for name, one in found.items()}


def _await_valid(session: Session, names: Collection[str]) -> None:
    """Give the servers time; the plan goes on in any case, since it may start what they need."""
    latest(
        lambda: _presented(session, names),
        lambda valid: all(map(valid.get, names)),
        deadline=SECONDS,
        interval=(0.5, 1.0),
        what="the servers to present new certificates",
    )
