"""Puts what is known of a stack into words and shapes, and those into HTML. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from typing import Any, Literal

from jinja2 import Environment, PackageLoader, StrictUndefined, select_autoescape

from pgstead.agent.common.units import counted, format_size
from pgstead.agent.health.finding import DOWN, STACK_STOPPED
from pgstead.clusters.backups import catalog
from pgstead.clusters.backups.catalog import Backups
from pgstead.clusters.inspection import activity, load_texts, tables
from pgstead.clusters.inspection.load import Load
from pgstead.clusters.inspection.texts import duration, percent
from pgstead.console.curves import lag, latency, rates
from pgstead.console.facts import Facts
from pgstead.console.inside import RANGES, ChosenRange, Inside, Past
from pgstead.console.load_chart import layer_of, load_chart
from pgstead.console.record import BALANCER, WRITERS, Outage, leader
from pgstead.engine import plan_words
from pgstead.engine.plan import ETCD, MACHINE, RUNNING, Action, Change, Plan
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.redaction import redact

Tone = Literal["good", "busy", "bad", "none"]
"""How something is: well, changing at the moment, wrong, or not known."""

SETTLING = timedelta(seconds=15)
"""After a change of leaders, standbys need so long to follow the new one."""

SHORT = 40
"""Characters of a problem that still is a title."""

PARTS = ("headline", "picture", "aside", "lag", "writes", "plan", "backups", "connect", "job")
"""The parts of a stack's page that change by themselves: a template each."""

DATABASE_PARTS = ("summary", "servers", "transactions", "sessions", "queries", "tables", "connect")
"""Those of its page about the database."""

LOAD_PARTS = ("chart", "peaks", "statements", "blockers", "waits", "machines")
"""Those of its page about the load, each after `load-`."""

POSTGRES = (*WRITERS, "sync standby", "quorum standby", "replica", "primary", "patroni")
"""The roles of PostgreSQL's servers in `status`; the last is that of one which does not answer."""

STATES = {"running": "takes writes", "streaming": "follows the leader"}
"""What healthy servers do, by Patroni's state."""


@dataclass(frozen=True, slots=True)
class Headline:
    """How the stack is, in a line, and what there is to know in another one."""

    tone: Tone
    title: str
    text: str


@dataclass(frozen=True, slots=True)
class Card:
    """A machine in the picture; `at` is where its middle is, in percent of the row's width.

    `wrong` says what is wrong with it, and `planned` what the plan would change. `agent` is the
    state of its agent, if that is known.
    """

    machine: str
    tone: Tone
    role: str
    leads: bool
    state: str
    lag: str
    timeline: str
    address: str
    at: float
    wrong: tuple[str, ...] = ()
    planned: str = ""
    agent: str = ""
    host: str = ""


@dataclass(frozen=True, slots=True)
class Picture:
    """The machines of a stack by what they do.

    `settings` and `etcd_settings` are what the plan would change in settings of a whole cluster.
    """

    balancers: tuple[Card, ...]
    servers: tuple[Card, ...]
    etcd: tuple[Card, ...]
    helpers: tuple[Card, ...]
    settings: str = ""
    etcd_settings: str = ""

    @property
    def leaders(self) -> tuple[Card, ...]:
        """Those that take writes."""
        return tuple(one for one in self.servers if one.leads)


@dataclass(frozen=True, slots=True)
class Changed:
    """A change of the plan."""

    address: str
    action: str
    effect: str
    reasons: tuple[str, ...]
    lines: tuple[tuple[str, bool], ...]
    """What differs, and whether somebody changed it by hand; that comes first."""


def parts(facts: Facts) -> dict[str, str]:
    """The HTML of each part of a stack's page."""
    known = _known(facts)
    return {name: _render(f"{name}.html.j2", **known) for name in PARTS}


def page(facts: Facts, others: Sequence[tuple[str, str]] = ()) -> str:
    """A stack's whole page; `others` are the name and address of each stack of the console."""
    return _render("page.html.j2", **_known(facts), parts=parts(facts), others=others)


def database_parts(facts: Facts, inside: Inside) -> dict[str, str]:
    """The HTML of each part of the page about a stack's database."""
    status = facts.look.status if facts.look else None
    members = status.members if status else ()
    known = {
        "facts": facts,
        "inside": inside,
        "status": status,
        "headline": _inside_headline(facts, inside),
        "disks": {one.machine: one.condition.disks for one in members if one.condition},
        "rates": rates(inside.rates),
        "command": partial(command, facts),
    }
    return {name: _render(f"{name}.html.j2", **known) for name in DATABASE_PARTS}


def database_page(facts: Facts, inside: Inside, others: Sequence[tuple[str, str]] = ()) -> str:
    shown = database_parts(facts, inside)
    return _render("database.html.j2", facts=facts, parts=shown, others=others)


def load_parts(facts: Facts, chosen: ChosenRange, past: Past) -> dict[str, str]:
    """The HTML of each part of the page about a stack's load."""
    load = past.load if isinstance(past.load, Load) else None
    known = {
        "past": past,
        "load": load,
        "is_known": load is not None and load.has_samples,
        "chart": load_chart(load, past.events) if load else None,
        "chosen": chosen,
        "ranges": RANGES,
        "words": load_texts,
        "layer_of": layer_of,
        "command": partial(command, facts),
    }
    return {f"load-{name}": _render(f"load-{name}.html.j2", **known) for name in LOAD_PARTS}


def load_page(
    facts: Facts, chosen: ChosenRange, past: Past, others: Sequence[tuple[str, str]] = ()
) -> str:
    shown = load_parts(facts, chosen, past)
    return _render("load.html.j2", facts=facts, parts=shown, others=others)


def _inside_headline(facts: Facts, inside: Inside) -> Headline:
    """Not "Everything works" above sessions that wait, although `status` allows them a minute."""
    found = headline(facts)
    servers = inside.activity.servers if isinstance(inside.activity, activity.Activity) else ()
    blocked = sum(
        one.blocked and (one.lock_seconds or one.seconds or 0) >= 1
        for server in servers
        for one in server.sessions
    )
    if blocked and found.tone == "good":
        waits = "waits" if blocked == 1 else "wait"
        return Headline("busy", f"{counted(blocked, 'session')} {waits} for a lock", found.text)
    return found


def overview(stacks: Sequence[tuple[str, Facts]]) -> str:
    """The list of all stacks, each with its address."""
    told = [(address, facts.name, headline(facts)) for address, facts in stacks]
    return _render("overview.html.j2", stacks=told)


def front(stacks: Sequence[tuple[str, Facts]]) -> str:
    return _render("front.html.j2", overview=overview(stacks))


def message(title: str, text: str, onward: str = "") -> str:
    """A page that only says something; `onward` is where it leads to at once."""
    return _render("message.html.j2", title=title, text=text, onward=onward)


def _known(facts: Facts) -> dict[str, Any]:
    status = facts.look.status if facts.look else None
    plan = facts.plan.plan if facts.plan else None
    drawn = _picture(facts)
    servers = [one.machine for one in drawn.servers] if drawn and len(drawn.servers) > 1 else []
    return {
        "facts": facts,
        "status": status,
        "headline": headline(facts),
        "problems": problems(facts),
        "settling": _settling(facts),
        "picture": drawn,
        "leader": leader(status) if status else "",
        "changes": changes(plan) if plan else (),
        "costs": costs(plan) if plan else (),
        "curves": (lag(facts.points, facts.outages, servers), latency(facts.points, facts.outages)),
        "command": partial(command, facts),
    }


def command(facts: Facts, kind: str, *words: str) -> str:
    """A command to paste."""
    return shlex.join(("pgstead", *kind.split(), str(facts.file), *words))


# -- how it is


def _settling(facts: Facts) -> bool:
    """Whether what is wrong passes by itself: somebody changes the stack, or has just done so."""
    look = facts.look
    if look is None or look.status is None:
        return False
    if look.changing:
        return True
    job = facts.job if facts.job and facts.job.kind != "backup" else None
    ends = (facts.succeeded, job.ended if job and job.code == 0 else None)
    lately = any(one is not None and look.at - one < SETTLING for one in ends)
    running = job is not None and job.running
    return (running or lately) and not look.status.lasting


def headline(facts: Facts) -> Headline:
    look = facts.look
    if look is None:
        return Headline("none", f"Checking {facts.name}", "This takes a moment.")
    if look.error or look.status is None:
        error = look.error
        hint = error.hint if error and error.hint else "Its status is unavailable."
        title = _sentence(error.message if error else "unknown").rstrip(".")
        return Headline("bad", title, _sentence(hint))
    status, first = look.status, leader(look.status)
    if look.changing:
        who = look.changing
        since = f"{who.since.astimezone():%H:%M:%S}"
        words = f"By {who.user} on {who.host}, since {since}. {_leads(status, first)}"
        return Headline("busy", f"`{who.command}` is running", words)
    if status.whole:
        return Headline("good", "Everything works", _leads(status, first))
    if _settling(facts) and first:
        return Headline("busy", "The others are about to follow", _leads(status, first))
    return Headline("bad", _trouble(status), _leads(status, first))


def _trouble(status: Status) -> str:
    """The only problem, if it is short, or how many there are."""
    first, *others = [problem.text for problem in status.problems] or ["a problem"]
    if others or len(first) > SHORT:
        return f"{len(others) + 1} problem{'s' if others else ''}"
    return _sentence(first).rstrip(".")


def _leads(status: Status, first: str) -> str:
    servers = [one for one in status.members if one.role in POSTGRES]
    if not servers:
        return ""
    if not first:
        waits = f": the cluster waits for {' or '.join(status.awaited)}" if status.awaited else ""
        return f"No server takes writes now{waits}."
    if status.writes_wait:
        return f"{first} leads, but writes wait for a standby."
    follow = sum(one.healthy for one in servers if one.machine != first)
    behind = {0: "", 1: "; one standby follows it"}.get(follow, f"; {follow} standbys follow it")
    if status.follows:
        link = next((str(one) for one in status.sites), "follows another site, read-only")
        return f"{first} {link}{behind}."
    return " ".join((f"{first} takes writes{behind}.", *(_sentence(str(s)) for s in status.sites)))


def _sentence(text: str) -> str:
    """With a capital, unless it begins with the name of a file or machine, and a full stop."""
    text = redact(text)
    if text.partition(" ")[0].isalpha():
        text = text[:1].upper() + text[1:]
    return text + ("" if text.endswith((".", "`")) else ".")


def problems(facts: Facts) -> tuple[str, ...]:
    """What is wrong, in words; while a command starts the stack, not that it is stopped."""
    look = facts.look
    if look is None or look.status is None:
        return ()
    expected = STACK_STOPPED if look.changing else None
    return tuple(str(problem) for problem in look.status.problems if problem.check != expected)


# -- the picture


def _picture(facts: Facts) -> Picture | None:
    """The picture as of now; while a command changes the stack, its plan is out of date."""
    if facts.look is None or facts.look.status is None:
        return None
    plan = facts.plan.plan if facts.plan and not facts.look.changing else None
    return picture(facts.look.status, plan, settling=_settling(facts))


def picture(status: Status, plan: Plan | None = None, *, settling: bool = False) -> Picture:
    """Where each machine is in the picture: always at the same place, whoever leads."""

    def cards(name: str) -> tuple[Card, ...]:
        row = [one for one in status.members if _row(one) == name]
        return tuple(
            _card(one, status, plan, at=100 * (place + 0.5) / len(row), settling=settling)
            for place, one in enumerate(row)
        )

    others = [one for one in plan.changes if one.kind != MACHINE] if plan else []
    return Picture(
        cards("balancers"),
        cards("servers"),
        cards("etcd"),
        cards("helpers"),
        settings=_mark([one for one in others if one.kind != ETCD]),
        etcd_settings=_mark([one for one in others if one.kind == ETCD]),
    )


def _row(member: MemberStatus) -> str:
    if member.role == BALANCER:
        return "balancers"
    if member.role.startswith("etcd") or member.role == "learner":
        return "etcd"
    return "servers" if member.role in POSTGRES or member.timeline else "helpers"


def _card(
    member: MemberStatus, status: Status, plan: Plan | None, *, at: float, settling: bool
) -> Card:
    leads = member.role in WRITERS and member.healthy
    own = [c for c in plan.changes if c.address == f"{MACHINE}.{member.machine}"] if plan else []
    wrong = tuple(_wrong(member, status))
    tone: Tone = "good" if member.healthy else "busy" if settling else "bad"
    serves = member.healthy and member.role in POSTGRES
    state = STATES.get(member.state, member.state) if serves else member.state
    if leads and status.follows:
        state = "follows the other site" if member.state == "streaming" else "receives no WAL"
    if member.primaries > 1:
        state = "checks which server leads"
    if leads and status.writes_wait:
        state = "leads, but writes wait"
    if member.never_leads:
        state += ", never leads"
    return Card(
        member.machine,
        "bad" if wrong and tone == "good" else tone,
        member.role.removeprefix("etcd "),
        leads,
        f"{state}, restart pending" if member.pending_restart else state,
        "" if member.lag is None else format_size(member.lag),
        "" if member.timeline is None else str(member.timeline),
        member.address,
        round(at, 2),
        wrong,
        _mark(own),
        _agent(member),
        member.host,
    )


def _agent(member: MemberStatus) -> str:
    if member.agent is None or member.agent.running is None:
        return ""
    return "down" if not member.agent.running else "failing" if member.agent.errors else "runs"


def _wrong(member: MemberStatus, status: Status) -> Iterator[str]:
    """Problems with the machine, other than that it is down, which its state says."""
    if member.reason:
        yield redact(member.reason)
    for problem in status.problems:
        if member.machine in (problem.machine, problem.cluster) and problem.check != DOWN:
            yield redact(problem.removeprefix(f"{member.machine}: "))


def _mark(changes: Iterable[Change]) -> str:
    """What the plan would change, in a few words: what was changed by hand counts most.

    That a service is down is no such change, and the picture shows it anyway.
    """
    due = Plan(tuple(changes)).pending
    found = [each for one in due for each in plan_words.differences(one)]
    drift = sum(each.drift and not each.key.startswith(RUNNING) for each in found)
    if drift:
        return f"{drift} changed by hand"
    down = found and all(each.key.startswith(RUNNING) for each in found)
    return f"{_action(due[0])} planned" if due and not down else ""


# -- the plan


def changes(plan: Plan) -> tuple[Changed, ...]:
    """Everything that `up` would do, in words."""
    return tuple(
        Changed(
            change.address,
            _action(change),
            plan_words.effect(change),
            tuple(map(redact, change.reasons)),
            tuple(
                (redact(plan_words.in_words(one)), one.drift)
                for one in sorted(plan_words.differences(change), key=lambda one: not one.drift)
            ),
        )
        for change in plan.changes
        if change.action is not Action.NONE
    )


def _action(change: Change) -> str:
    return plan_words.WORDS.get(change.action, change.action.value)


def costs(plan: Plan) -> tuple[str, ...]:
    """What applying a plan means for those who use the database."""
    told = plan_words.sentences(plan.impacts)
    if gone := [one for one in plan.pending if one.action is Action.DELETE]:
        names = ", ".join(one.address.partition(".")[2] for one in gone)
        told.append(f"Removes {names}; data is kept.")
    return tuple(told) or ("No downtime.",)


# -- for the templates


def moment(at: datetime | float) -> str:
    """A time of this machine: with the day, unless that is today."""
    here = (datetime.fromtimestamp(at, UTC) if isinstance(at, float | int) else at).astimezone()
    today = datetime.now(UTC).astimezone().date()
    return f"{here:%H:%M:%S}" if here.date() == today else f"{here:%-d %b %H:%M}"


def seconds(value: float) -> str:
    """A span of time, as short as it can be said."""
    if value < 10:  # noqa: PLR2004 - tenths count below
        return f"{value:.1f} s"
    if value < 100:  # noqa: PLR2004 - as above
        return f"{value:.0f} s"
    minutes = round(value / 60)
    return f"{minutes} min" if minutes < 100 else f"{minutes / 60:.0f} h"  # noqa: PLR2004


def prose(text: str) -> list[tuple[str, bool]]:
    """A text in pieces, and whether each is a command: between backticks."""
    return [(one, number % 2 == 1) for number, one in enumerate(text.split("`")) if one]


def restorable(found: Backups) -> str:
    """Which moments can be restored."""
    return _sentence(catalog.restorable(found))


def backup_warnings(found: Backups) -> list[str]:
    """What is wrong with the backups, beside a failure."""
    return [_sentence(redact(one)) for one in catalog.warnings(found).values()]


def span(found: Backups, now: datetime) -> tuple[tuple[float, float, str], ...]:
    """The time since the first backup as a bar: begin and length of each piece in percent."""
    first, last = found.taken[0].end, max(now.timestamp(), found.taken[-1].end + 1)
    scale = 100 / (last - first)
    holes = [(one.begin, one.end or last) for one in found.holes]
    pieces = [((begin - first) * scale, (end - begin) * scale, "hole") for begin, end in holes]
    base = "doubted" if found.verified and not found.verified.ok else "whole"
    if found.behind:
        length = min(100.0, max(1.0, found.waiting_seconds * scale))
        pieces.insert(0, (100 - length, length, "doubted"))
    return ((0.0, 100.0, base), *((round(a, 2), round(b, 2), kind) for a, b, kind in pieces))


def cause(outage: Outage) -> str:
    told = [f"`{outage.during}`"] if outage.during else []
    if outage.leaders:
        told.append(" → ".join(outage.leaders))
    if not told and outage.why and outage.seconds is None:
        told.append(redact(outage.why))
    return ", ".join(told) or "no other server took over"


@cache
def _environment() -> Environment:
    made = Environment(
        loader=PackageLoader("pgstead.console"),
        auto_reload=False,
        undefined=StrictUndefined,
        autoescape=select_autoescape(default=True, default_for_string=True),
        trim_blocks=True,
        lstrip_blocks=True,
    )
    made.filters |= {
        "moment": moment,
        "seconds": seconds,
        "size": format_size,
        "prose": prose,
        "redact": redact,
        "restorable": restorable,
        "backup_warnings": backup_warnings,
        "cause": cause,
        "sentence": _sentence,
        "duration": duration,
        "counted": counted,
        "number": "{:,}".format,
        "percent": percent,
        "tree": activity.tree,
        "advice": activity.advice,
        "caution": tables.caution,
    }
    made.globals |= {"span": span, "now": lambda: datetime.now(UTC)}
    return made


def _render(template: str, **values: Any) -> str:
    return _environment().get_template(template).render(values)
