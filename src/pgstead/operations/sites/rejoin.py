"""Make a site that went its own way follow the one that leads: by a rewind, or with a new copy."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial

from pgstead.agent.common.units import format_size
from pgstead.agent.daemon.keys import LAST_LEADER_KEY
from pgstead.clusters import agents, promotion
from pgstead.clusters.patroni.rebuild_steps import Data
from pgstead.clusters.pooler.pause import reconnect
from pgstead.clusters.promotion import PatroniSite, Seen
from pgstead.engine.resource import Step, Steps
from pgstead.errors import ClientError, NotReady
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.session import Session
from pgstead.operations.sites.pair import Pair
from pgstead.waiting import wait

STANDBYS_SECONDS = 60.0

OF_THE_DATA = ("leader", "sync", "status", "history", "failsafe", LAST_LEADER_KEY, "initialize")
"""The keys that describe the data. Without the last, it makes a first copy again."""


def loss(pair: Pair, theirs: Seen, *, new_copy: bool) -> str:
    """What the other site gives up, in words."""
    here, name = pair.here.name, pair.other_name
    if new_copy:
        return f"All data of {name} would be deleted, and copied from {here}."
    amount = ""
    with suppress(ClientError, NotReady):
        if theirs.lead and (parted := pair.here.parted_at()) is not None:
            amount = f" ({format_size(max(theirs.lead.position - parted, 0))} of WAL)"
    return f"What {name} has written and {here} lacks{amount} would be lost."


def steps(pair: Pair, *, new_copy: bool) -> Steps:
    """Patroni rewinds by itself, as soon as it follows a site with another history."""
    other, session = pair.other, pair.other_session
    assert other is not None  # noqa: S101 - only a stack can follow
    assert session is not None  # noqa: S101
    if new_copy:
        yield from _new_copy(session, other)
    else:
        # pg_rewind reads the source's timeline from its last checkpoint.
        yield Step(f"write a checkpoint in {pair.here.name}", pair.here.checkpoint)
        yield Step(f"demote {other.name}, and rewind it", other.follow)

    def follows() -> None:
        with session.unlocked_if_long():
            wait_following(pair)

    yield Step(f"wait until {other.name} follows", follows, is_long=True)
    title = f"wait for the standbys of {other.name}"
    yield Step(title, partial(_wait_standbys, other), is_long=True)


def _wait_standbys(site: PatroniSite) -> None:
    """They are rewound after their leader. One that is down or slow is left to `status`."""

    def stream() -> bool:
        servers = site.look(everyone=True).servers
        return all(one in servers and servers[one].streams for one in site.scope.members)

    what = f"all members of {site.name} to stream"
    with suppress(NotReady):
        wait(stream, deadline=STANDBYS_SECONDS, what=what, successes=3, interval=(0.3, 0.5))


def wait_following(pair: Pair, seconds: float | None = None) -> None:
    """Return once the other site follows. Raises `NotReady`, which says what to do."""
    assert pair.other is not None  # noqa: S101 - only a stack can follow
    try:
        promotion.wait_following(pair.other, pair.here, seconds)
    except NotReady as error:
        again = f"pgstead promote {pair.session.file}"
        raise NotReady(
            f"{pair.here.name} takes writes, but: {error.message}",
            hint=f"see `pgstead logs` of {pair.other_name}; `{again}` waits again, and with"
            f" `--discard {pair.other_name} --new-copy` it copies all data again",
        ) from None
    reconnect(pair.other.scope)


def _new_copy(session: Session, site: PatroniSite) -> Steps:
    """It is told to follow before its data goes: an empty cluster that leads would run initdb."""
    scope = site.scope
    etcd = agents.etcd_of(session.groups, scope)

    def follow() -> None:
        key = f"{scope.prefix}config"
        found = [one.value for one in etcd.range(key) if one.key == key]
        if not found:
            raise NotReady(f"etcd has no configuration of {site.name}", hint="run `pgstead up`")
        etcd.put(key, json.dumps({**json.loads(found[0]), **site.following}))

    def remove(machine: str) -> None:
        data = Data.of(session.platform.reach(machine))
        data.empty_tablespaces()
        data.remove()

    def forget() -> None:
        for key in OF_THE_DATA:
            etcd.delete_key(scope.prefix + key)

    yield Step(f"demote {site.name}", follow)
    for machine in scope.members:
        title = f"stop {machine} of {site.name}"
        yield Step(title, partial(stop_servers, session, machine, "patroni"))
    for machine in scope.members:
        yield Step(f"delete the data of {machine} of {site.name}", partial(remove, machine))
    yield Step(f"let {site.name} make a new copy", forget)
    for machine in scope.members:
        title = f"start {machine} of {site.name}"
        yield Step(title, partial(start_servers, session, machine, "patroni"))
