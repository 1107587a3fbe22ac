"""The task `readiness`: tries regularly what this member would need to take over.

Settings: `python` is Patroni's interpreter and `configuration` its folder; `roster` the members.
A Patroni that runs proves little: it asks the others only in an election, and an upgrade of the
system may have removed what it needs to start.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.common.process import reason_of, run_program
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import LocalMember, endpoint_of
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.wal_reports import read_wal_report, wal_session
from pgstead.agent.patroni.discarded_wal import kept_wal

_ROUND_SECONDS, _ROUNDS_PER_TRIAL = 10, 30
"""The trial of Patroni takes about a second of processor time. A failed one is repeated sooner."""

_TRIAL = """\
import json, sys
import patroni.__main__, patroni.api, patroni.dcs.etcd3, patroni.ha, patroni.psycopg
from patroni.config import Config
from patroni.request import PatroniRequest
ask, errors = PatroniRequest(Config(sys.argv[1])), {}
for url in sys.argv[2:]:
    try:
        ask.request("GET", url, timeout=5, retries=0)
    except Exception as error:
        errors[url] = str(getattr(error, "reason", error))
print(json.dumps(errors))
"""
"""Loads Patroni and its configuration, and asks the others as it does in an election."""


@task("readiness")
def run_readiness(agent: Agent, settings: Mapping[str, Any]) -> None:
    """A problem is reported once two trials in a row have found it."""
    before: list[str] = []
    tried: object = None
    rounds = 0
    while True:
        agent.pause(_ROUND_SECONDS)
        _announce_discarded_wal(agent)
        rounds, changed = rounds + 1, _changed_at(settings)
        if changed == tried and rounds % (3 if before else _ROUNDS_PER_TRIAL):
            continue
        watchdog = _watchdog_problem(agent.member)
        problems = [*watchdog, *problems_of(agent.member, settings)]
        lasting = [problem for problem in problems if problem in before]
        unfit = next((problem for problem in watchdog if problem in lasting), None)
        agent.report("readiness", problems=lasting or None, unfit=unfit)
        before, tried = problems, changed if problems == lasting else None


def problems_of(member: LocalMember, settings: Mapping[str, Any]) -> Iterator[str]:
    """What would keep this member from taking over. A member that is down is none of that."""
    port = int(str(member.api).rpartition(":")[2])
    others = {
        name: at for name, at in settings["roster"]["addresses"].items() if at != member.address
    }
    urls = {name: f"https://{endpoint_of(at, port)}/patroni" for name, at in others.items()}
    argv = [settings["python"], "-c", _TRIAL, settings["configuration"], *urls.values()]
    try:
        done = run_program(argv, seconds=120)
        failure = reason_of(done).rpartition("; ")[2] if done.returncode else ""
        errors = {} if failure else json.loads(done.stdout.splitlines()[-1])
    except OSError as error:
        failure, errors = str(error), {}
    if failure:
        yield f"its Patroni could not start again: {failure}"

    def ask(name: str) -> list[str]:
        _, said = web_request(urls[name], member.tls)
        found = (
            [f"its Patroni cannot ask {name}: {errors[urls[name]]}"] if urls[name] in errors else []
        )
        with closing(wal_session(member, others[name])) as session:
            try:
                read_wal_report(session)
            except SqlError as error:
                if said.get("state") == "running":
                    found.append(f"it cannot ask the PostgreSQL of {name}: {error}")
        return found

    for answer in ask_all(ask, list(others), 30):
        yield from () if isinstance(answer, Exception) else answer


def _watchdog_problem(member: LocalMember) -> list[str]:
    with suppress(OSError, AttributeError):
        if web_request(f"{member.api}/patroni", member.tls)[1].get("watchdog_failed"):
            return ["its watchdog does not work"]
    return []


def _changed_at(settings: Mapping[str, Any]) -> list[float]:
    """When Patroni's interpreter and its configuration were last replaced."""
    times = []
    for name in ("python", "configuration"):
        with suppress(OSError):
            times.append(os.stat(settings[name]).st_ctime)
    return times


def _announce_discarded_wal(agent: Agent) -> None:
    kept, told = kept_wal(agent.member.data), agent.note("discarded-wal") or []
    for name in sorted(kept.keys() - told):
        agent.event("seen", f"{agent.member.name}: {kept[name]}")
    if sorted(kept) != told:
        with suppress(OSError):
            agent.keep("discarded-wal", sorted(kept))
