"""A stack's cluster together with its other site, as far as that can be reached."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.sites import follows
from pgstead.clusters.postgres import jobs
from pgstead.clusters.promotion import PatroniSite, Seen
from pgstead.clusters.source.server import answers
from pgstead.errors import PgsteadError, SpecError, StateError
from pgstead.membership import POSTGRES_PORT, STANDBY_CLUSTER
from pgstead.operations.session import Session
from pgstead.operations.sites.discovery import open_other, scope_of
from pgstead.parallel import for_each


@dataclass(frozen=True)
class Pair:
    """`other` and its session are None for a URL, and for a stack that cannot be opened.

    `why_not` says why it cannot.
    """

    session: Session
    here: PatroniSite
    other_session: Session | None = None
    other: PatroniSite | None = None
    why_not: str = ""

    @property
    def other_name(self) -> str:
        """Its stack's name, or "the source"."""
        known = self.here.scope.first.other_site
        return known.name if known else "the source"

    @property
    def is_stack(self) -> bool:
        """Whether the other site is one of pgstead's."""
        known = self.here.scope.first.other_site
        return bool(known and known.stack_id)

    @property
    def has_parted(self) -> bool:
        """Whether the cluster has no other site any more, although it may still follow."""
        return self.here.scope.first.other_site is None

    def reversed(self) -> Pair:
        """As the other site sees it."""
        assert self.other_session is not None  # noqa: S101 - the caller has checked it
        assert self.other is not None  # noqa: S101
        return Pair(self.other_session, self.other, self.session, self.here)

    def look_across(self) -> Seen | None:
        """The other site; None unless it is a stack."""
        if self.other is not None:
            return self.other.look(everyone=True)
        return self.here.look_across() if self.is_stack else None

    def source_runs(self) -> bool:
        """Whether the other site takes writes; for a URL, whether any of its servers answers."""
        if (seen := self.look_across()) is not None:
            return bool(seen.writers)
        source = (patroni_view.config(self.here.scope) or {}).get(STANDBY_CLUSTER) or {}
        if not source.get("host"):
            return False
        port = source.get("port") or POSTGRES_PORT
        return any(for_each(lambda host: answers(host, port), source["host"].split(",")).values())


def has_site(session: Session) -> bool:
    """Whether the stack is paired with another stack."""
    known = scope_of(session).first.other_site if session.stack.cluster else None
    return bool(known and known.stack_id)


@contextmanager
def open_pair(session: Session, command: str, *, even_silent: bool = False) -> Iterator[Pair]:
    """Both sites, the other one locked for the command. Raises `SpecError` if there is none.

    A stack whose Patroni does not answer is opened only if `even_silent`: its lock would keep the
    user waiting for each lost host. One that answers and cannot be locked is busy: that is raised.
    """
    session.use_running()
    scope = scope_of(session) if session.stack.cluster else None
    if scope is None or not (scope.first.other_site or follows(scope) or jobs.is_held(scope)):
        raise SpecError(
            f"{session.stack.name} has no second site",
            hint="`cluster.postgres.follow` gives it one; `pgstead switchover` changes the leader"
            " within a cluster",
        )
    here = PatroniSite(session.stack.name, scope, session.platform)
    with ExitStack() as closing:
        pair = Pair(session, here)
        if pair.is_stack:
            why_not = _why_silent(session)
            if why_not and not even_silent:
                pair = Pair(session, here, why_not=why_not)
            else:
                try:
                    other = closing.enter_context(open_other(session, command))
                    pair = Pair(session, here, other, _partner(session, other))
                except PgsteadError as error:
                    closing.close()
                    if not why_not:
                        raise
                    pair = Pair(session, here, why_not=error.message)
        yield pair


def _partner(session: Session, other: Session) -> PatroniSite:
    other.use_running()
    scope = scope_of(other) if other.stack.cluster else None
    known = scope.first.other_site if scope else None
    if scope is None or known is None or known.stack_id != session.state.stack_id:
        raise StateError(
            f"{other.file} is not paired with {session.stack.name}",
            hint="run `pgstead up` with the file that has `follow`",
        )
    return PatroniSite(other.stack.name, scope, other.platform)


def _why_silent(session: Session) -> str:
    """Empty if the other site's Patroni answers."""
    try:
        with open_other(session) as other:
            other.use_running()
            runs = other.stack.cluster is not None and follows(scope_of(other)) is not None
    except PgsteadError as error:
        return error.message
    return "" if runs else "none of its members answers"
