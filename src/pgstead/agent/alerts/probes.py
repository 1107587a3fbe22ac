"""Asks a cluster's servers how they are, from one of its members.

The requests hold no secret. So servers are not verified, and one whose certificate has expired
can still say how it is.
"""

from __future__ import annotations

import csv
import http.client
import json
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any, NamedTuple

from pgstead.agent.certificates.presented import (
    Validity,
    expiry_problems,
    presented_validity,
    unverifying_context,
)
from pgstead.agent.common.wait import in_time
from pgstead.agent.daemon.keys import LEADING_ROLES
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import ANY_FILE, etcd_space

_PROBE_SECONDS = 3.0

NO_ANSWER = "does not answer"


class Probed(NamedTuple):
    """What is `wrong` with a server; empty if nothing is.

    It `answers` if its program speaks, and is `reached` also if only its host refuses. Patroni says
    whether it `leads`, and when it has last `seen_etcd`, by its own clock.
    """

    wrong: str = NO_ANSWER
    answers: bool = False
    reached: bool = False
    leads: bool = False
    seen_etcd: int = 0
    watchdog_failed: bool = False


def probe_machines(member: LocalMember, settings: Mapping[str, Any]) -> dict[str, Probed]:
    """Every machine of the settings, by name."""
    asked: dict[str, Callable[[], Probed]] = {}
    for one, context in _with_contexts(member, settings):
        ask = {"patroni": _probe_patroni, "etcd": _probe_etcd}.get(one["kind"], _probe_balancer)
        asked[one["machine"]] = partial(_probed, ask, one, context)
    answers = in_time(asked, 3 * _PROBE_SECONDS)
    return {name: answers.get(name, Probed()) for name in asked}


def _with_contexts(
    member: LocalMember, settings: Mapping[str, Any]
) -> Iterator[tuple[Mapping[str, Any], ssl.SSLContext]]:
    """The certificates are read each time, since `up` renews them."""
    own = _client_context(member.tls)
    etcd = _client_context(member.etcd.tls) if member.etcd else own
    return ((one, etcd if one["kind"] == "etcd" else own) for one in settings["machines"])


def _client_context(tls: Tls) -> ssl.SSLContext:
    context = unverifying_context()
    if tls.certificate:
        with suppress(OSError):  # `up` has written only one of the two so far
            context.load_cert_chain(tls.certificate, tls.key)
    return context


def _probed(
    ask: Callable[[Mapping[str, Any], ssl.SSLContext], Probed],
    machine: Mapping[str, Any],
    context: ssl.SSLContext,
) -> Probed:
    try:
        return ask(machine, context)
    except ssl.SSLError as error:
        return Probed(f"{NO_ANSWER} ({getattr(error, 'reason', None) or error})", reached=True)
    except ConnectionError:
        return Probed(reached=True)
    except socket.timeout:
        return Probed(f"{NO_ANSWER} within {_PROBE_SECONDS:g} s")
    except (OSError, ValueError, http.client.HTTPException):
        return Probed()


def _page(machine: Mapping[str, Any], context: ssl.SSLContext, path: str) -> str:
    place = machine["address"], machine["https"]
    link = http.client.HTTPSConnection(*place, timeout=_PROBE_SECONDS, context=context)
    with closing(link):
        link.connect()
        try:
            link.request("GET", path)
            return link.getresponse().read().decode(errors="replace")
        except socket.timeout:
            return ""  # it has done its part of TLS, so it is neither lost nor frozen


def _probe_patroni(machine: Mapping[str, Any], context: ssl.SSLContext) -> Probed:
    said = json.loads(_page(machine, context, "/patroni") or "{}")
    state = wrong = said.get("state", "PostgreSQL does not answer")
    leads = state == "running" and said.get("role") in LEADING_ROLES
    if state == "running":
        serves = leads or said.get("replication_state") == "streaming"
        wrong = "" if serves else "running, but not streaming"
    return Probed(wrong, True, True, leads, said.get("dcs_last_seen", 0), "watchdog_failed" in said)


def _probe_etcd(machine: Mapping[str, Any], context: ssl.SSLContext) -> Probed:
    said = json.loads(_page(machine, context, "/health") or "{}")
    reason = f" ({said['reason']})" if said.get("reason") else ""
    return Probed("" if said.get("health") == "true" else f"unhealthy{reason}", True, True)


def _probe_balancer(machine: Mapping[str, Any], context: ssl.SSLContext) -> Probed:
    """Its `allow_from` may shut this member out; it then accepts a connection, and closes it."""
    wrong, page = "", ""
    if machine["statistics"]:
        with suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError):
            page = _page(machine, context, "/;csv")
    else:
        _knock(machine["address"], machine["port"])
    if page.startswith("# "):
        rows = (one for one in csv.DictReader(page[2:].splitlines()) if one["pxname"] == "primary")
        servers = (one for one in rows if one["svname"] not in ("FRONTEND", "BACKEND"))
        up = sum(row["status"].startswith("UP") and row.get("weight") != "0" for row in servers)
        wrong = "" if up == 1 else f"{up} servers take writes"
    return Probed(pooler_trouble(machine) or wrong, True, True)


def pooler_trouble(machine: Mapping[str, Any]) -> str:
    """Empty if the machine's connection pooler listens, or if it has none."""
    try:
        if machine["pooler"]:
            _knock(machine["address"], machine["pooler"])
    except OSError:
        return f"its connection pooler {NO_ANSWER}"
    return ""


def _knock(address: str, port: int) -> None:
    with suppress(ConnectionResetError):
        socket.create_connection((address, port), _PROBE_SECONDS).close()


def ending_soon(
    member: LocalMember, settings: Mapping[str, Any], known: dict[str, Validity]
) -> list[Finding]:
    """Problems with certificates and with etcd's space.

    `known` keeps each machine's certificate, so that it still counts while the machine is down.
    """
    found: list[Finding] = []

    def look(machine: Mapping[str, Any], context: ssl.SSLContext) -> None:
        shown = []
        for key in ("https", "postgres", "pooler"):
            with suppress(OSError):
                if place := machine.get(key) and (machine["address"], machine[key]):
                    wire = key != "https"
                    used = unverifying_context() if wire else context
                    shown.append(presented_validity(place, used, _PROBE_SECONDS, postgres=wire))
        if shown:
            known[machine["machine"]] = min(shown, key=lambda one: one.ends)
        if shown and machine["kind"] == "etcd":
            with suppress(OSError, http.client.HTTPException):
                page = _page(machine, context, "/metrics")
                found.extend(etcd_space(machine["machine"], page, ANY_FILE))

    each = {one[0]["machine"]: partial(look, *one) for one in _with_contexts(member, settings)}
    in_time(each, 5 * _PROBE_SECONDS)
    in_order = {name: known[name] for name in each if name in known}
    return [*expiry_problems(in_order, ANY_FILE), *sorted(found)]
