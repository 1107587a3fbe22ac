"""Make room on servers that cannot start, since their WAL fills the disk.

This only happens to servers with backups: without them, no WAL waits to be archived.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from pgstead.agent.repair.decision import wal_handling
from pgstead.clients.patroni import NodeStatus
from pgstead.clusters import condition
from pgstead.clusters.backups.calls import Failed, ask, follow
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni.rebuild_steps import serves_well
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.engine.resource import Step, Steps
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.machine import Machine
from pgstead.membership import PatroniMember
from pgstead.modules.backups.pgbackrest import SCRIPT, SERVICE
from pgstead.parallel import for_each
from pgstead.platforms.base import Platform
from pgstead.waiting import wait

LONGEST = 24 * 3600.0
"""Unused, and kept for programs that import it: room is made for as long as that gets on."""

LEADER_SECONDS = 60.0

PUSH, DROP, KEEP = "push", "drop", "keep"
"""What a server does with WAL that is not archived yet.

Only one server may archive (push) it; the others keep theirs. Where the repository accepts none, it
is dropped, except for what recovery needs."""


def found(
    platform: Platform,
    machines: Mapping[str, Machine],
    scope: PatroniScope,
    answers: Mapping[str, NodeStatus | None],
) -> tuple[str, ...]:
    """The machines whose PostgreSQL is down, or receives nothing, since the disk is full.

    `answers` are the members' statuses, by machine.
    """
    down = [name for name, one in answers.items() if one and not serves_well(one)]
    backed = [name for name in down if has_backups(machines[name])]
    full = for_each(partial(is_full, platform), backed)
    return tuple(name for name in scope.members if full.get(name))


def has_backups(machine: Machine) -> bool:
    """Whether its PostgreSQL archives WAL by pgstead's script, or its etcd takes snapshots.

    The sender of alerts knows a machine without its files, and has the service's name for both.
    """
    software = machine.software
    return any(one.path == SCRIPT for one in software.files) or any(
        one.name == SERVICE for one in software.services
    )


def is_full(platform: Platform, machine: str) -> bool:
    """Whether PostgreSQL has no room there for another file of WAL."""
    with suppress(PgsteadError):
        return bool(ask(platform, machine, "full"))
    return False


def steps(
    platform: Platform, scope: PatroniScope, full: Collection[str], *, leader: str | None
) -> Steps:
    """Make room on one machine after the other, then wait until they serve.

    A `leader` that serves has the same WAL, and archives it. A leader that is full comes first: it
    still holds the leader lock.
    """
    mode = wal_handling(leader, full)

    def make_room(machine: str) -> None:
        nonlocal mode
        mode = _make_room(platform, machine, mode)

    for machine in sorted(full, key=lambda one: one != leader):
        yield Step(_title(machine), partial(make_room, machine))
    for machine in full:
        name = scope.members[machine].name
        yield Step(f"start PostgreSQL of {name}", partial(patroni_steps.start_failed, scope, name))
    yield Step("switch to a new file of WAL on the leader", partial(_switch_wal, scope))
    for machine in full:
        name = scope.members[machine].name
        words = partial(condition.last_words, platform, [machine])
        serving = partial(patroni_steps.wait_serving, scope, name, words=words)
        yield Step(f"wait until {name} serves", serving)


def _switch_wal(scope: PatroniScope) -> None:
    """Let a former leader follow at once, and with it the writes that wait for a standby.

    Its WAL ends with half a record at the end of a file, so it asks for the next file, which the
    new leader has not begun. Without a switch, that lasts until `archive_timeout`.
    """

    def switched(member: PatroniMember) -> bool:
        with suppress(ClientError), as_superuser(scope, member) as server:
            server.switch_wal()
            return True
        return False

    with suppress(NotReady):  # the next steps wait longer, and report the server's own words
        wait(
            lambda: any(map(switched, scope.members.values())),
            deadline=LEADER_SECONDS,
            what="a leader",
            interval=(0.5, 1.0),
        )


def alone(platform: Platform, machine: str) -> Steps:
    """Free the WAL disk of a standalone server; the caller starts it."""

    def make_room() -> None:
        _make_room(platform, machine, PUSH)

    if is_full(platform, machine):
        yield Step(_title(machine), make_room)


def _title(machine: str) -> str:
    return f"archive the WAL that fills the disk of {machine}, and remove what it does not need"


def _make_room(platform: Platform, machine: str, mode: str) -> str:
    """Make room on a machine; gives what the next one is to do with its WAL."""
    try:
        what = f"room on the disk of {machine}"
        return str(follow(platform, machine, "unfill", what=what, how=mode))
    except Failed as error:
        raise NotReady(
            error.message.replace(": ", ": the disk stays full: ", 1),
            hint="make some room on the disk of pg_wal, and run `pgstead up` again",
        ) from None
