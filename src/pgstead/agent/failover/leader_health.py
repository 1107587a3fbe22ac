"""A standby's judgement of the leader of one term: is it dead, sick, or only busy?"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping

from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.load import BUSY_SECONDS, COMMIT_SECONDS
from pgstead.agent.failover.probes import (
    SLOW_DISK_SECONDS,
    CommitProbe,
    ConnectionProbe,
    DiskProbe,
    LeaderProbe,
    OwnProbe,
    PeerProbe,
)


class LeaderHealth:
    """Starts its probes at once. `since` is when this agent began to listen to the leader.

    `lease` is Patroni's `ttl`.
    """

    def __init__(
        self, address: str, own: OwnProbe, disk: DiskProbe, stall: float, since: float
    ) -> None:
        self.address, self.since, self.lease = address, since, 0.0
        self._own, self._disk, self._stall = own, disk, stall
        self._sign_of_load: object = None
        self._busy_at = -math.inf
        self._answers = LeaderProbe(own.member, address, stall / 5)
        self._commits = CommitProbe(own.member, address, own)
        self._connections = ConnectionProbe(own.member, address)
        self._peers: dict[str, PeerProbe] = {}
        for probe in (self._answers, self._commits, self._connections):
            probe.start()

    @property
    def has_answered(self) -> bool:
        return self._answers.answered

    def unanswered_for(self, now: float) -> float:
        """Seconds for which the current question has had no answer, whatever the cause."""
        return self._answers.silence(now)

    def hear_of_load(self, report: Mapping[str, object], now: float) -> None:
        """Take the report of the leader's agent; it is empty if that agent's lease has ended."""
        if report and (sign := report.get("busy")) != self._sign_of_load:
            self._sign_of_load, self._busy_at = sign, now if sign else -math.inf

    def silent_for(self, now: float) -> float:
        """Seconds without an answer, a message in the stream of WAL, or a sign of its kernel.

        A leader that never answered this agent is not silent: a firewall may be in between.
        """
        if not self.has_answered:
            return 0.0
        own, kernel = self._own, self._answers.session.kernel_silence(now)
        heard = max(own.received, self.since)
        return min(self.unanswered_for(now), kernel, now - heard, own.steady(now))

    def stalled_for(self, now: float) -> float:
        """Seconds for which a new client could not have committed.

        A slow disk still delivers some WAL. The time counts only while this member could do better:
        its own disk works, and it could replicate with another standby. Nor does it count while
        the leader is busy, unless it answers other questions at once: then load is not the cause.
        """
        waited = self.commit_waits_for(now)
        if self._is_busy(now, waited):
            waited = min(waited, self._answers.prompt_for(now), self._connections.prompt_for(now))
        peers_work = max((peer.good_for(now) for peer in self._peers.values()), default=0.0)
        return min(waited, self._disk.good_for(now), peers_work)

    def _is_busy(self, now: float, waited: float) -> bool:
        """Its agent knows best, but may starve too. The server's own word counts for one lease.

        While no WAL arrives, no load explains a commit that waits for longer, nor a large answer
        that is missing while small ones come.
        """
        commit_waits = min(self._commits.silence(now), now - self._own.advanced)
        loses_large = self._answers.has_overtaken(self._commits.large_asked)
        if commit_waits > (COMMIT_SECONDS if loses_large else self.lease):
            return False
        takes_its_word = waited < self.lease and self._sign_of_load != 0
        signs = (self._busy_at, self._answers.crowded_at if takes_its_word else -math.inf)
        return now - max(signs) < self._stall + BUSY_SECONDS

    def ask_peers(
        self, member: LocalMember, addresses: Collection[str], login: dict[str, str], now: float
    ) -> None:
        """Ask the other standbys for as long as a commit waits."""
        wanted = set(addresses) if self.commit_waits_for(now) > SLOW_DISK_SECONDS else set()
        for address in self._peers.keys() - wanted:
            self._peers.pop(address).ended = True
        for address in wanted - self._peers.keys():
            self._peers[address] = PeerProbe(member, address, login)
            self._peers[address].start()

    def end(self) -> None:
        for probe in (self._answers, self._commits, self._connections, *self._peers.values()):
            probe.ended = True

    def commit_waits_for(self, now: float) -> float:
        """Seconds for which a connection has waited, or a statement without any WAL."""
        unanswered = self.unanswered_for(now) if self.has_answered else 0.0
        committing = min(max(self._commits.silence(now), unanswered), now - self._own.advanced)
        connecting = self._connections.silence(now) if self._connections.answered else 0.0
        return min(max(committing, connecting), now - self.since)
