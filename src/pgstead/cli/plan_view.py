"""A plan as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.text import Text

from pgstead.cli.status_view import version_lines
from pgstead.clusters.losses import Loss, Writes
from pgstead.engine import plan_words
from pgstead.engine.plan import Action, Change, Difference, Impact, Plan
from pgstead.engine.resource import Unknown
from pgstead.modules.tuning.servers import Tuned
from pgstead.operations.common.results import Footprint

if TYPE_CHECKING:
    from pgstead.operations.planning.plan_report import PlanReport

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

WRITES = {
    Writes.CONTINUE: "writes go on",
    Writes.FAILOVER: "writes go on, after a failover if the leader was there",
    Writes.WAIT: "commits wait",
    Writes.STOP: "writes stop",
}


def show_report(report: PlanReport, console: Console) -> None:
    """Print the plan, then the advice on versions, fast failover and sized settings."""
    show(report.plan, console, report.uses, report.losses)
    for line in version_lines(report.older_versions):
        console.print(line)
    for sentence in report.fast_failover_obstacles:
        console.print(Text(sentence, style="yellow"))
    for sentence in report.tuning_offers:
        console.print(Text(sentence))


def show(
    plan: Plan, console: Console, uses: Footprint | None = None, losses: Sequence[Loss] = ()
) -> None:
    """Print every change with its reasons, what the stack will use and survive, and a summary.

    For a stack that is up, it also says what clients will notice.
    """
    for change in plan.changes:
        if change.action is not Action.NONE:
            _change(change, console)
        for reason in change.reasons if change.action is Action.NONE else ():
            console.print(Text.assemble(("= ", "cyan"), (change.address, "bold"), f" {reason}"))
    if uses:
        console.print("The stack will use:")
        for label, words in _footprint(uses):
            console.print(Text.assemble((f"  {label:<12}", "dim"), words), soft_wrap=True)
    for line in _losses(losses, detailed=bool(plan.pending)):
        console.print(line, soft_wrap=True)
    if plan.pending and not plan.refused and any(change.recorded for change in plan.changes):
        show_impacts(plan.impacts, console)
    console.print(Text(plan.summary, style="bold"))


def show_impacts(impacts: Sequence[Impact], console: Console) -> None:
    """Print what clients will notice, each thing once."""
    console.print("What clients will notice:" if impacts else plan_words.UNNOTICED)
    for sentence in plan_words.sentences(impacts):
        console.print(Text(f"  {sentence}", style="yellow"), soft_wrap=True)


def _losses(losses: Sequence[Loss], *, detailed: bool) -> Iterator[Text]:
    """A sentence for each cluster; if `detailed`, also a line for each outcome."""
    clusters = dict.fromkeys(one.cluster for one in losses)
    for name in clusters:
        singles, pairs = (
            [one for one in losses if one.cluster == name and len(one.hosts) == size]
            for size in (1, 2)
        )
        layout = "The layout" if len(clusters) == 1 else f"The layout of {name}"
        if fatal := [one for one in singles if not one.survived]:
            yield Text(f"{layout} does not survive the loss of {_hosts(fatal)}.", style="yellow")
        else:
            most = "two hosts" if pairs and all(one.survived for one in pairs) else "one host"
            yield Text(f"{layout} survives the loss of any {most}.")
        if detailed:
            yield from _outcomes(singles, "any one host", "any other host")
            yield from _outcomes(pairs, "any two hosts", "any other two")


def _outcomes(losses: Sequence[Loss], everything: str, rest: str) -> Iterator[Text]:
    """Losses with the same outcome share a line; a long list of the most common is left out."""
    alike: dict[str, list[Loss]] = {}
    for one in losses:
        alike.setdefault("; ".join(filter(None, (WRITES[one.writes], one.reason))), []).append(one)
    ordered = sorted(alike.items(), key=lambda item: len(item[1]))
    for words, some in ordered:
        which = _hosts(some)
        if len(alike) == 1:
            which = everything
        elif some is ordered[-1][1] and len(some) > _LISTED:
            which = rest
        yield Text.assemble((f"  without {which}: ", "dim"), words)


_LISTED = 3


def _hosts(losses: Sequence[Loss]) -> str:
    return " or ".join("+".join(one.hosts) for one in losses)


def _footprint(uses: Footprint) -> Iterator[tuple[str, str]]:
    if uses.postgresql:
        unknown = "the version in the machines' image or packages; set `version` to choose"
        yield "PostgreSQL", " and ".join(one or unknown for one in uses.postgresql)
    for words in uses.sized_to:
        yield "settings", f"sized to {words}; `pgstead plan --settings` lists them"
    ports = (f"{role} {', '.join(map(str, used))}" for role, used in uses.ports.items())
    yield "ports", "; ".join(ports)
    for number, one in enumerate(uses.folders):
        yield "" if number else "folders", f"{one.path} {one.where}: {one.holds}"


def show_settings(tunings: Sequence[Tuned], console: Console) -> None:
    """Print the sized settings of each cluster or server, with the reason for each."""
    for one in tunings:
        if one.share is None:
            console.print(Text(f"{one.name} is not tuned: it has PostgreSQL's defaults."))
            continue
        console.print(Text(f"Settings of {one.name}, for {one.share}:", style="bold"))
        for each in one.settings:
            value, why = each.value, each.reason
            if each.given is not None:
                value, why = each.given, f"from the stack file, in place of {each.value}"
            line = Text.assemble(f"  {each.name:<34}{value:<7} ", (why, "dim"))
            console.print(line, soft_wrap=True)
        for machine, own in one.own.items():
            values = ", ".join(f"{name} {value}" for name, value in own.items())
            console.print(Text(f"  {machine} has more memory: {values}"), soft_wrap=True)


def tuning_as_json(tuned: Tuned) -> dict[str, Any]:
    """The sized settings of a cluster or server; sizes are in MB."""
    return {
        "name": tuned.name,
        "machines": list(tuned.machines),
        "sized_to": asdict(tuned.share) if tuned.share else None,
        "settings": [asdict(one) for one in tuned.settings],
        "own": tuned.own,
    }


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


def as_json(report: PlanReport) -> dict[str, Any]:
    """The plan and its advice as one document; only a stack in a cloud has `api_requests`."""
    plan = report.plan
    return {
        **({} if report.requests is None else {"api_requests": report.requests}),
        "summary": plan.summary,
        "pending": len(plan.pending),
        "uses": asdict(report.uses) if report.uses else None,
        "losses": [{**asdict(one), "survived": one.survived} for one in report.losses],
        "clients": _impacts(plan.impacts),
        "notes": [
            f"{change.address} {reason}"
            for change in plan.changes
            if change.action is Action.NONE
            for reason in change.reasons
        ],
        "changes": [_json(change) for change in plan.changes if change.action is not Action.NONE],
        "versions": list(report.older_versions),
        "fast_failover": list(report.fast_failover_obstacles),
        "tuning": [tuning_as_json(one) for one in report.tunings],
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
        "clients": _impacts(change.impacts),
    }


def _impacts(impacts: Sequence[Impact]) -> list[dict[str, str]]:
    return [
        {"kind": one.kind, "subject": one.subject, "text": one.text}
        for one in dict.fromkeys(impacts)
    ]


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
