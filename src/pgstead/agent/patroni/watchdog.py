"""Why a member's Patroni cannot use the watchdog that it needs to lead."""

from __future__ import annotations

import os
from contextlib import suppress

from pgstead.agent.common.files import read_text
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.web import web_request

WATCHDOG_DEVICE = "/dev/watchdog"

WATCHDOG_STATE = "/sys/class/watchdog/watchdog0/state"
"""Of that device. Anybody may read it, which arms nothing."""


def watchdog_problem(member: LocalMember) -> str:
    """The cause and its repair; empty if Patroni reports no failure, or does not answer.

    Where a watchdog is required, Patroni checks for each answer that it may write to the device.
    It does so on a standby too, and does not open it. Once it has failed to open it, it does not
    try again before a restart (`is_healthy` and `_activate` in patroni.watchdog).
    """
    with suppress(OSError, AttributeError):
        if web_request(f"{member.api}/patroni", member.tls)[1].get("watchdog_failed"):
            return f"its watchdog does not work: {_cause()}"
    return ""


def held_watchdog() -> str:
    """For a standby, whose Patroni does not hold the device. Only one program at a time can."""
    with suppress(OSError):
        if (read_text(WATCHDOG_STATE) or "").strip() == "active":
            return f"another program holds its watchdog; `fuser -v {WATCHDOG_DEVICE}` names it"
    return ""


def _cause() -> str:
    if not os.path.exists(WATCHDOG_DEVICE):
        return f"{WATCHDOG_DEVICE} is missing; `pgstead up` loads its kernel module"
    is_writable = os.access(WATCHDOG_DEVICE, os.W_OK)
    who = "Patroni could not activate" if is_writable else "postgres may not write to"
    return f"{who} {WATCHDOG_DEVICE}; run `systemctl restart patroni` there"
