"""Alerts as Alertmanager's API v2 takes them. Pure.

Alertmanager knows an alert by its labels, resolves it when `endsAt` has passed, and forgets it at a
restart (https://prometheus.io/docs/alerting/latest/alerts_api/). Prometheus lets its alerts end
after minutes. These last a year, since their senders may die of the very problem that they tell
of. So each has to be resolved, also one of which no sender knows any more.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import urlencode

from pgstead.agent.alerts.news import Alert, AlertKind, Incident
from pgstead.agent.health.limits import A_DAY

ALERTS_PATH = "/api/v2/alerts"

RESEND_SECONDS = 57.0
"""Between two sendings of all that fires. With a look every 5 s, that is once a minute."""

RESOLVED_SECONDS = 900.0
"""For which a resolved alert is sent again: a server may restart before it has passed that on."""

ABANDONED_SECONDS = 600.0
"""After which an alert is resolved that no sender has sent again, and whose problem is not seen."""

_PROBLEM_SECONDS = 365 * A_DAY

_EVENT_SECONDS = 900.0
"""For which an event or a test fires. It must outlast a route's `group_wait` and `group_interval`,
which is 5 minutes by default."""

_PROBLEM, _EVENT, _TEST = "PgsteadProblem", "PgsteadEvent", "PgsteadTest"

Posted = Mapping[str, Any]


def postable_alerts(stack: str, message: Alert, now: float) -> Iterator[Posted]:
    """The body of the POST for a message."""

    def alert(name: str, incident: Incident, ends: float, prefix: str = "") -> Posted:
        labels = {"alertname": name, "stack": stack, "cluster": message.cluster}
        labels |= {
            "key": incident.key,
            "severity": "warning" if name == _EVENT else incident.severity,
        }
        return {
            "labels": {label: value for label, value in labels.items() if value},
            "annotations": {"summary": f"{stack}: {prefix}{incident.text}"},
            "startsAt": _rfc3339(incident.since),
            "endsAt": _rfc3339(max(ends, incident.since)),  # the two may be of different clocks
        }

    passing = {AlertKind.EVENT: _EVENT, AlertKind.TEST: _TEST}.get(message.kind)
    for incident in message.incidents:
        if passing:
            yield alert(passing, incident, now + _EVENT_SECONDS)
            continue
        yield alert(_PROBLEM, incident, incident.ended or now + _PROBLEM_SECONDS)
        if message.kind is AlertKind.OVER and not incident.was_told:
            # Alertmanager tells nobody of an alert that was resolved when it arrived.
            yield alert(_EVENT, incident, now + _EVENT_SECONDS, "over: ")


def problems_query(stack: str) -> str:
    """The query of a GET that lists a stack's firing problems, also silenced ones."""
    return urlencode({"filter": [f'alertname="{_PROBLEM}"', f'stack="{stack}"']}, doseq=True)


def is_abandoned(alert: Posted, message: Alert, now: float) -> bool:
    """Whether a listed alert is of this sender's kind, unknown to it, and kept up by no other.

    A member that was cut off leaves such an alert if it never returns. Its `endsAt` says when it
    was last sent.
    """
    labels = alert["labels"]
    return (
        labels.get("cluster", "") == message.cluster
        and labels.get("key") not in (message.known_keys or ())
        and alert["endsAt"] < _rfc3339(now + _PROBLEM_SECONDS - ABANDONED_SECONDS)
    )


def resolved_alerts(listed: Iterable[Posted], now: float) -> list[Posted]:
    """The body of a POST that resolves these, also if the server's clock is behind."""
    ended = _rfc3339(now - ABANDONED_SECONDS)
    return [
        {
            **{part: alert[part] for part in ("labels", "annotations", "startsAt")},
            "endsAt": max(alert["startsAt"], ended),
        }
        for alert in listed
    ]


def _rfc3339(moment: float) -> str:
    """As Alertmanager writes it, so that two compare as texts."""
    return time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(moment))
