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
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any

from pgstead.agent.certificates.presented import (
    Validity,
    expiry_problems,
    presented_validity,
    unverifying_context,
)
from pgstead.agent.common.wait import in_time
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.health.facts import (
    BALANCER,
    ETCD,
    NO_ANSWER,
    NOT_ASKED,
    PATRONI,
    BalancerAnswer,
    Fact,
    Facts,
    MachineFacts,
    Running,
    Unknown,
    etcd_answer,
    patroni_answer,
    servers_in_use,
)
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import ANY_FILE, etcd_space
from pgstead.agent.health.rules import findings

_PROBE_SECONDS = 3.0

_SILENT = Unknown(f"no answer within {_PROBE_SECONDS:g} s")


def probe_machines(member: LocalMember, settings: Mapping[str, Any]) -> dict[str, MachineFacts]:
    """Every machine of the settings, by name."""
    asked = {
        machine["machine"]: partial(_probed, machine, context)
        for machine, context in _with_contexts(member, settings)
    }
    answers = in_time(asked, 3 * _PROBE_SECONDS)
    return {
        machine["machine"]: answers.get(machine["machine"])
        or described(machine, answer=NO_ANSWER, is_reached=False)
        for machine in settings["machines"]
    }


def described(machine: Mapping[str, Any], **facts: Any) -> MachineFacts:
    """A machine of the settings. An agent watches one cluster, which therefore needs no name."""
    return MachineFacts(machine["machine"], machine["kind"], host=machine.get("host", ""), **facts)


def _with_contexts(
    member: LocalMember, settings: Mapping[str, Any]
) -> Iterator[tuple[Mapping[str, Any], ssl.SSLContext]]:
    """The certificates are read each time, since `up` renews them."""
    own = _client_context(member.tls)
    etcd = _client_context(member.etcd.tls) if member.etcd else own
    return ((machine, etcd if machine["kind"] == ETCD else own) for machine in settings["machines"])


def _client_context(tls: Tls) -> ssl.SSLContext:
    context = unverifying_context()
    if tls.certificate:
        with suppress(OSError):  # `up` has written only one of the two so far
            context.load_cert_chain(tls.certificate, tls.key)
    return context


def _probed(machine: Mapping[str, Any], context: ssl.SSLContext) -> MachineFacts:
    try:
        if machine["kind"] == BALANCER:
            answer = _probe_balancer(machine, context)
            return described(machine, answer=answer, pooler=probe_pooler(machine))
        is_member = machine["kind"] == PATRONI
        page = json.loads(_page(machine, context, "/patroni" if is_member else "/health") or "{}")
        return described(machine, answer=patroni_answer(page) if is_member else etcd_answer(page))
    except ssl.SSLError as error:
        return described(machine, answer=Unknown(str(getattr(error, "reason", None) or error)))
    except ConnectionError:
        return described(machine, answer=NO_ANSWER)
    except (OSError, ValueError, http.client.HTTPException) as error:
        why = _SILENT if isinstance(error, socket.timeout) else NO_ANSWER
        return described(machine, answer=why, is_reached=not isinstance(error, OSError))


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


def _probe_balancer(machine: Mapping[str, Any], context: ssl.SSLContext) -> BalancerAnswer:
    """Its `allow_from` may shut this member out; it then accepts a connection, and closes it."""
    page = ""
    if machine["statistics"]:
        with suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError):
            page = _page(machine, context, "/;csv")
    else:
        _knock(machine["address"], machine["port"])
    if not page.startswith("# "):
        return BalancerAnswer()
    return BalancerAnswer(len(servers_in_use(csv.DictReader(page[2:].splitlines()), "primary")))


def probe_pooler(machine: Mapping[str, Any]) -> Fact[Running]:
    """Whether the machine's connection pooler listens, if it has one."""
    if not machine["pooler"]:
        return NOT_ASKED
    try:
        _knock(machine["address"], machine["pooler"])
    except OSError:
        return NO_ANSWER
    return Running()


def _knock(address: str, port: int) -> None:
    with suppress(ConnectionResetError):
        socket.create_connection((address, port), _PROBE_SECONDS).close()


def ending_soon(
    member: LocalMember, settings: Mapping[str, Any], known: dict[str, Validity]
) -> list[Finding]:
    """Problems with certificates and with etcd's space.

    `known` keeps each machine's certificate, so that it still counts while the machine is down.
    """
    spaces: dict[str, MachineFacts] = {}

    def read(machine: Mapping[str, Any], context: ssl.SSLContext) -> None:
        shown = []
        for key in ("https", "postgres", "pooler"):
            with suppress(OSError):
                if place := machine.get(key) and (machine["address"], machine[key]):
                    wire = key != "https"
                    used = unverifying_context() if wire else context
                    shown.append(presented_validity(place, used, _PROBE_SECONDS, postgres=wire))
        if shown:
            known[machine["machine"]] = min(shown, key=lambda validity: validity.ends)
        if shown and machine["kind"] == ETCD:
            with suppress(OSError, http.client.HTTPException):
                space = etcd_space(_page(machine, context, "/metrics"))
                spaces[machine["machine"]] = described(machine, space=space)

    asked = {
        machine["machine"]: partial(read, machine, context)
        for machine, context in _with_contexts(member, settings)
    }
    in_time(asked, 5 * _PROBE_SECONDS)
    in_order = {name: known[name] for name in asked if name in known}
    of_etcd = Facts(tuple(spaces[name] for name in asked if name in spaces))
    return [*expiry_problems(in_order, ANY_FILE), *findings(of_etcd)]
