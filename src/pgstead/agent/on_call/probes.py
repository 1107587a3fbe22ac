"""Questions to servers, each with a deadline."""

from __future__ import annotations

import csv
import re
import socket
from dataclasses import dataclass

from pgstead.agent.backups.server import Failure
from pgstead.agent.daemon.member import Tls
from pgstead.agent.daemon.web import web_request

ASK_SECONDS = 4.0


def why_not(error: BaseException) -> str:
    """The reason in a few words."""
    if isinstance(error, Failure):
        return error.message
    cause = error.__cause__ or error
    return getattr(cause, "strerror", None) or str(cause) or type(cause).__name__


@dataclass(frozen=True)
class EtcdState:
    """One member's own view. `size` and `quota` are bytes."""

    leads: bool
    has_leader: bool
    size: float
    quota: float


def etcd_state(place: str, tls: Tls) -> EtcdState:
    """From its metrics, which need neither a login nor a quorum."""
    status, text = web_request(f"https://{place}/metrics", tls, timeout=ASK_SECONDS)
    found = dict(re.findall(r"^etcd_(\w+) (\S+)$", str(text), re.MULTILINE))
    if "server_has_leader" not in found:
        raise Failure(f"HTTP status {status}")
    return EtcdState(
        found["server_is_leader"] == "1",
        found["server_has_leader"] == "1",
        float(found.get("mvcc_db_total_size_in_bytes", 0)),
        float(found.get("server_quota_backend_bytes", 0)),
    )


def haproxy_rows(admin_socket: str) -> list[dict[str, str]]:
    """HAProxy's `show stat`."""
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(ASK_SECONDS)
        link.connect(admin_socket)
        link.sendall(b"show stat\n")
        with link.makefile(encoding="utf-8") as answer:
            return list(csv.DictReader(answer.read().removeprefix("# ").splitlines()))
