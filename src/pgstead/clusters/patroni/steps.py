"""Steps that act on an entire Patroni cluster. Each function is safe to repeat."""

from __future__ import annotations

import signal
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import Any

from pgstead.clients.patroni import NodeStatus, PatroniClient
from pgstead.clusters import work
from pgstead.clusters.decisions import decided, wait_until_decided
from pgstead.clusters.drain import drained
from pgstead.clusters.groups import PatroniScope, api, patch_config, status_of
from pgstead.clusters.patroni import rolling_restart, settings, slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.bootstrap import FIRST_START_SECONDS, Attempts
from pgstead.clusters.patroni.handover import RESTART_SECONDS, hand_over, restart_leader
from pgstead.clusters.patroni.rolling_restart import Do, Next
from pgstead.clusters.postgres import server_log
from pgstead.engine.resource import WHOLE_CLUSTER, Step, Steps
from pgstead.errors import ClientError, NotReady
from pgstead.machine import path
from pgstead.membership import PatroniMember
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user, real_path
from pgstead.reach.work import WRITING, run_patiently
from pgstead.waiting import latest, wait

BOOTSTRAP_SECONDS = 180.0
BOOTSTRAP_INTERVAL = (0.3, 0.3)
"""Seconds between two looks at a new cluster: each look slows down the machines that start."""

_REJOIN_SECONDS = 60.0
"""For a former leader to stream, before it is stopped anyway."""

STREAM_SECONDS = 600.0
"""Seconds without progress for a new member, which first copies all data."""

START_SECONDS = 10.0
"""For a PostgreSQL that stopped by itself to start: more than three rounds of Patroni's loop."""

_LOST_ROUNDS = 2
"""Rounds of Patroni's loop in which it finds an etcd that is back, if it can use it."""

ATTEMPTS = 5
"""Restarts of one member for the same reason. A standby that has not yet replayed a lowered
parameter of its primary starts with the old value, and needs another restart."""

HINT = "see `pgstead status` and the members' logs; run the command again to continue"


def ready(scope: PatroniScope) -> Next:
    """Whether every member serves and, where commits wait for a standby, one is named.

    While a cluster is bootstrapped any standby may acknowledge, even a base backup.
    """
    view = patroni_view.look(scope)
    if view is None:
        return Next(Do.WAIT, "no member answers")
    trouble = view.trouble()
    if trouble:
        return Next(Do.WAIT, trouble)
    named = any(node.synchronous and node.serving for node in view.nodes)
    if view.synchronous and len(view.expected - view.never_leading) > 1 and not named:
        return Next(Do.WAIT, "no synchronous standby is named yet")
    return Next(Do.DONE)


def wait_ready(scope: PatroniScope, *, attempts: Attempts, words: Callable[[], str] = str) -> None:
    """Return once the cluster is `ready`; for `words` see `wait_until_decided`.

    Raises `NotReady` at once where PostgreSQL does not start with its settings.
    """

    def decide() -> Next:
        following = attempts.ask(lambda: ready(scope))
        if following.do is Do.WAIT:
            attempts.check()
        return following

    wait_until_decided(
        decide,
        what=f"Patroni cluster {scope.name}",
        deadline=FIRST_START_SECONDS,
        interval=BOOTSTRAP_INTERVAL,
        words=words,
        progress=work.of_scope(scope),
    )


def log_in_again(platform: Platform, scope: PatroniScope, *, has_leader: bool) -> None:
    """Restart each Patroni that cannot use an etcd that lost its data; the leader's comes first.

    etcd 3.5 answers an old login only when its log is as long as the former one was (`indexWaiter`
    in its auth/simple_token.go), and Patroni makes a new one only when etcd refuses the old.
    Nor does Patroni use an etcd whose raft term is lower than one that it has seen.
    """
    first = {name: one.dcs_last_seen for name, one in _answers(scope).items()}
    stuck = set(first)

    def none_stuck() -> bool:
        now = _answers(scope)
        stuck.difference_update(name for name in now if now[name].dcs_last_seen != first.get(name))
        return not stuck

    with suppress(NotReady):
        what = "Patroni to use the new etcd"
        wait(none_stuck, deadline=_LOST_ROUNDS * _round(scope), what=what, interval=(0.25, 1.0))
    answers = _answers(scope)
    primaries = {name for name, status in answers.items() if status.role == "primary"}
    for machine in (*sorted(stuck & primaries), *sorted(stuck - primaries)):
        _restart_patroni_alone(platform, machine)
        if has_leader:
            wait_serving(scope, scope.members[machine].name)


def _restart_patroni_alone(platform: Platform, machine: str) -> None:
    """A Patroni that is asked to end stops PostgreSQL. One that is killed is started beside it."""
    breaking = platform.breaking()
    found = [one.identity for one in breaking.processes(machine) if one.name == "patroni"]
    if found:
        breaking.signal(machine, found, signal.SIGKILL)
    else:
        platform.restart(machine, "patroni")


def _answers(scope: PatroniScope) -> dict[str, NodeStatus]:
    found = together(status_of, scope.members)
    return {name: one for name, one in found.items() if one is not None}


def _round(scope: PatroniScope) -> float:
    """Seconds that a round of Patroni's loop takes at most while etcd does not answer."""
    settings = scope.first.settings
    return float(settings.get("loop_wait", 10)) + float(settings.get("retry_timeout", 10))


def wait_serving(
    scope: PatroniScope,
    name: str,
    deadline: float = STREAM_SECONDS,
    *,
    words: Callable[[], str] = str,
    or_failed: bool = False,
) -> None:
    """Return once that member leads or streams; for `words` see `wait_until_decided`."""

    def decide() -> Next:
        view = patroni_view.look(scope)
        node = view.node(name) if view else None
        if node and (node.serving or (or_failed and node.failed)):
            return Next(Do.DONE)
        return Next(Do.WAIT, "it does not stream yet" if view else "no answer")

    what = f"{name} of Patroni cluster {scope.name}"
    wait_until_decided(
        decide, what=what, deadline=deadline, words=words, progress=work.of_scope(scope)
    )


def switch_over(scope: PatroniScope, leader: str, candidate: str, *, stops: bool = False) -> None:
    """Switch over; return once the old leader streams from the new one, or fails to.

    An old leader that `stops` next need not come back before: a Patroni whose Python was replaced
    under it cannot start PostgreSQL until its own restart.
    """
    hand_over(scope, leader, candidate, needs_commit=not stops)
    try:
        wait_serving(scope, leader, _REJOIN_SECONDS if stops else BOOTSTRAP_SECONDS, or_failed=True)
    except NotReady:
        if not (stops and _others_serve(scope, leader)):
            raise
    else:
        slots.after_switchover(scope, leader)


def _others_serve(scope: PatroniScope, name: str) -> bool:
    view = patroni_view.look(scope)
    return bool(view and view.leader and not view.trouble(but=name))


def confirm_leader(scope: PatroniScope, name: str, leader: str | None) -> None:
    """Raise `NotReady` unless the `leader` under which that member was allowed to stop still leads.

    After a failover, the member may be the leader, or the last standby that confirms commits.
    """
    if leader is None:
        return
    now = latest(
        partial(patroni_view.leader, scope), bool, deadline=_round(scope), interval=(0.2, 1.0)
    )
    if now != leader:
        raise NotReady(f"{leader} no longer leads, so {name} was not stopped", hint=HINT)


def restart_member(scope: PatroniScope, name: str, leader: str | None = None) -> None:
    """Restart that member's PostgreSQL if a restart is pending; return once it serves.

    Also returns when it clearly does not start: `rolling_restart` decides what to do then. For
    `leader` see `confirm_leader`.
    """
    client = _api(scope, name)
    status = client.status()
    if status.failed:
        start_failed(scope, name)
        return
    if status.pending_restart:
        machine = scope.machine_of(name) or name
        try:
            if status.role == "replica":
                work.write_checkpoint(machine, scope.members[machine], scope.folders.get(machine))
                with drained(scope, name):
                    confirm_leader(scope, name, leader)
                    client.restart(timeout=RESTART_SECONDS, only_pending=True)
            else:
                confirm_leader(scope, name, leader)
                restart_leader(scope, machine)
        except ClientError:
            # It may have ended at once, or still be starting.
            status = client.status()
            if status.state == "running" and status.pending_restart:
                raise
    _wait_back(scope, name)


def start_failed(scope: PatroniScope, name: str) -> None:
    """Start a PostgreSQL that stopped by itself; return once it serves, or its time is up.

    Patroni applies new settings at the end of a round, and tries once with the old ones.
    """
    client = _api(scope, name)
    deadline = 3.0 * float(scope.first.settings.get("loop_wait", 10)) + START_SECONDS

    def again() -> bool:
        with suppress(ClientError):
            if client.status().failed:
                client.restart(timeout=RESTART_SECONDS)
        return patroni_view.serves(scope, name)

    with suppress(NotReady):
        wait(
            again,
            deadline=deadline,
            what=f"{name} to start",
            interval=(0.5, 1.0),
            progress=work.of_scope(scope),
        )


def wait_back(scope: PatroniScope, name: str, words: Callable[[], str]) -> None:
    """Return once a member whose Patroni was restarted serves again.

    Raises `NotReady` with `words` if its PostgreSQL does not start, also after further attempts.
    """
    _wait_back(scope, name)
    node = patroni_view.node_of(scope, name)
    if node is not None and node.failed:
        start_failed(scope, name)
        if not patroni_view.serves(scope, name):
            raise NotReady(f"its PostgreSQL does not start: {words() or 'see its log'}")


def _api(scope: PatroniScope, name: str) -> PatroniClient:
    machine = scope.machine_of(name)
    if machine is None:
        raise NotReady(f"{name} is not a member of Patroni cluster {scope.name} that is known")
    return api(scope.members[machine])


def _wait_back(scope: PatroniScope, name: str) -> None:
    """Return once a restarted member serves, or has failed to start."""
    wait_serving(scope, name, BOOTSTRAP_SECONDS, or_failed=True)


def roll(
    platform: Platform,
    scope: PatroniScope,
    joining: frozenset[str] = frozenset(),
    *,
    standbys_only: bool = False,
) -> Steps:
    """Restart the members that need it: one at a time, while all others serve.

    `joining` members count as soon as they serve. If a member does not come back, the former
    settings are put back, and `NotReady` says why, in PostgreSQL's words.
    """
    what = f"Patroni cluster {scope.name}"
    done: dict[str, int] = {}
    yield from slots.keep(scope)
    while True:
        decide = partial(_roll, scope, joining, done, standbys_only=standbys_only)
        following = yield from decided(decide, what=what, hint=HINT, progress=work.of_scope(scope))
        if following.do is Do.DONE:
            return
        if following.do is Do.UNDO:
            yield from _undo(platform, scope, following.member)
        done[following.member] = done.get(following.member, 0) + 1
        if done[following.member] > ATTEMPTS:
            raise NotReady(
                f"{following.member} still waits for a restart after {ATTEMPTS} restarts",
                hint="see the member's log for the parameter it does not take",
            )
        yield _step(scope, following)


def _roll(
    scope: PatroniScope, joining: frozenset[str], tried: Collection[str], *, standbys_only: bool
) -> Next:
    view = patroni_view.look(scope)
    if view is None:
        return Next(Do.WAIT, "no member answers")
    absent = joining - {node.name for node in view.nodes if node.serving}
    view = replace(view, expected=view.expected - absent)
    return rolling_restart.roll(view, tried, standbys_only=standbys_only)


def _undo(platform: Platform, scope: PatroniScope, name: str) -> Steps:
    """Put the former settings back for a member that does not start; raises `NotReady`."""
    machine = scope.machine_of(name) or name
    words = server_log.why_it_ended(server_log.read(platform, machine, "patroni"))
    config = patroni_view.config(scope) or {}
    now, former = settings.parameters(config), settings.former(config)
    why = "; ".join(words) or "its log does not say why"
    if not former:
        raise NotReady(f"PostgreSQL of {name} does not start again: {why}", hint=HINT)
    changed = ", ".join(f"{key}: {now.get(key, 'its default')}" for key in former)
    yield Step(
        f"restore the former settings, since PostgreSQL of {name} does not start: {why}",
        partial(settle, scope, settings.undoing(config)),
    )
    start = partial(start_failed, scope, name)
    yield Step(f"start PostgreSQL of {name} with them", start, holds=(machine,))
    is_back = patroni_view.serves(scope, name)
    back = "runs again with the former settings"
    raise NotReady(
        f"PostgreSQL of {name} does not start with {changed}: {why}; "
        f"it {back if is_back else 'does not start with the former settings either'}",
        hint="correct it in the stack file and run `pgstead up` again; "
        f"`pgstead logs` shows all that {machine} said",
    )


def _step(scope: PatroniScope, following: Next, *, stops: bool = False) -> Step:
    if following.do is Do.SWITCHOVER:
        successor = following.candidate or "another member"
        which = f", which {following.reason}" if following.reason else ""
        return Step(
            f"switch over from {following.member} to {successor}{which}",
            partial(switch_over, scope, following.member, following.candidate, stops=stops),
            holds=WHOLE_CLUSTER,
        )
    leader = patroni_view.leader(scope)
    machine = scope.machine_of(following.member) or following.member
    why = f" ({following.reason})" if following.reason else ""
    return Step(
        f"restart PostgreSQL of {following.member}{why}",
        partial(restart_member, scope, following.member, leader),
        holds=WHOLE_CLUSTER if leader in (None, following.member) else (machine,),
    )


def make_way(
    scope: PatroniScope,
    name: str,
    *,
    keeps_leading: bool = False,
    preferred: frozenset[str] = frozenset(),
) -> Steps:
    """Steps until that member may be stopped for a moment; see `rolling_restart.disturb`."""

    def decide() -> Next:
        view = patroni_view.look(scope)
        view = view and replace(view, preferred=preferred)
        return rolling_restart.disturb(view, name, keeps_leading=keeps_leading)

    yield from _until_go(scope, f"stopping {name}", decide)


def make_rest(scope: PatroniScope, name: str, preferred: frozenset[str] = frozenset()) -> Steps:
    """Steps until that member may be stopped for any length of time; see `rolling_restart.rest`."""

    def decide() -> Next:
        view = patroni_view.look(scope)
        return rolling_restart.rest(view and replace(view, preferred=preferred), name)

    yield from _until_go(scope, f"stopping {name}", decide)


def make_gone(
    scope: PatroniScope,
    leaving: PatroniMember,
    former: Mapping[str, PatroniMember] = MappingProxyType({}),
    preferred: frozenset[str] = frozenset(),
) -> Steps:
    """Steps until a member that has left the scope may be stopped for good.

    `former` are all that have left it, by name.
    """
    expected = frozenset(member.name for member in scope.members.values())
    everyone = replace(scope, members={**scope.members, **former, leaving.name: leaving})

    def decide() -> Next:
        view = patroni_view.look(everyone, expected=expected)
        return rolling_restart.remove(view and replace(view, preferred=preferred), leaving.name)

    yield from _until_go(everyone, f"removing {leaving.name}", decide)


def _until_go(scope: PatroniScope, what: str, decide: Callable[[], Next]) -> Steps:
    yield from slots.keep(scope)
    while True:
        following = yield from decided(decide, what=what, hint=HINT, progress=work.of_scope(scope))
        if following.do is Do.GO:
            return
        yield _step(scope, following, stops=True)


patch = patch_config


def settle(scope: PatroniScope, undoing: Mapping[str, Any]) -> None:
    """Send the last patch of a parameter change, and wait until members have seen it."""
    patch_config(scope, undoing)
    with suppress(NotReady):
        wait(
            lambda: settings.FORMER not in (patroni_view.config(scope) or {}),
            deadline=2.0 * float(scope.first.settings.get("loop_wait", 10)),
            what="members to read their settings",
        )


def flush(platform: Platform, members: Mapping[str, PatroniMember], title: str) -> Steps:
    """Write to disk, on all machines at once, the data folders that were filled without fsync.

    `members` are by machine.
    """
    unsynced = {machine: m.sync_path for machine, m in members.items() if m.sync_path}
    if unsynced:
        yield Step(title, partial(_sync, platform, unsynced))


def _sync(platform: Platform, folders: Mapping[str, str]) -> None:
    for machine, folder in folders.items():
        reach = platform.reach(machine)
        argv, what = as_user("postgres", ["sync", "-f", path(folder)]), f"the data of {machine}"
        done = run_patiently(reach, argv, path(folder), what=what, stage=WRITING)
        done.check(f"{machine}: `sync -f {real_path(reach, folder)}`", error=NotReady)
