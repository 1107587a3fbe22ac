"""A standby's judgement of the leader of one term: is it silent, and can clients commit?"""

from __future__ import annotations

from collections.abc import Collection

from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.probes import (
    SLOW_DISK_SECONDS,
    CommitProbe,
    ConnectionProbe,
    DiskProbe,
    LeaderProbe,
    OwnProbe,
    PeerProbe,
)

COMMIT_SECONDS = 5.0
"""How much longer than `stall` a leader that answers may send no WAL, or take no connection."""


class LeaderHealth:
    """Starts its probes at once. `since` is when this agent began to listen to the leader."""

    def __init__(
        self, address: str, own: OwnProbe, disk: DiskProbe, stall: float, since: float
    ) -> None:
        self.address, self.since = address, since
        self._own, self._disk = own, disk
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

    def silent_for(self, now: float) -> float:
        """Seconds without an answer and without a message in the stream of WAL.

        A leader that never answered this agent is not silent: a firewall may be in between.
        """
        if not self.has_answered:
            return 0.0
        own = self._own
        return min(self.unanswered_for(now), now - own.received, now - self.since, own.steady(now))

    def stalled_for(self, now: float) -> float:
        """Seconds for which a new client could not have committed.

        A slow disk still delivers some WAL. The time counts only while this member could do better:
        its own disk works, and it could replicate with another standby.
        """
        peers_work = max((peer.good_for(now) for peer in self._peers.values()), default=0.0)
        return min(self.commit_waits_for(now), self._disk.good_for(now), peers_work)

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
        """Seconds for which a connection has waited, or the trial commit without any WAL."""
        committing = min(self._commits.silence(now), now - self._own.advanced)
        connecting = self._connections.silence(now) if self._connections.answered else 0.0
        return min(max(committing, connecting), now - self.since)
