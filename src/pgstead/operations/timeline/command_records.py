"""Puts a command and its author on the timeline: on this computer, and with the agents.

No command fails, or waits for long, because that cannot be done.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from pgstead.agent.daemon.keys import COMMANDS_KEY, COMMANDS_NOTE, TIMELINE_TASK
from pgstead.agent.timeline.archive import ARCHIVE, Archive
from pgstead.agent.timeline.records import COMMAND, Record, distinct, record_of, records_in_list
from pgstead.clients.etcd import EtcdClient
from pgstead.engine.state.history import ApplyEntry
from pgstead.engine.state.lock import this_process
from pgstead.errors import Interrupted, PgsteadError
from pgstead.machine import File
from pgstead.operations.session import Session
from pgstead.operations.session.commands import CHOOSE_LEADER
from pgstead.parallel import first_answer
from pgstead.redaction import redact
from pgstead.waiting import in_background

SHARED_COMMANDS = 10
"""So many of the last commands wait for the agents, which look every few seconds."""

SHARING_SECONDS = 3.0

_LONGEST_SUMMARY = 300


def own_archive(session: Session) -> Path:
    """This computer's part of the timeline."""
    return session.client_folder / ARCHIVE


def apply_record(apply: ApplyEntry) -> Record:
    """An entry of the state's history. Its key is that of the command's own record."""
    record = _begun(apply.command, apply.by, apply.started.timestamp())
    ended = apply.ended and apply.ended.timestamp()
    return {**record, "ended": ended, "outcome": apply.outcome, "summary": apply.summary}


def _begun(command: str, by: str, at: float) -> Record:
    facts = {"topic": COMMAND, "key": f"command {by} {at:.3f}", "command": command, "by": by}
    return record_of({"at": at, "text": "", **facts})


def record_command(session: Session, command: str, what: str = "", **facts: object) -> Record:
    """Record that a command begins, and how it ends when the session does.

    Call it once the user has answered. Facts that are put into the result are recorded at the end.
    """
    holder = this_process(command)
    record = _begun(command, f"{holder.user}@{holder.host}", time.time())
    return session.closing.enter_context(recording(session, {**record, "text": what, **facts}))


@contextmanager
def recording(session: Session, begun: Record) -> Iterator[Record]:
    """Record a command while the context lasts."""
    record = {"chooses_leader": session.command in CHOOSE_LEADER, **begun, "outcome": ""}
    beginning = _share(session, dict(record))
    try:
        yield record
        record["outcome"] = record["outcome"] or "done"
    except Interrupted, KeyboardInterrupt:
        record["outcome"] = "interrupted"
        raise
    except Exception as error:
        reason = error.message if isinstance(error, PgsteadError) else type(error).__name__
        record.update(outcome="failed", summary=redact(reason)[:_LONGEST_SUMMARY])
        raise
    finally:
        deadline = time.monotonic() + SHARING_SECONDS
        for thread in _share(session, {**record, "ended": time.time()}, after=beginning):
            thread.join(max(0.0, deadline - time.monotonic()))


def _share(
    session: Session, record: Record, after: list[threading.Thread] | None = None
) -> list[threading.Thread]:
    """Keep it here, and start to pass it on with the last ones, which may not have got through."""
    with suppress(OSError):
        session.client_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    archive = Archive(own_archive(session))
    archive.add([record])
    commands = (each for each in archive.records.values() if each.get("topic") == COMMAND)
    last = distinct(commands)[-SHARED_COMMANDS:]

    @in_background()
    def deliver(way: Callable[[list[Record]], None]) -> None:
        for earlier in after or ():
            earlier.join(SHARING_SECONDS / 2)
        with suppress(PgsteadError):
            way(last)

    threads: list[threading.Thread] = []
    with suppress(PgsteadError):  # the command itself says so, if it needs the machines
        threads += (
            threading.Thread(target=deliver, args=(way,), name="timeline", daemon=True)
            for way in _ways(session)
        )
    for thread in threads:
        thread.start()
    return threads


def _ways(session: Session) -> Iterator[Callable[[list[Record]], None]]:
    """To each cluster's etcd, and to each standalone server's agent."""
    from pgstead.clusters import agents  # noqa: PLC0415 - start-up time
    from pgstead.clusters.groups import those_made  # noqa: PLC0415
    from pgstead.modules.agent.software import NOTES  # noqa: PLC0415

    groups = session.live_groups
    recorded = session.state.recorded()
    has_task = {
        name
        for name, machine in groups.machines.items()
        if TIMELINE_TASK in agents.tasks_of(machine) and agents.has_agent(recorded, name)
    }
    is_local = session.stack.platform.kind == "local"
    for scope in groups.patroni.values():
        # Without agents, etcd still shows a colleague the last commands.
        if has_task & scope.members.keys() or (
            not is_local and those_made(scope.members, recorded)
        ):
            yield partial(_to_etcd, agents.etcd_of(groups, scope), scope.prefix + COMMANDS_KEY)
    for name in () if is_local else has_task.intersection(groups.standalone):
        yield partial(_to_machine, session, name, f"{NOTES}/{COMMANDS_NOTE}")


def _to_etcd(client: EtcdClient, key: str, records: list[Record]) -> None:
    def read(place: tuple[str, int]) -> tuple[EtcdClient, str] | None:
        member = client.at(*place, timeout=SHARING_SECONDS)
        with suppress(PgsteadError):
            return member, "".join(stored.value for stored in member.range(key))
        return None

    if answer := first_answer(read, {str(place): place for place in client.endpoints}):
        member, stored = answer
        both = distinct((*records, *records_in_list(stored)))
        member.put(key, json.dumps(both[-SHARED_COMMANDS:]))


def _to_machine(session: Session, machine: str, path: str, records: list[Record]) -> None:
    file = File(path, json.dumps(records), mode=0o600, owner="postgres")
    session.platform.reach(machine).push(file)
