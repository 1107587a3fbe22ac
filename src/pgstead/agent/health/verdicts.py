"""Whether one machine's server serves, and its state in words. Pure."""

from __future__ import annotations

from typing import NamedTuple

from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.health.facts import (
    NO_ANSWER,
    NOT_ASKED,
    BalancerAnswer,
    EtcdAnswer,
    Listing,
    MachineFacts,
    PatroniAnswer,
    Unknown,
    has_failed,
)

SILENT = "does not answer"
POOLER_IS_SILENT = "its connection pooler does not answer"
STOPPED = "stopped"
NO_WRITES = "takes no writes"
NO_SPACE = "no space"
NO_STREAM = "it does not stream"
WITHOUT_ETCD = ", without etcd"


class Verdict(NamedTuple):
    """It `is_silent` if its server or its pooler did not answer."""

    state: str
    healthy: bool = False
    reason: str = ""
    is_silent: bool = False


def verdict(machine: MachineFacts) -> Verdict:
    """By its server's answer, and then by what its host knows."""
    by_answer, cause = _by_answer(machine), machine.cause
    if cause is None or (by_answer.healthy and not cause.is_down):
        return by_answer
    return by_answer._replace(
        state=cause.state or by_answer.state,
        healthy=False,
        reason=cause.reason or ("" if cause.state else by_answer.reason),
    )


def _by_answer(machine: MachineFacts) -> Verdict:  # noqa: PLR0911 - one for each answer
    answer = machine.answer
    if isinstance(answer, Unknown) and has_failed(answer):
        return Verdict(SILENT, reason="" if answer == NO_ANSWER else answer.because, is_silent=True)
    if has_failed(machine.pooler):
        return Verdict(POOLER_IS_SILENT, is_silent=True)
    if isinstance(answer, EtcdAnswer):
        state = "healthy" if answer.healthy else NO_SPACE if answer.no_space else "unhealthy"
        return Verdict(state, answer.healthy, answer.reason)
    if isinstance(answer, BalancerAnswer) and answer.primaries not in (1, NOT_ASKED):
        return Verdict(f"{answer.primaries} servers take writes")
    if IS_WHOLE:
        if machine.listing != NOT_ASKED:
            return _as_listed(machine.patroni if machine.answers else None, machine.listing)
    if isinstance(answer, PatroniAnswer):
        return _of_member(
            answer,
            "streaming" if answer.streams else answer.state,
            serves=answer.leads or answer.streams,
        )
    return Verdict("running", healthy=True)


def _as_listed(own: PatroniAnswer | None, listing: Listing | Unknown) -> Verdict:
    """Etcd still lists a member that died a moment ago as healthy, so the member must agree."""
    if isinstance(listing, Unknown):
        return Verdict((own.state if own else "unknown") + WITHOUT_ETCD)
    if listing.awaits_promotion:
        return Verdict(NO_WRITES)
    return _of_member(own, listing.state, serves=listing.serves)


def _of_member(own: PatroniAnswer | None, state: str, *, serves: bool) -> Verdict:
    """Patroni says `unknown` if its query fails while it takes the server for running."""
    if own and own.state != "running":
        return Verdict(SILENT if own.state == "unknown" else own.state)
    return Verdict(state, serves, NO_STREAM if state == "running" and not serves else "")
