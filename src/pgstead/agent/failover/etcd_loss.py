"""Ends the promotion guard when etcd is lost, so that the watchdog does not reset its machine.

Patroni arms the watchdog before it runs the guard, and cannot feed it without etcd. In failsafe
mode it disarms it only once the guard has ended (`_handle_dcs_error` in patroni.ha).
"""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import EtcdLogin, LocalMember
from pgstead.agent.patroni.watchdog import WATCHDOG_DEVICE


def run_while_etcd_answers(member: LocalMember, guard: Callable[[], None]) -> None:
    """Run the guard. With a watchdog, raises `TimeoutError` if etcd is lost meanwhile.

    The guard's own requests prove nothing, since it gives a slow etcd less time than Patroni does.
    """
    if member.etcd is None or not os.access(WATCHDOG_DEVICE, os.W_OK):
        guard()
        return
    seconds, answered = _retry_timeout(member), time.monotonic()
    ended = threading.Event()
    errors: list[Exception] = []

    def run_guard() -> None:
        try:
            guard()
        except Exception as error:  # noqa: BLE001 - the caller gets it
            errors.append(error)
        ended.set()

    def probe(login: EtcdLogin) -> None:
        nonlocal answered
        etcd = None  # most guards end before the first probe
        while not ended.wait(seconds / 4):
            etcd = etcd or Etcd(login, timeout=seconds)
            with suppress(OSError):
                etcd.read("leader")
                answered = time.monotonic()

    threading.Thread(target=run_guard, daemon=True).start()
    for endpoint in member.etcd.endpoints:
        login = replace(member.etcd, endpoints=[endpoint])
        threading.Thread(target=probe, args=(login,), daemon=True).start()
    while not ended.wait(0.1):
        if time.monotonic() - answered > 2 * seconds:
            ended.set()
            raise TimeoutError(f"etcd has not answered for {2 * seconds:g} s")
    if errors:
        raise errors[0]


def _retry_timeout(member: LocalMember) -> float:
    """The cluster's setting, or else Patroni's default."""
    with suppress(OSError, ValueError, KeyError):
        settings = json.loads(Path(member.data, "patroni.dynamic.json").read_bytes())
        return float(settings["retry_timeout"])
    return 10.0
