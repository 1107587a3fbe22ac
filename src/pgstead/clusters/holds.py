"""A command's key in etcd, on a short lease, which keeps the agents from acting.

etcd may be down, not made yet, or replaced meanwhile. The command goes on regardless, and the key
is put whenever that is possible.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from pgstead.clients.etcd import EtcdClient, EtcdError, encoded
from pgstead.errors import ClientError

LEASE = 10
"""Seconds after which the agents are free again if the command is killed."""

EVERY = 1.0
"""Seconds between two renewals, and so the longest that a lost key stays away."""

PATIENCE = 1.5
"""Seconds that a command waits for an etcd that is silent, before its work and after it."""

REVOKING = (0.5, 0.5, 1.0, 3.0)
"""The timeouts of the attempts to end a lease. A request is lost if etcd's leader has just died."""


@contextmanager
def held(
    client: EtcdClient, key: str, value: str, *, expected: bool = True
) -> Iterator[Callable[[str], None]]:
    """Keep that key while the context lasts; gives a function that changes its value.

    An etcd that is not `expected` is not waited for.
    """
    hold = _Hold(key, value, len(client.endpoints))
    for host, port in client.endpoints:
        member = client.at(host, port)
        threading.Thread(target=hold.keep, args=(member,), name="hold", daemon=True).start()
    try:
        if expected:
            hold.await_put(client)
        yield hold.change
    finally:
        hold.end()


@dataclass
class _Hold:
    """A thread for each member of etcd keeps the same lease, so that a silent one delays nothing.

    `tried` counts the threads that have ended their first round, `finished` their last. `put` is
    the value that etcd was last seen to have.
    """

    key: str
    value: str
    threads: int
    lease: int = field(default_factory=lambda: 1 + secrets.randbits(62))
    ending: threading.Event = field(default_factory=threading.Event)
    news: threading.Condition = field(default_factory=threading.Condition)
    tried: int = 0
    finished: int = 0
    granted: bool = False
    put: str | None = None
    revoked: bool = False

    def await_put(self, client: EtcdClient) -> None:
        def settled() -> bool:
            return self.put is not None or self.tried == self.threads

        with self.news:
            self.news.wait_for(settled, PATIENCE)
            if self.granted or client.token.text is not None:  # etcd is slow, but it answers
                self.news.wait_for(settled, LEASE)

    def change(self, value: str) -> None:
        with self.news:
            answers, self.value = self.put == self.value, value
            self.news.notify_all()
            if answers:
                self.news.wait_for(lambda: self.put == value, PATIENCE)

    def end(self) -> None:
        self.ending.set()
        with self.news:
            self.news.notify_all()
            if self.granted:
                self.news.wait_for(lambda: self.revoked or self.finished == self.threads, PATIENCE)

    def keep(self, member: EtcdClient) -> None:
        self._renew(member, value := self.value)
        with self.news:
            self.tried += 1
        while self._goes_on(value):
            self._renew(member, value := self.value)
        for seconds in REVOKING:
            if self.granted and not self.revoked:
                self._revoke(member.at(*member.endpoints[0], timeout=seconds))
        with self.news:
            self.finished += 1
            self.news.notify_all()

    def _goes_on(self, value: str) -> bool:
        """Wait for the next round, which is at once if there is another value."""
        with self.news:
            self.news.notify_all()
            self.news.wait_for(lambda: self.ending.is_set() or self.value != value, EVERY)
        return not self.ending.is_set()

    def _renew(self, member: EtcdClient, value: str) -> None:
        lease = {"ID": str(self.lease)}
        with suppress(ClientError):
            said = member.call("/v3/lease/keepalive", lease) if self.granted else {}
            if not said.get("result", {}).get("TTL") and not self.ending.is_set():
                with suppress(EtcdError):  # another thread was faster; if not, the put fails
                    member.call("/v3/lease/grant", {**lease, "TTL": str(LEASE)})
                self.granted = True
            # At first, the key may be that of a killed command, which is about to expire.
            is_there = self.put == value and value in (one.value for one in member.range(self.key))
            if not is_there and value == self.value and not self.ending.is_set():
                body = {"key": encoded(self.key), "value": encoded(value), "lease": lease["ID"]}
                member.call("/v3/kv/put", body)
                self.put = value

    def _revoke(self, member: EtcdClient) -> None:
        with suppress(ClientError):
            member.call("/v3/lease/revoke", {"ID": str(self.lease)})
            self.revoked = True
