"""The one way in which a leader hands over its role, or is restarted, on purpose.

Everything that takes long is done while clients still work. The part during which they wait runs on
the leader's machine (`agent/handover/main.py`), so that it depends neither on this process nor on
its distance. Where that cannot be, Patroni does that part, which takes some seconds.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from pgstead.agent.common.progress import Amount
from pgstead.agent.daemon.keys import FENCED_NOTE
from pgstead.clients.patroni import GOES_ON, HANDING_OVER
from pgstead.clusters import work
from pgstead.clusters.drain import drained
from pgstead.clusters.groups import PatroniScope, api
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.cache import warm_cache
from pgstead.clusters.patroni.rolling_restart import View
from pgstead.clusters.pooler.pause import paused, wait_left
from pgstead.clusters.postgres.replay import unhindered
from pgstead.clusters.postgres.transactions import wait_for_transactions
from pgstead.errors import ClientError, Interrupted, NotReady, PgsteadError
from pgstead.machine import path
from pgstead.membership import PatroniMember, is_following
from pgstead.modules.parts.scripts import AGENT_NOTES
from pgstead.modules.patroni_server.machine import HANDOVER
from pgstead.parallel import first_answer, together
from pgstead.reach.base import as_user
from pgstead.reach.work import LONGEST, call_patiently
from pgstead.waiting import wait, waiting_for

RESTART_SECONDS = 60

LEADER_SECONDS = 60.0
"""Without progress, for a new leader to take over."""

_ARCHIVE_SECONDS = 3.0
"""Without progress. A repository that is unavailable must not keep a leader in place."""

_REPLAY_SECONDS = 10.0
"""Without progress."""

_NEAR = 1 << 20
"""Bytes of WAL that a standby replays in a moment."""

_UNARCHIVED = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
_LAGS = """SELECT application_name, (pg_current_wal_flush_lsn() - replay_lsn)::int8
FROM pg_stat_replication WHERE replay_lsn IS NOT NULL"""


@dataclass(frozen=True, slots=True)
class HandedOver:
    """The new leader, and the seconds from the clients' pause to its first commit.

    `ended` are the long transactions that did not end in time, in words.
    """

    leader: str
    seconds: float
    ended: tuple[str, ...] = ()


def hand_over(scope: PatroniScope, leader: str, candidate: str = "") -> HandedOver:
    """Make the `candidate` the leader, or else the best standby. All are members' names.

    Raises `ClientError` if Patroni refuses, and `NotReady` if no other member takes over.
    """
    view = patroni_view.look(scope)
    able = [node.name for node in view.candidates(view.expected)] if view else []
    successor = candidate or next(iter(able), "")
    with drained(scope, successor) if successor else nullcontext():
        return _hand_over(scope, view, leader, candidate, successor)


def _hand_over(
    scope: PatroniScope, view: View | None, leader: str, candidate: str, successor: str
) -> HandedOver:
    machine = scope.machine_of(leader) or next(iter(scope.members))
    standbys = _standbys(scope, view)
    slots.wait_copied(scope)
    if successor:
        warm_cache(scope, leader, successor)
    ended, seconds_left = _prepare(scope, machine, standbys)
    request: dict[str, Any] = {
        "successor": successor,
        "candidate": {"candidate": candidate} if candidate else {},
        "standbys": [member.name for member in standbys.values()],
        "transaction_seconds": seconds_left,
    }

    def by_patroni() -> None:
        with waiting_for(f"Patroni to switch over from {leader}", HANDING_OVER):
            try:
                api(scope.members[machine]).switchover(leader, candidate or None)
            except ClientError as error:
                if GOES_ON not in error.message and not _new_leader(scope, leader):
                    raise

    with unhindered(scope):
        _wait_replayed(scope, machine, standbys, successor)

        def get_ready(standby: str) -> None:
            _spare_the_archive(scope, standby)
            if standbys[standby].name == successor:
                _ask(scope, standby, {"guard_seconds": seconds_left + LEADER_SECONDS})

        together(get_ready, {name: name for name in standbys})
        is_usual = successor in request["standbys"] and view is not None and not view.paused
        program = _Program(scope, machine, request, is_usual=is_usual)
        with paused(program.out_of_reach(), seconds_left):
            began = time.monotonic()
            answer = program.run(by_patroni)
            what, progress = f"{candidate or 'another member'} to lead", work.of_scope(scope)
            find = partial(_new_leader, scope, leader)
            after = wait(find, deadline=LEADER_SECONDS, what=what, progress=progress)
            seconds = answer.get("seconds") or time.monotonic() - began
    together(lambda balancer: wait_left(balancer, leader), scope.balancers)
    return HandedOver(after, seconds, ended)


def restart_leader(scope: PatroniScope, machine: str) -> None:
    """Restart its PostgreSQL for pending settings, while its clients wait. Raises `ClientError`."""
    _, seconds_left = _prepare(scope, machine, {})
    request = {
        "successor": "",
        "restart": {"timeout": RESTART_SECONDS, "restart_pending": True},
        "transaction_seconds": seconds_left,
    }
    restart = partial(
        api(scope.members[machine]).restart, timeout=RESTART_SECONDS, only_pending=True
    )
    program = _Program(scope, machine, request, is_usual=True)
    with paused(program.out_of_reach(), seconds_left):
        program.run(restart)


def _standbys(scope: PatroniScope, view: View | None) -> dict[str, PatroniMember]:
    """Those that stream, by machine."""
    names = {node.name for node in view.nodes if node.serving and not node.leader} if view else ()
    return {machine: member for machine, member in scope.members.items() if member.name in names}


def _new_leader(scope: PatroniScope, former: str) -> str | None:
    """Another member, once it says itself that it leads."""

    def leads(member: PatroniMember) -> str | None:
        with suppress(ClientError):
            return member.name if api(member).has_taken_over() else None
        return None

    return first_answer(leads, {k: m for k, m in scope.members.items() if m.name != former})


def _prepare(
    scope: PatroniScope, machine: str, standbys: Mapping[str, PatroniMember]
) -> tuple[tuple[str, ...], float]:
    """Gives the transactions that are still open, and the seconds that are left for others."""
    leader = scope.members[machine]
    work.write_checkpoint(machine, leader, scope.folders.get(machine))
    with suppress(ClientError, NotReady), slots.as_superuser(scope, leader) as server:
        _wait_less(
            lambda: max(server.rows(_UNARCHIVED)[0][0] - 1, 0) << 24,
            "the archive to catch up",
            _ARCHIVE_SECONDS,
        )
    members = (leader, *standbys.values())
    awaited = wait_for_transactions(
        {member.name: partial(slots.as_superuser, scope, member) for member in members}
    )
    return awaited.still_open, awaited.seconds_left


def _wait_replayed(
    scope: PatroniScope, machine: str, standbys: Mapping[str, PatroniMember], successor: str
) -> None:
    """A standby is promoted, or confirms the new leader's commits, only once it has replayed all.

    Raises `NotReady` if the successor does not get there. One of the others is enough.
    """
    others = {member.name for member in standbys.values()} - {successor}
    with suppress(ClientError), slots.as_superuser(scope, scope.members[machine]) as server:

        def behind(names: set[str]) -> int:
            lags = (lag for name, lag in server.rows(_LAGS) if name in names)
            return max(min(lags, default=0) - _NEAR, 0)

        with suppress(NotReady):
            _wait_less(partial(behind, others), "a standby to replay", _REPLAY_SECONDS)
        try:
            _wait_less(partial(behind, {successor}), f"{successor} to replay", _REPLAY_SECONDS)
        except NotReady as error:
            hint = "the leader has not changed; try again when there are fewer writes"
            raise NotReady(error.message, hint=hint) from None


def _wait_less(left: Callable[[], int], what: str, seconds: float) -> None:
    """Wait until no bytes are `left`. Raises `NotReady` once they do not become fewer."""
    first = left()

    def progress() -> Iterator[Amount]:
        yield Amount("WAL", max(first - left(), 0), first)

    if first:
        wait(lambda: not left(), deadline=seconds, what=what, progress=progress)


def _spare_the_archive(scope: PatroniScope, machine: str) -> None:
    """For a minute, that standby asks the archive for nothing: writes would wait for the answer."""
    if folder := scope.folders.get(machine):
        with suppress(PgsteadError):
            folder.reach().run(as_user("postgres", ["touch", path(f"{AGENT_NOTES}/{FENCED_NOTE}")]))


class _Program:
    """The handover's program on the leader's machine, if it has one and can use it.

    A cluster that follows another has no shutdown checkpoint by which to hand over.
    """

    def __init__(
        self, scope: PatroniScope, machine: str, request: Mapping[str, Any], *, is_usual: bool
    ) -> None:
        self._scope, self._machine = scope, machine
        balancers = [
            {
                "name": name,
                "address": balancer.address,
                "statistics_port": balancer.statistics_port,
                "pooler_port": balancer.pooler_port if name in scope.poolers else None,
            }
            for name, balancer in {**scope.balancers, **scope.poolers}.items()
        ]
        self._request = {**request, "balancers": balancers}
        is_usable = is_usual and not is_following(patroni_view.config(scope) or {})
        trial = _ask(scope, machine, {**self._request, "trial": True}) if is_usable else {}
        self._poolers = trial.get("poolers")

    def out_of_reach(self) -> PatroniScope:
        """The scope with only those poolers that have to be paused from here."""
        poolers = self._scope.poolers.items()
        left = {name: pooler for name, pooler in poolers if name not in (self._poolers or ())}
        return replace(self._scope, poolers=left)

    def run(self, otherwise: Callable[[], None]) -> Mapping[str, Any]:
        """Its answer; empty if that got lost, or there is no program. Raises `ClientError`."""
        if self._poolers is None:
            otherwise()
            return {}
        answer = call_patiently(
            partial(_ask, self._scope, self._machine, self._request, LONGEST),
            work.of_scope(self._scope),
            what=f"{self._machine} to {'hand over' if self._request['successor'] else 'restart'}",
            patience=self._request["transaction_seconds"] + 3 * LEADER_SECONDS,
        )
        if "refused" in answer:
            raise ClientError(f"{self._machine}: {answer['refused']}", hint="see `pgstead status`")
        return answer


def _ask(
    scope: PatroniScope, machine: str, request: Mapping[str, Any], timeout: float = 20.0
) -> Mapping[str, Any]:
    """The answer of the program on that machine; empty if there is none."""
    try:
        if folder := scope.folders.get(machine):
            argv = as_user("postgres", [path(HANDOVER), json.dumps(request)])
            return dict(json.loads(folder.reach().run(argv, timeout=timeout).stdout))
    except Interrupted:
        raise
    except (PgsteadError, ValueError):
        pass
    return {}
