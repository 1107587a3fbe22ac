"""The one way in which a leader hands over its role, or is restarted, on purpose.

Everything that takes long is done while clients still work. The part during which they wait runs on
the leader's machine (`agent/handover/main.py`), so that it depends neither on this process nor on
its distance. Where that cannot be, Patroni does that part, which takes some seconds.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from pgstead import debug_log
from pgstead.agent.common.progress import Amount
from pgstead.agent.daemon.keys import FENCED_NOTE
from pgstead.agent.failover.cluster import FOLLOWS
from pgstead.agent.failover.probes import TRIAL_COMMIT
from pgstead.agent.postgres.collations import collations_rank
from pgstead.agent.postgres.standby_settings import MEMBER_NAME
from pgstead.clients.patroni import GOES_ON, HANDING_OVER
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters import work
from pgstead.clusters.drain import drained
from pgstead.clusters.groups import PatroniScope, api
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.cache import warm_cache
from pgstead.clusters.patroni.horizon import catalog_kept
from pgstead.clusters.patroni.rolling_restart import PAUSED, Node, View
from pgstead.clusters.pooler.pause import paused, settings_of, wait_left
from pgstead.clusters.postgres.replay import unhindered
from pgstead.clusters.postgres.transactions import (
    Awaited,
    describe_transaction,
    wait_for_transactions,
)
from pgstead.errors import ClientError, Interrupted, NotReady, PgsteadError
from pgstead.machine import path
from pgstead.membership import LoadBalancer, PatroniMember, is_following
from pgstead.modules.parts.scripts import AGENT_NOTES
from pgstead.modules.patroni_server.machine import HANDOVER
from pgstead.parallel import together
from pgstead.reach.base import as_user
from pgstead.reach.work import LONGEST, call_patiently
from pgstead.redaction import redact
from pgstead.waiting import pause, wait, waiting_for

RESTART_SECONDS = 60

LEADER_SECONDS = 60.0
"""Without progress, for a new leader to take over."""

_ARCHIVE_SECONDS = 3.0
"""Without progress. A repository that is unavailable must not keep a leader in place."""

_REPLAY_SECONDS = 10.0
"""Without progress."""

_WARM_SECONDS = 10.0

_DECLINES = ("Switchover failed", "no good candidates have been found")
_NOT_FOUND = 127
"""The exit code of a shell that does not find a program."""

_ATTEMPTS = 5
"""Their pauses add up to 30 s, which is half the time that the successor's guard stays ready."""

_UNARCHIVED = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
_LAGS = f"""SELECT {MEMBER_NAME}, (pg_current_wal_flush_lsn() - replay_lsn)::int8,
  pg_current_wal_flush_lsn() - replay_lsn < 1048576 OR replay_lag < '0.5 s'
FROM pg_stat_replication WHERE replay_lsn IS NOT NULL"""  # noqa: S608 - made of constants
"""Each standby's bytes to replay, and whether that takes only a moment."""


@dataclass(frozen=True, slots=True)
class HandedOver:
    """The new leader, and the seconds from the clients' pause to its first commit.

    `ended` are the long transactions that did not end in time. `slower_since` is why it did not go
    the quick way. Both are in words.
    """

    leader: str
    seconds: float
    ended: tuple[str, ...] = ()
    slower_since: str = ""


def hand_over(
    scope: PatroniScope, leader: str, candidate: str = "", *, needs_commit: bool = True
) -> HandedOver:
    """Make the `candidate` the leader, or else the best standby. All are members' names.

    Raises `ClientError` if Patroni refuses, and `NotReady` if no other member takes over or, if it
    `needs_commit`, the new leader completes none.
    """
    machine = scope.machine_of(leader) or next(iter(scope.members))
    view = patroni_view.look(scope) or View((), frozenset())
    successor = candidate or _best(scope, machine, view)
    serving = {node.name for node in view.nodes if node.serving} - {leader, *view.never_leading}
    standbys = {name: member for name, member in scope.members.items() if member.name in serving}
    new_leader = partial(patroni_view.serving_leader, scope, but=leader)

    def by_patroni() -> None:
        with waiting_for(f"Patroni to switch over from {leader}", HANDING_OVER):
            try:
                api(scope.members[machine]).switchover(leader, candidate or None)
            except ClientError as error:
                if GOES_ON not in error.message and not new_leader():
                    raise

    def catch_up() -> None:
        _wait_replayed(scope, machine, serving - {successor}, successor, view.node_count)

    def switch() -> tuple[float, Mapping[str, Any], str]:
        with program.pausing_the_rest():
            began = time.monotonic()
            answer = program.run(by_patroni)
            if answer.get("leader") == leader:
                message = f"{successor} did not take over, and {leader} leads again"
                raise NotReady(message, hint=f"see `pgstead logs {successor}`")
            what, progress = f"{candidate or 'another member'} to lead", work.of_scope(scope)
            after = wait(new_leader, deadline=LEADER_SECONDS, what=what, progress=progress)
        return began, answer, after

    with catalog_kept(scope, standbys), ExitStack() as meanwhile:
        if successor:
            meanwhile.enter_context(drained(scope, successor))
            warm_cache(scope, leader, successor)
            with waiting_for(f"{successor} to open its databases", _WARM_SECONDS):
                _ask(scope, scope.machine_of(successor) or "", {"warm_seconds": _WARM_SECONDS})
        slots.wait_copied(scope)
        awaited = _prepare(scope, machine, standbys)
        meanwhile.enter_context(unhindered(scope))
        catch_up()
        request = {
            "successor": successor,
            "candidate": {"candidate": candidate} if candidate else {},
            "standbys": sorted(serving),
        }
        program = _Program(scope, machine, request, awaited.seconds_left, paused=view.paused)
        _get_ready(scope, standbys, successor, awaited.seconds_left)
        began, answer, after = _despite_declines(switch, catch_up, leader, successor)
        if needs_commit and not (answer.get("seconds") or program.follows):
            _commit(scope, after)
        seconds = answer.get("seconds") or time.monotonic() - began
    together(lambda balancer: wait_left(balancer, leader), scope.balancers)
    ended = [describe_transaction(leader, row) for row in answer.get("ended", ())]
    ended += awaited.readers if answer else awaited.still_open
    is_needed = view.synchronous and len(serving - {successor}) < view.node_count
    needed = f"commits needed {leader} as a standby" if is_needed and not program.follows else ""
    return HandedOver(after, seconds, tuple(ended), program.slower_since or needed)


class _Declined(ClientError):
    """Patroni found the successor unfit at that moment, and stopped nothing."""


def _despite_declines[T](
    switch: Callable[[], T], catch_up: Callable[[], None], leader: str, successor: str
) -> T:
    """Patroni checks a successor only once, and waits 2 s for its answer.

    A member that has just come back may stream before Patroni lists it among the voters.
    """
    for attempt in range(_ATTEMPTS):
        if attempt:
            with waiting_for(f"Patroni to accept {successor}", 2**attempt):
                pause(2**attempt)
            catch_up()
        with suppress(_Declined):
            return switch()
    raise ClientError(
        f"Patroni does not accept {successor} as the next leader, and {leader} still leads",
        hint=f"`pgstead status` or `pgstead logs {leader} patroni` says why",
    )


def restart_leader(scope: PatroniScope, machine: str) -> None:
    """Restart its PostgreSQL for pending settings, while its clients wait. Raises `ClientError`."""
    request = {"successor": "", "restart": {"timeout": RESTART_SECONDS, "restart_pending": True}}
    program = _Program(scope, machine, request, _prepare(scope, machine, {}).seconds_left)
    with program.pausing_the_rest():
        client = api(scope.members[machine])
        program.run(partial(client.restart, timeout=RESTART_SECONDS, only_pending=True))


def _best(scope: PatroniScope, machine: str, view: View) -> str:
    """Of the standbys that are equally fit to lead, one that has replayed most; empty for none."""
    lags: Mapping[str, int] = {}
    with suppress(ClientError), slots.as_superuser(scope, scope.members[machine]) as server:
        lags = _lags(server)

    def rank(node: Node) -> tuple[int, bool, int]:
        return collations_rank(node.collations), node.pending, lags.get(node.name, 0)

    candidates = view.candidates(view.expected)
    return min(candidates, key=rank).name if candidates else ""


def _lags(leader: PostgresClient) -> dict[str, int]:
    return {name: 0 if is_near else lag for name, lag, is_near in leader.rows(_LAGS)}


def _commit(scope: PatroniScope, leader: str) -> None:
    """Raises `NotReady`."""

    def commit() -> None:
        with slots.as_superuser(scope, scope.members[scope.machine_of(leader) or leader]) as server:
            server.unhurried()
            server.rows(TRIAL_COMMIT)

    what = f"the first commit of the new leader {leader}"
    try:
        call_patiently(commit, work.of_scope(scope), what=what, patience=LEADER_SECONDS)
    except NotReady as error:
        hint = "commits wait for a standby; `pgstead status` says why none follows"
        raise NotReady(error.message, hint=hint) from None


def _prepare(scope: PatroniScope, machine: str, standbys: Mapping[str, PatroniMember]) -> Awaited:
    """What a shutdown would wait for: the checkpoint, the archive, and long transactions."""
    leader = scope.members[machine]
    work.write_checkpoint(machine, leader, scope.folders.get(machine))
    with suppress(ClientError, NotReady), slots.as_superuser(scope, leader) as server:
        _wait_less(
            lambda: max(server.rows(_UNARCHIVED)[0][0] - 1, 0) << 24,
            "the archive to catch up",
            _ARCHIVE_SECONDS,
        )
    members = (leader, *standbys.values())
    return wait_for_transactions(
        {member.name: partial(slots.as_superuser, scope, member) for member in members}
    )


def _wait_replayed(
    scope: PatroniScope, machine: str, others: Collection[str], successor: str, needed: int
) -> None:
    """A standby is promoted, or confirms the new leader's commits, only once it has replayed all.

    Raises `NotReady` if the successor does not get there. Of the `others`, `needed` are enough.
    """
    with suppress(ClientError), slots.as_superuser(scope, scope.members[machine]) as server:

        def behind(names: Collection[str], count: int) -> int:
            lags = sorted(lag for name, lag in _lags(server).items() if name in names)
            return max(lags[:count], default=0)

        with suppress(NotReady):
            _wait_less(partial(behind, others, needed), "the standbys to replay", _REPLAY_SECONDS)
        try:
            _wait_less(partial(behind, {successor}, 1), f"{successor} to replay", _REPLAY_SECONDS)
        except NotReady as error:
            hint = "the leader has not changed; `pgstead status` shows the standbys' lag"
            raise NotReady(error.message, hint=hint) from None


def _wait_less(left: Callable[[], int], what: str, seconds: float) -> None:
    """Wait until no bytes are `left`. Raises `NotReady` once they do not become fewer."""
    first = left()

    def progress() -> Iterator[Amount]:
        yield Amount("WAL", max(first - left(), 0), first)

    if first:
        wait(lambda: not left(), deadline=seconds, what=what, progress=progress)


def _get_ready(
    scope: PatroniScope, standbys: Mapping[str, PatroniMember], successor: str, seconds: float
) -> None:
    """Start the successor's guard. For a minute, no standby waits for an answer of the archive."""

    def get_ready(machine: str) -> None:
        if folder := scope.folders.get(machine):
            with suppress(PgsteadError):
                note = path(f"{AGENT_NOTES}/{FENCED_NOTE}")
                folder.reach().run(as_user("postgres", ["touch", note]))
        if standbys[machine].name == successor:
            _ask(scope, machine, {"guard_seconds": seconds + LEADER_SECONDS})

    together(get_ready, {machine: machine for machine in standbys})


class _Program:
    """The handover's program on the leader's machine, if it has one and can use it.

    Long transactions get the `seconds`. A cluster that `follows` another has no shutdown checkpoint
    by which to hand over, and a Patroni that is `paused` does not promote whoever has the key.
    """

    def __init__(
        self,
        scope: PatroniScope,
        machine: str,
        request: Mapping[str, Any],
        seconds: float,
        *,
        paused: bool = False,
    ) -> None:
        self._scope, self._machine, self._seconds = scope, machine, seconds
        self.follows = is_following(patroni_view.config(scope) or {})
        balancers = {**scope.balancers, **scope.poolers}
        trial: Mapping[str, Any]
        failures: list[str] = []
        if self.follows or paused:
            trial = {"refused": FOLLOWS if self.follows else PAUSED}
        elif "standbys" in request and not request["successor"]:
            trial = {"refused": "no standby is known to be able to take over"}
        else:
            places = _places(balancers, scope.poolers)
            asked = {**request, "balancers": places, "trial": True}
            trial = _ask(scope, machine, asked, failed=failures.append)
        self._is_usable = "poolers" in trial
        reached = {name: balancers[name] for name in trial.get("haproxies", ())}
        rest = {k: m for k, m in scope.poolers.items() if k not in trial.get("poolers", ())}
        answers = settings_of(replace(scope, poolers=rest))
        self._rest = {name: pooler for name, pooler in rest.items() if answers.get(name)}
        self._request = {
            **request,
            "balancers": _places(reached, trial.get("poolers", ())),
            "transaction_seconds": 0 if self._rest else seconds,
            "login_seconds": 0 if self._rest else 1,  # the rest is paused until the program ends
        }
        lacks = ": ".join([f"pgstead cannot start the handover on {machine}", *failures])
        self.slower_since = "" if self._is_usable else trial.get("refused", lacks)
        if self._is_usable and self._rest:
            self.slower_since = f"{machine} cannot pause the pooler of {', '.join(self._rest)}"

    def pausing_the_rest(self) -> AbstractContextManager[None]:
        """Pause from here the poolers that the program cannot."""
        return paused(replace(self._scope, poolers=self._rest), self._seconds)

    def run(self, otherwise: Callable[[], None]) -> Mapping[str, Any]:
        """Its answer; empty if that got lost, or there is no program. Raises `ClientError`."""
        if not self._is_usable:
            otherwise()
            return {}
        answer = call_patiently(
            partial(_ask, self._scope, self._machine, self._request, LONGEST),
            work.of_scope(self._scope),
            what=f"{self._machine} to {'hand over' if self._request['successor'] else 'restart'}",
            patience=self._seconds + 3 * LEADER_SECONDS,
        )
        if "refused" in answer:
            kind = _Declined if answer["refused"].endswith(_DECLINES) else ClientError
            raise kind(f"{self._machine}: {answer['refused']}", hint="see `pgstead status`")
        return answer


def _places(balancers: Mapping[str, LoadBalancer], poolers: Collection[str]) -> list[object]:
    return [
        {
            "name": name,
            "address": balancer.address,
            "statistics_port": balancer.statistics_port,
            "pooler_port": balancer.pooler_port if name in poolers else None,
        }
        for name, balancer in balancers.items()
    ]


def _ask(
    scope: PatroniScope,
    machine: str,
    request: Mapping[str, Any],
    timeout: float = 20.0,
    *,
    failed: Callable[[str], None] = lambda _: None,
) -> Mapping[str, Any]:
    """The answer of the program on that machine. If there is none, `failed` gets the reason."""
    folder = scope.folders.get(machine)
    if not folder:
        return {}
    try:
        argv = as_user("postgres", [path(HANDOVER), json.dumps(request)])
        done = folder.reach().run(argv, timeout=timeout)
        with suppress(ValueError):
            return dict(json.loads(done.stdout))
        reason = (
            "it is missing; `pgstead up` installs it" if done.code == _NOT_FOUND else done.reason(1)
        )
    except Interrupted:
        raise
    except PgsteadError as error:
        reason = error.message
    debug_log.note(f"the handover's program on {machine} gave no answer: {reason}")
    failed(redact(reason))
    return {}
