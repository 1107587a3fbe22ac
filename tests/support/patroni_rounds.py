"""A leader's rounds with Patroni's own etcd client, on a simulated network and clock.

A silent member costs exactly the timeout that Patroni asks for. No socket is opened.
"""

from __future__ import annotations

import io
import json
import random
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from itertools import pairwise
from typing import Any
from unittest.mock import Mock, patch

import urllib3
from patroni.dcs import etcd3
from patroni.exceptions import DCSError
from patroni.postgresql.mpp import get_mpp
from patroni.utils import RetryFailedError

from pgstead.agent.patroni.etcd_writes import skip_writes_after_a_failure
from pgstead.timings.settings import Patroni

HANGS, DEAD, STOPPED, RUNS = "hangs", "dead", "stopped", "runs"
ROUNDS = 4
TICK = 0.25

_ANSWER = {
    "etcdserver": "3.5.16",
    "etcdcluster": "3.5.0",
    "ID": "1",
    "result": {"TTL": "20"},
    "header": {"revision": "1"},
    "kvs": [
        {
            "key": etcd3.base64_encode("/service/shop/leader"),
            "value": etcd3.base64_encode("a"),
            "lease": "1",
            "mod_revision": "1",
        }
    ],
}


class _Clock:
    """Stands in for `time`. Patroni's watcher of the keys runs only while the rounds sleep."""

    def __init__(self) -> None:
        self.now = self._watcher_due = 1000.0
        self._rounds, self._watcher = threading.Semaphore(0), threading.Semaphore(0)
        self._thread: threading.Thread | None = None
        self._is_over = False

    def time(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        due = self.now + seconds
        if threading.current_thread() is self._thread:
            self._watcher_due = due
            self._rounds.release()
            self._watcher.acquire()
            if self._is_over:
                raise SystemExit
            return
        while self._watcher_due <= due:
            self.now = self._watcher_due
            self._watcher.release()
            self._rounds.acquire()
        self.now = due

    def start(self, watcher: Any) -> None:
        """Its two waits that have no `sleep` get one."""
        self._thread, watch = watcher, watcher.run

        def run() -> None:
            with suppress(SystemExit):
                watch()

        def snapshot(timeout: float) -> Any:
            if not self._wait(watcher.is_ready, timeout):
                raise RetryFailedError("the keys are not read yet")
            return watcher.copy()

        watcher.run, watcher.snapshot = run, snapshot
        watcher._do_watch = lambda _: self._wait(watcher._watch_interrupter.is_set, 1e6)
        threading.Thread.start(watcher)
        self._rounds.acquire()

    def end(self) -> None:
        self._is_over = True
        self._watcher.release()
        if self._thread is not None:
            self._thread.join()

    def _wait(self, condition: Callable[[], bool], seconds: float) -> bool:
        deadline = self.now + seconds
        while not condition() and self.now < deadline:
            self.sleep(TICK)
        return condition()


class _Network:
    """Its members get their `states` after so many more `requests`."""

    def __init__(self, clock: _Clock, states: Sequence[str]) -> None:
        self.clock, self.requests = clock, float("inf")
        self.states = {f"127.0.9.{n}:2379": state for n, state in enumerate(states, 1)}
        self.has_quorum = 2 * states.count(RUNS) > len(states)

    def urlopen(self, _method: str, url: str, *, timeout: Any, retries: int, **_: Any) -> Any:
        self.requests -= 1
        state = self.states[url.split("/")[2]]
        needs_quorum = not url.endswith(("/member/list", "/kv/range"))
        if self.requests >= 0 or (state == RUNS and (self.has_quorum or not needs_quorum)):
            members = [{"clientURLs": [f"http://{host}"]} for host in self.states]
            body = json.dumps({**_ANSWER, "members": members}).encode()
            return urllib3.HTTPResponse(io.BytesIO(body), status=200)
        if state == STOPPED:
            raise ConnectionRefusedError
        # urllib3 repeats a POST only if it could not connect.
        connecting = (retries + 1) * timeout.connect_timeout
        self.clock.sleep(connecting if state == DEAD else timeout.total)
        raise TimeoutError


def longest_wait(timings: Patroni, states: Sequence[str], requests: int) -> float:
    """The most seconds from a feed to the next one, or to the question to the other members.

    Etcd's members get those `states` after so many `requests`, of which a round has five. With
    none, Patroni's list of members is also due to be refreshed.
    """
    clock = _Clock()
    network = _Network(clock, states)
    with ExitStack() as patches:
        for name, stand_in in {
            "patroni.dcs.etcd.time": clock,
            "patroni.dcs.etcd3.time": clock,
            "patroni.utils.time": clock,
            "patroni.utils.random": random.Random(requests),
            "patroni.dcs.etcd.random": random.Random(requests),
            "patroni.dcs.etcd.DnsCachingResolver": Mock(),
            "patroni.dcs.etcd.logger.disabled": True,
            "patroni.dcs.etcd3.logger.disabled": True,
            "patroni.dcs.etcd3.KVCache.start": lambda watcher: clock.start(watcher),  # noqa: PLW0108 - becomes a method
            "urllib3.PoolManager.urlopen": network.urlopen,
            "urllib3.util.connection.create_connection": None,  # Patroni replaces it for good
        }.items():
            patches.enter_context(patch(name, stand_in))
        patches.callback(clock.end)
        settings = {name: getattr(timings, name) for name in ("ttl", "loop_wait", "retry_timeout")}
        own = {"name": "a", "scope": "shop", "hosts": list(network.states)}
        store_class = type("Etcd3", (etcd3.Etcd3,), {})
        skip_writes_after_a_failure(store_class)
        store = store_class(settings | own, get_mpp({}))
        network.requests = requests
        if not requests:
            store._client.set_machines_cache_ttl(0)
        feeds = _feeds(store, clock)
    return max(later - earlier for earlier, later in pairwise(feeds))


def _feeds(store: Any, clock: _Clock) -> list[float]:
    """The calls of `Ha._run_cycle` on a leader whose every key changes, as after a promotion."""
    feeds, began = [clock.now], clock.now
    for position in range(1, ROUNDS + 1):
        clock.sleep(max(0.001, began + store.loop_wait - clock.now))
        began = clock.now
        try:
            assert store.update_leader(store.get_cluster(), position)
        except DCSError:
            feeds.append(clock.now)
        else:
            feeds.append(clock.now)
            store.write_sync_state("a", ["b"], 0, version="1")
            store.set_history_value("[]")
            store.touch_member({"xlog_location": position})
        store._client.set_machines_cache_ttl(300)
    return feeds
