"""Collects the records of a stack's timeline from wherever they are kept."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial

from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.keys import TIMELINE_TASK
from pgstead.agent.timeline.archive import ARCHIVE
from pgstead.agent.timeline.records import (
    SENTINEL,
    Place,
    Record,
    record_of,
    records_in_etcd,
    records_in_lines,
    records_in_list,
)
from pgstead.alerts import service as alerts
from pgstead.clients.etcd import EtcdClient
from pgstead.clusters import agents
from pgstead.clusters.groups import PatroniScope, those_made
from pgstead.errors import NoAnswer, PgsteadError
from pgstead.modules.agent.software import NOTES
from pgstead.modules.agent.timeline import host_of
from pgstead.operations.session import Session
from pgstead.operations.status import sentinel_events
from pgstead.sentinel.events import Situation
from pgstead.waiting import in_background

ASK_SECONDS = 10.0
"""For all sources together. They are asked side by side."""

SENTINEL_EVENTS = 500

ENDS: Mapping[Situation | None, str] = {
    Situation.PAUSED: "Patroni is no longer paused",
    Situation.NO_QUORUM: "etcd has a quorum again",
}

Source = Callable[[], list[Record]]


def collect(session: Session) -> tuple[list[Record], list[str]]:
    """The records on the stack's machines, and a sentence for each that could not be asked."""
    sources = dict(_sources(session))
    answers = ask_all(in_background()(lambda name: sources[name]()), list(sources), ASK_SECONDS)
    records: list[Record] = []
    unasked = []
    for name, answer in zip(sources, answers, strict=True):
        if not isinstance(answer, Exception):
            records += answer
        elif isinstance(answer, PgsteadError | OSError):
            reason = answer.message if isinstance(answer, PgsteadError) else str(answer)
            unasked.append(f"could not ask {name}: {reason}")
        else:
            raise answer
    return records, unasked


def _sources(session: Session) -> Iterator[tuple[str, Source]]:
    """The archives come first: they know on which host a member ran at the time."""
    groups = session.live_groups
    recorded = session.state.recorded()
    places = {
        name: Place(name, host_of(session.stack, session.facts, machine))
        for name, machine in groups.machines.items()
    }
    for name, machine in groups.machines.items():
        title = " on ".join(filter(None, places[name]))
        has_task = TIMELINE_TASK in agents.tasks_of(machine)
        if agents.has_agent(recorded, name) and (has_task or name in groups.standalone):
            own = places[name] if name in groups.standalone else None
            yield title, partial(_of_machine, session, name, NOTES, own)
        elif name == alerts.NAME and f"machine.{name}" in recorded:
            yield title, partial(_of_machine, session, name, alerts.STATE, None)
    for scope in groups.patroni.values():
        if those_made(scope.members, recorded):
            members = {member.name: places[name] for name, member in scope.members.items()}
            client = agents.etcd_of(groups, scope)
            yield f"the etcd of {scope.name}", partial(_of_etcd, client, scope, members)
    yield "the sentinel", lambda: list(_of_sentinels(session))


def _of_machine(session: Session, machine: str, folder: str, own: Place | None) -> list[Record]:
    """Its archive. The last events of a server without etcd are in a file of its `own` too."""
    reach = session.platform.reach(machine)
    records = list(records_in_lines(reach.read(f"{folder}/{ARCHIVE}") or ""))
    if own:
        records += records_in_list(reach.read(f"{folder}/events") or "", own)
    return records


def _of_etcd(client: EtcdClient, scope: PatroniScope, members: Mapping[str, Place]) -> list[Record]:
    keys = agents.read_keys(client, scope, "")
    if keys is None:
        raise NoAnswer("no member answers")
    return list(records_in_etcd(keys, scope.first.scope, members))


def _of_sentinels(session: Session) -> Iterator[Record]:
    """Changes of leader and commands have records of their own."""
    ending = ""
    for number, event in enumerate(sentinel_events.events(session, SENTINEL_EVENTS)):
        if event.situation not in (Situation.LEADS, Situation.HELD):
            text = event.text
            ending = ENDS.get(event.situation, ending)
        else:
            text = ending
            ending = ""
        with suppress(ValueError):
            at = datetime.fromisoformat(event.at).timestamp()
            facts = {"topic": SENTINEL, "kind": str(event.kind), "key": f"sentinel {number}"}
            if text:
                yield record_of({"at": at, "text": text, **facts})
