"""A plan as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from rich.console import Console
from rich.text import Text

from pgstead.engine import plan_words
from pgstead.engine.plan import Action, Change, Difference, Plan
from pgstead.engine.resource import Unknown
from pgstead.operations.results import Footprint

SIGNS = {
    Action.CREATE: ("+", "green"),
    Action.UPDATE: ("~", "yellow"),
    Action.REPLACE: ("±", "magenta"),
    Action.DELETE: ("-", "red"),
    Action.FORGET: ("-", "dim"),
    Action.UNKNOWN: ("?", "cyan"),
    Action.LEAVE: ("?", "cyan"),
    Action.REFUSE: ("!", "bold red"),
}


def show(plan: Plan, console: Console, uses: Footprint | None = None) -> None:
    """Print every change with its reasons, what a new stack will use, and a summary."""
    for change in plan.changes:
        if change.action is not Action.NONE:
            _change(change, console)
        for reason in change.reasons if change.action is Action.NONE else ():
            console.print(Text.assemble(("= ", "cyan"), (change.address, "bold"), f" {reason}"))
    if uses:
        console.print("The stack will use:")
        for label, words in _footprint(uses):
            console.print(Text.assemble((f"  {label:<12}", "dim"), words), soft_wrap=True)
    console.print(Text(plan.summary, style="bold"))


def _footprint(uses: Footprint) -> Iterator[tuple[str, str]]:
    if uses.postgresql:
        unknown = "the version in the machines' image or packages; set `version` to choose"
        yield "PostgreSQL", " and ".join(one or unknown for one in uses.postgresql)
    ports = (f"{role} {', '.join(map(str, used))}" for role, used in uses.ports.items())
    yield "ports", "; ".join(ports)
    for number, one in enumerate(uses.folders):
        yield "" if number else "folders", f"{one.path} {one.where}: {one.holds}"


def _change(change: Change, console: Console) -> None:
    sign, style = SIGNS[change.action]
    action = plan_words.WORDS.get(change.action, change.action.value)
    line = Text.assemble((f"{sign} ", style), (change.address, "bold"), " ", action)
    if change.action in (Action.CREATE, Action.REPLACE) and (host := _host(change)):
        line.append(f" on {host}")
    if effect := plan_words.effect(change):
        line.append(f" ({effect})", style="dim")
    console.print(line)
    for reason in change.reasons:
        console.print(Text(f"    {reason}", style="dim"))
    for difference in plan_words.differences(change):
        console.print(Text(f"    {plan_words.in_words(difference)}"))


def _host(change: Change) -> str:
    """The host it is created on, for platforms with several hosts."""
    return str(change.resource.place.get("host", "")) if change.resource else ""


def as_json(
    plan: Plan, requests: int | None = None, uses: Footprint | None = None
) -> dict[str, Any]:
    """The plan as one document: `{"changes": [...], "summary": ...}`.

    `requests` is how many API requests it took, for a stack in a cloud.
    """
    return {
        **({} if requests is None else {"api_requests": requests}),
        "summary": plan.summary,
        "pending": len(plan.pending),
        "uses": asdict(uses) if uses else None,
        "notes": [
            f"{change.address} {reason}"
            for change in plan.changes
            if change.action is Action.NONE
            for reason in change.reasons
        ],
        "changes": [_json(change) for change in plan.changes if change.action is not Action.NONE],
    }


def _json(change: Change) -> dict[str, Any]:
    return {
        "address": change.address,
        "action": change.action.value,
        "host": _host(change) or None,
        "effect": change.effect.value,
        "exclusive": change.exclusive,
        "reasons": list(change.reasons),
        "unseen": [asdict(one) for one in change.unseen],
        "differences": [_difference(difference) for difference in change.differences],
    }


def _difference(difference: Difference) -> dict[str, Any]:
    before = difference.before
    return {
        "key": difference.key,
        "label": difference.label,
        "before": before.reason if isinstance(before, Unknown) else before,
        "after": difference.after,
        "drift": difference.drift,
        "on_change": difference.on_change.value,
    }
