"""Open new servers to applications once their data is restored (`modules.closed_servers`).

They get their usual files while PostgreSQL is stopped, so no password changes on a running server.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from pgstead.clusters.postgres.content import password_key
from pgstead.clusters.resources import passwords
from pgstead.engine.resource import Resource
from pgstead.machine import OnChange
from pgstead.operations.session import Session
from pgstead.parallel import for_each


def record_open(session: Session, target: str) -> None:
    """Record that the target has its data, and with it the superuser's real password."""
    pending = session.journal.filling.load() or ()
    session.journal.filling.write([plan for plan in pending if plan.target != target])
    session.invalidate("machines")
    session.materials.mark_applied(passwords(session.machines))
    roles = next(each for each in session.desired if each.address == f"postgres.{target}")
    _record(session, roles, [password_key(roles.body.access.superuser.name)])


def push_open_files(session: Session, machines: Collection[str]) -> None:
    """Update the files that differ from the recorded ones. This starts their stopped services."""
    desired, recorded = {each.address: each for each in session.desired}, session.state.recorded()

    def push(name: str) -> Collection[str]:
        resource, before = desired[f"machine.{name}"], recorded[f"machine.{name}"].values
        changed = {
            key: wanted.on_change
            for key, wanted in resource.attributes.items()
            if key.startswith("file:")
            and wanted.on_change in (OnChange.RELOAD, OnChange.RESTART)
            and before.get(key) != wanted.value
        }
        if changed:
            for file in session.machine(name).software.files:
                if file.secret and file.on_change is OnChange.CREATE_ONLY:  # initdb's password
                    session.platform.reach(name).push(file)
            for step in session.platform.update(resource, changed):
                step.run()
        return changed

    made = [name for name in machines if f"machine.{name}" in recorded]
    for name, keys in for_each(push, made).items():
        _record(session, desired[f"machine.{name}"], keys)


def _record(session: Session, resource: Resource, keys: Collection[str]) -> None:
    if keys and (known := session.state.recorded().get(resource.address)):
        values = {key: resource.attributes[key].value for key in keys}
        session.state.record(replace(known, values={**known.values, **values}))
