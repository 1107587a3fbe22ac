"""A plan's changes in words, for the terminal and the console."""

from __future__ import annotations

from collections.abc import Iterable

from pgstead.engine.plan import Action, Change, Difference, Impact
from pgstead.machine import OnChange

WORDS = {
    Action.FORGET: "remove from the state",
    Action.LEAVE: "postponed",
    Action.REFUSE: "refused",
}
"""Actions whose own names would not be understood."""

EFFECTS = {
    OnChange.RELOAD: "reload",
    OnChange.RESTART: "restart",
    OnChange.IN_PLACE: "change in place",
}


RUNS = {
    "stopped": "is not running: start it",
    "unsupervised": "runs without its supervisor: take it over",
    "outdated": "runs in an earlier Python: restart it",
}
"""What is done about a service, by its state."""

DAMAGED = "damaged"
"""The attribute of standbys whose data is too damaged to serve."""

UNNOTICED = "These changes interrupt no client."


def effect(change: Change) -> str:
    """What an update does to the service, and what clients notice of any change; maybe empty."""
    noticed = ", ".join(dict.fromkeys(one.brief for one in change.impacts if one.brief))
    if change.action is not Action.UPDATE or change.effect not in EFFECTS:
        return noticed
    how = "start" if _only_starts(change) else EFFECTS[change.effect]
    return f"{how}, {noticed or 'no downtime'}"


def sentences(impacts: Iterable[Impact]) -> list[str]:
    """What clients notice, each thing once: what concerns writers first."""
    found = sorted(impacts, key=lambda one: one.kind not in ("switchover", "restart", "repeated"))
    return list(dict.fromkeys(one.text for one in found))


def differences(change: Change) -> list[Difference]:
    """The differences, without what follows from a file or service being new or removed."""
    absent = {each.key for each in change.differences if each.before is None}
    whole = {each.key for each in change.differences if _comes_or_goes(each)}

    def implied(difference: Difference) -> bool:
        kind, _, name = difference.key.partition(":")
        if kind == "running":
            return f"service:{name}" in whole
        return kind == "mode" and bool(absent & {f"file:{name}", f"directory:{name}"})

    return [each for each in change.differences if not implied(each)]


def _comes_or_goes(difference: Difference) -> bool:
    """Whether it is a service that is new, or no longer wanted."""
    absent = difference.before is None or difference.after is None
    return difference.key.startswith("service:") and absent and not difference.drift


def _only_starts(change: Change) -> bool:
    """Whether the only problem is that services are not running."""
    return all(
        difference.key.startswith("running:") and difference.before == "stopped"
        for difference in change.differences
    )


def in_words(difference: Difference) -> str:
    kind, _, name = difference.key.partition(":")
    if kind == "running" and difference.before in RUNS:
        return f"{name} {RUNS[str(difference.before)]}"
    if _comes_or_goes(difference):
        fate = "new, start it" if difference.before is None else "stop and remove it"
        return f"service {name}: {fate}"
    if difference.key == DAMAGED:
        return f"replace its damaged data with a new copy from the leader: {difference.before}"
    if difference.cannot_run:
        return f"{difference.label}: {difference.before}; install it again"
    origin = " (changed by hand)" if difference.drift else ""
    if difference.hidden or (kind == "file" and difference.after is None):
        return f"{difference.label}: {_hidden(difference)}{origin}"
    before, after = _value(difference.before), _value(difference.after)
    is_done = difference.before == difference.after
    change = f"{after} (finishing an interrupted change)" if is_done else f"{before} -> {after}"
    return f"{difference.label}: {change}{origin}"


def _hidden(difference: Difference) -> str:
    if difference.before is None:
        return "missing" if difference.drift else "new"
    return "removed" if difference.after is None else "differs"


def _value(value: object) -> str:
    return "absent" if value is None else str(value)
