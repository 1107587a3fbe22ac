"""A stack's alerts as its user sees them: whether they are sent, and a test."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pgstead.agent.alerts.delivery import DELIVERY_SECONDS, Recipient, resolve_listed
from pgstead.agent.alerts.news import trial_alert
from pgstead.agent.alerts.notifier import Notes, request_for_test
from pgstead.agent.common.wait import ask_all
from pgstead.agent.health.finding import Finding
from pgstead.alerts.sender import send
from pgstead.alerts.senders import (
    TEST_SECONDS,
    ClusterSender,
    MachineSender,
    Sender,
    senders,
    snapshot_senders,
)
from pgstead.clusters import agents
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.backups.timelines import shown
from pgstead.clusters.groups import PatroniScope
from pgstead.errors import ClientError, NotReady, PgsteadError, SpecError
from pgstead.modules.agent.alerts import recipient_of
from pgstead.modules.agent.snapshot_alerts import SERVICE as SNAPSHOT_ALERTS
from pgstead.modules.agent.snapshot_alerts import unwatched_warnings
from pgstead.operations.session import Session, open_session
from pgstead.redaction import redact
from pgstead.waiting import wait


def test(file: Path) -> str:
    """Have a test message sent as a real one is. Gives who accepted it, in words.

    Raises `SpecError` if the stack has no alerts, and `NotReady` if it was not accepted.
    """
    with open_session(file) as session:
        tested(session)
        there = recipient(session)
        return str(there) if there.listens else "the heartbeat URL"


def tested(session: Session) -> list[str]:
    """Have each sender send a test message and a heartbeat; gives the outcome, in sentences.

    Raises `SpecError` if the stack has no alerts, and `NotReady` if nothing would send them or if
    they were not accepted.
    """
    there, stack = recipient(session), session.stack.name
    session.must_exist()
    found = [(one, there) for one in _senders(session)]
    found += ((one, replace(there, heartbeat=None)) for one in _snapshot_senders(session))
    if found:
        lines = [line for one, its in found for line in _tested_by(session, one, its)]
        if there.heartbeat and not _senders(session):
            lines.append(f"no agent of {stack} calls the heartbeat URL")
        return [*lines, *unwatched_warnings(session.stack, session.machines, session.file)]
    if not there.listens:
        raise NotReady(f"no agent of {stack} calls the heartbeat URL; only a sentinel would")
    said = send(there, stack, trial_alert(stack, time.time()))
    return [
        _accepted(f"{there} has accepted a test message from this computer", said),
        f"no agent sends this stack's alerts: they are sent only while {_sentinel(session)} runs",
    ]


def _tested_by(session: Session, sender: Sender, there: Recipient) -> list[str]:
    up = f"run `pgstead up {session.file}`"
    if not _is_set_up(session, sender):
        raise NotReady(f"no alert would be sent: {sender.name} has no sender yet", hint=up)
    hint = f"see `pgstead status`, or {up}"
    if obstacle := sender.obstacle():
        raise NotReady(f"no test message was sent: {obstacle}", hint=hint)
    request = request_for_test(secrets.token_hex(8), there)

    def answer() -> Mapping[str, str] | None:
        notes = sender.notes()
        return notes.test if notes and notes.test.get("request") == request else None

    with sender.asked(request):
        what = f"{sender.name} to send a test message"
        outcome = wait(answer, deadline=TEST_SECONDS, what=what, interval=(1.0, 2.0), hint=hint)
    where = _where(session, outcome["machine"])
    if outcome.get("outdated"):
        raise NotReady(f"{where} has other `alerts` than {session.file}", hint=up)
    if "failure" in outcome:
        raise NotReady(redact(f"sent from {where}: {outcome['failure']}"))
    if there.heartbeat and "heartbeat" not in outcome:
        raise NotReady(f"{where} does not call the heartbeat URL: {sender.name} has no leader")
    words = {
        "said": f"{there} has accepted a test message from {where}",
        "heartbeat": f"the heartbeat URL has accepted a call from {where}",
    }
    return [_accepted(text, outcome[key]) for key, text in words.items() if key in outcome]


def _accepted(words: str, said: str) -> str:
    return f"{words}; it answered: {redact(said)}" if said else words


def _where(session: Session, machine: str) -> str:
    known = session.state.recorded().get(f"machine.{machine}")
    host = known.place.get("host") if known else None
    return f"{machine} on {host}" if host else f"the machine {machine}"


def _senders(session: Session) -> list[Sender]:
    return senders(session.platform, session.groups)


def _snapshot_senders(session: Session) -> list[MachineSender]:
    return snapshot_senders(session.platform, session.groups)


def _is_set_up(session: Session, sender: Sender) -> bool:
    recorded = session.state.recorded()
    if session.platform.kind == "local":
        return f"machine.{sender.name}" in recorded
    if sender in _snapshot_senders(session):
        known = recorded.get(f"machine.{sender.name}")
        return known is not None and bool(known.values.get(f"service:{SNAPSHOT_ALERTS}"))
    return any(agents.has_agent(recorded, one) for one in sender.machines)


def _sentinel(session: Session) -> str:
    return f"`pgstead sentinel {session.file}`"


def recipient(session: Session) -> Recipient:
    """Who is told. Raises `SpecError` if the stack has no alerts."""
    if session.stack.alerts is None:
        raise SpecError(
            f"the stack {session.stack.name} has no alerts",
            hint=f"add `alerts` with a command, a webhook or an Alertmanager to {session.file}",
        )
    return recipient_of(session.stack)


def notes_of(session: Session) -> Path:
    """The notes of `pgstead sentinel`, which sends the alerts that no agent sends."""
    return session.client_folder / "alerts.json"


def note_maintenance(session: Session, machines: Sequence[str]) -> None:
    """Tell the agents that these machines are stopped on purpose; none ends that.

    Without etcd they send alerts as ever, and they end a maintenance themselves once all is well.
    """
    for one in _senders(session):
        if isinstance(one, ClusterSender):
            with suppress(ClientError):
                one.note_maintenance(machines)


def note_accepted_loss(session: Session, command: str, scope: PatroniScope, loss: str) -> None:
    """Have an alert sent that a command gives up commits of that cluster.

    The promotion matters more, so it goes on if the sender cannot be reached.
    """
    if session.stack.alerts is None:
        return
    text = f"acknowledged commits may be lost, which --accept-loss has allowed: {loss}"
    event = {"at": time.time(), "kind": "done", "task": "failover", "text": text}
    with suppress(PgsteadError):  # a sentinel reads etcd too
        sender: Sender = ClusterSender(session.platform, scope, etcd_of(session.groups, scope))
        if session.platform.kind == "local":
            (sender,) = _senders(session)
        sender.note_events(json.dumps({f"pgstead {command}": [event]}))


def resolve_destroyed(session: Session) -> tuple[str, ...]:
    """Resolve the alerts that a stack has in Alertmanager, as no sender is left; gives warnings."""
    if session.stack.alerts is None or not session.stack.alerts.alertmanager:
        return ()
    stack = session.stack.name
    answers = ask_all(
        lambda server: resolve_listed(server, stack, lambda _: True),
        recipient(session).servers,
        2 * DELIVERY_SECONDS,
    )
    return tuple(
        redact(f'alerts may still fire; silence those with stack="{stack}": {answer}')
        for answer in answers
        if isinstance(answer, Exception)
    )


def condition(session: Session) -> tuple[str, tuple[Finding, ...]]:
    """When the last alert was sent, in words, and why none can be sent now."""
    there, each = recipient(session), _senders(session)
    found = [notes for one in each if _is_set_up(session, one) and (notes := one.notes())]
    of_snapshots = [notes for one in _snapshot_senders(session) if (notes := one.notes())]
    if not found and session.platform.kind != "local":
        with suppress(OSError):
            found = [Notes.parse(notes_of(session).read_text(encoding="utf-8"))]
        if not found:
            return _without_agents(session, each), _unsent(of_snapshots)
    found += of_snapshots
    sent = max((one.sent for one in found), default=0.0)
    last = f"the last alert was sent on {shown(sent)}" if sent else "no alert was sent yet"
    return last if there.listens else "only a heartbeat is sent", _unsent(found)


def _without_agents(session: Session, each: Sequence[Sender]) -> str:
    if any(_is_set_up(session, one) for one in each):
        return f"no agent has reported on alerts; `pgstead up {session.file}` sets them up"
    until = f"until `pgstead up {session.file}` has set up agents, " if each else ""
    but = ", except for snapshots" if _snapshot_senders(session) else ""
    return f"{until}alerts are sent only while {_sentinel(session)} runs{but}"


def _unsent(found: Sequence[Notes]) -> tuple[Finding, ...]:
    problems = (
        *(
            f"alerts cannot be sent since {shown(one.failing)}: {one.failure}"
            for one in found
            if one.failure
        ),
        *(
            f"not every server gets the alerts: {one.missed}"
            for one in found
            if one.missed and not one.failure
        ),
        *(f"the heartbeat is not accepted: {one.heartbeat}" for one in found if one.heartbeat),
    )
    return tuple(Finding(redact(text), "alerts") for text in problems)
