"""The cluster as this host sees it. Each server is asked directly, so nothing needs a quorum."""

from __future__ import annotations

import glob
import json
import os
import socket
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from pgstead.agent.alerts.succession import ask_awaited, read_view
from pgstead.agent.backups.repository_names import FIRST, REPOSITORY_VARIABLE, SECOND, backups_title
from pgstead.agent.backups.server import Failure, run_tool
from pgstead.agent.common.files import read_text
from pgstead.agent.common.mounts import mount_of
from pgstead.agent.common.process import TIMED_OUT, become_user, reason_of, time_limited
from pgstead.agent.common.sql import conninfo
from pgstead.agent.common.units import format_size
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.keys import FINDING_KEYS, LEADER_FINDINGS_KEY, PRESENCE_KEYS
from pgstead.agent.daemon.member import Tls, member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import EtcdView, takeover_problems
from pgstead.agent.failover.proof import roster_from
from pgstead.agent.health.backups import answered_backups
from pgstead.agent.health.checks import sorts_differently
from pgstead.agent.health.facts import BALANCER as BALANCER_KIND
from pgstead.agent.health.facts import ETCD as ETCD_KIND
from pgstead.agent.health.facts import (
    NOT_ASKED,
    PATRONI,
    STANDALONE,
    BalancerAnswer,
    Cause,
    ClusterFacts,
    EtcdFacts,
    Facts,
    MachineFacts,
    Reported,
    Unknown,
    etcd_answer,
    patroni_answer,
    servers_in_use,
)
from pgstead.agent.health.finding import DISK, NOTICE, PROBLEM, UNCHECKED, Finding
from pgstead.agent.health.limits import A_DAY, USUAL_BACKUPS
from pgstead.agent.health.problems import (
    ANY_FILE,
    disk_of,
    holders_problem,
)
from pgstead.agent.health.queries import ServerReader
from pgstead.agent.health.records import joined_facts, recorded, replayed
from pgstead.agent.health.reports import aged_findings, agent_report
from pgstead.agent.health.resources import disks_of, free_memory
from pgstead.agent.health.rules import Limits, findings
from pgstead.agent.health.verdicts import verdict
from pgstead.agent.on_call.cards import BALANCER, ETCD, POSTGRES, Card, Peer, elsewhere, text_of
from pgstead.agent.on_call.isolation import ask_isolated
from pgstead.agent.on_call.probes import ASK_SECONDS, EtcdState, etcd_state, haproxy_rows, why_not
from pgstead.agent.on_call.tools import etcd_tls, psql_call
from pgstead.agent.on_call.virtual_ip import holders_of
from pgstead.agent.postgres.collations import COLLATIONS_TAG, DIFFERENT
from pgstead.agent.postgres.pgoptions import pgoptions
from pgstead.agent.postgres.reserve import AS_WAL_SENDER, NO_CONNECTION_LEFT
from pgstead.agent.postgres.standby_settings import ALIAS
from pgstead.agent.postgres.work import CRASH_RECOVERY, LET_IT_FINISH, crash_recovery
from pgstead.agent.services.states import RUNNING, ServiceState, unit_states

SQL_SECONDS = 8
BACKUP_SECONDS = 10.0
STATUS_SECONDS = 13.0
"""For all sections together, so that the command answers within 15 s."""

_USUAL_LIMITS: Limits = {FIRST: USUAL_BACKUPS, SECOND: USUAL_BACKUPS}


@dataclass
class Section:
    """Rows of a table, and the facts behind them."""

    rows: list[Sequence[str]] = field(default_factory=list)
    facts: Facts = field(default_factory=Facts)

    @property
    def problems(self) -> list[Finding]:
        """What follows from this section alone."""
        return findings(self.facts, _USUAL_LIMITS)


def _reporting(*problems: Finding) -> Facts:
    """For what only this command checks."""
    return Facts(reported=tuple(map(Reported, problems)))


def _machine(card: Card, name: str, kind: str, answer: Any, **facts: Any) -> MachineFacts:
    """An `answer` may be the error that came instead. A refusal shows that the host lives."""
    if isinstance(answer, Exception):
        cause = answer.__cause__ or answer
        facts["is_reached"] = isinstance(cause, (ConnectionError, ssl.SSLError, Failure))
        answer = Unknown(why_not(answer))
    return MachineFacts(name, kind, answer, host=card.hosts.get(name, ""), **facts)


def _ago(moment: float) -> str:
    seconds = max(0, int(time.time() - moment))
    for size, unit in ((int(A_DAY), "days"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{seconds // size} {unit} ago"
    return f"{seconds} s ago"


def _agent_member(card: Card) -> Any:
    return json.loads(text_of(card.files["agent"]))["member"]


def _members(card: Card) -> Section:
    tls = Tls(**_agent_member(card)["tls"])

    def ask(peer: Peer) -> dict[str, Any]:
        status, said = web_request(f"https://{peer.place}/patroni", tls, timeout=ASK_SECONDS)
        if not isinstance(said, dict):
            raise Failure(f"HTTP status {status}")
        return said

    answers = ask_all(ask, card.members, 2 * ASK_SECONDS)
    is_down = any(isinstance(said, dict) and said.get("state") != "running" for said in answers)
    return members_section(card, answers, _recoveries(card) if is_down else None)


def _recoveries(card: Card) -> dict[str, str]:
    """How far each member is in a crash recovery; of the others, their agents say it in etcd."""
    (view,) = ask_all(read_view, [member_from(_agent_member(card))], ASK_SECONDS / 2)
    keys = view.keys if isinstance(view, EtcdView) else {}
    recoveries = {}
    for peer in card.members:
        tasks = (stored_json(keys, PRESENCE_KEYS + peer.name) or {}).get("tasks", {})
        recoveries[peer.name] = tasks.get("repair", {}).get("recovery", "")
    return {**recoveries, card.own.name: crash_recovery(card.folders[0])}


def _recovering(recovery: str) -> Cause | None:
    return Cause(CRASH_RECOVERY, recovery, LET_IT_FINISH) if recovery else None


def members_section(
    card: Card,
    answers: Sequence[Mapping[str, Any] | Exception],
    recoveries: Mapping[str, str] | None = None,
) -> Section:
    """From what each member's Patroni says of itself."""
    pages = {
        peer.name: page
        for peer, page in zip(card.members, answers)
        if not isinstance(page, Exception)
    }
    machines = [
        _machine(
            card,
            peer.name,
            PATRONI,
            page if isinstance(page, Exception) else patroni_answer(page),
            cluster=card.stack,
            cause=_recovering((recoveries or {}).get(peer.name, "")),
        )
        for peer, page in zip(card.members, answers)
    ]
    leaders = [machine for machine in machines if machine.patroni.leads]
    leader = pages[leaders[0].name] if len(leaders) == 1 else {}
    confirming = {
        stream["application_name"].removesuffix(ALIAS): stream["sync_state"]
        for stream in leader.get("replication", ())
        if stream["sync_state"] in ("sync", "quorum")
    }
    follows = leader.get("role") == "standby_leader"
    rows: list[Sequence[str]] = []
    for peer, machine in zip(card.members, machines):
        page = pages.get(peer.name, {})
        role = f"{confirming[peer.name]} standby" if peer.name in confirming else "replica"
        if machine.patroni.leads:
            role = "standby leader" if follows else "leader"
        timeline = f"timeline {page['timeline']}" if "timeline" in page else ""
        end = leader.get("xlog", {}).get("location")
        replayed_to = page.get("xlog", {}).get("replayed_location")
        lag = f"lag {format_size(max(0, end - replayed_to))}" if end and replayed_to else ""
        role = role if machine.patroni.state == "running" else "-"
        rows.append((peer.name, card.where(peer), role, verdict(machine).state, timeline, lag))
    cluster = ClusterFacts(
        card.stack,
        paused=any(page.get("pause") for page in pages.values()),
        synchronous=card.synchronous or card.strict,
        strict=card.strict,
        has_standby=bool(confirming) if leader else NOT_ASKED,
        follows=follows,
        receives_wal=leaders[0].patroni.streams if leader else NOT_ASKED,
    )
    tags = {name: (page.get("tags") or {}).get(COLLATIONS_TAG) for name, page in pages.items()}
    differing = (sorts_differently(name, ANY_FILE) for name in tags if tags[name] == DIFFERENT)
    return Section(
        rows, replace(_reporting(*differing), machines=tuple(machines), clusters=(cluster,))
    )


def _agents(card: Card) -> Section:
    """What the cluster's agents know, and for whom it waits. Another section tells of etcd."""
    settings = json.loads(text_of(card.files["agent"]))
    member = member_from(settings["member"])
    awaited: tuple[str, ...] = ()
    if (view := read_view(member)) is None:
        return Section()
    if task := settings["tasks"].get("succession"):
        awaited = ask_awaited(member, view, roster_from(task["roster"]))
    machines, reported = [], []
    for peer in card.members:
        # Patroni's own key has expired if it hangs, or cannot start.
        tasks = (stored_json(view.keys, PRESENCE_KEYS + peer.name) or {}).get("tasks", {})
        report = agent_report(tasks, takeover_problems(tasks))
        machines.append(MachineFacts(peer.name, agent=report))
        if tasks and peer != card.own:
            reported += aged_findings(stored_json(view.keys, FINDING_KEYS + peer.name))
    if view.leader != card.own.name:
        reported += aged_findings(stored_json(view.keys, LEADER_FINDINGS_KEY))
    cluster = ClusterFacts(card.stack, awaited=awaited)
    return Section([], Facts(tuple(machines), (cluster,), reported=tuple(reported)))


def _sql(card: Card, database: str, statements: str) -> str:
    """What this host's server answers. Raises `OSError`; `TimeoutError` if it hangs."""
    for more in ({}, AS_WAL_SENDER):
        login = {"dbname": database, "options": pgoptions(), **more}
        call = psql_call(card, ["-XAtqw", "-d", conninfo(**login), "-c", statements])
        words = ["runuser", "-u", call.user, "--", *time_limited(call.words, SQL_SECONDS)]
        done = run_tool(words, None, SQL_SECONDS + 1)
        if done.returncode == TIMED_OUT:
            raise TimeoutError("no answer in time")
        if done.returncode == 0:
            return str(done.stdout.strip())
        if NO_CONNECTION_LEFT not in done.stderr:
            break
    raise OSError(reason_of(done))


def _standalone(card: Card) -> Section:
    own = (card.own.name, card.where(card.own), "standalone")
    try:
        version = _sql(card, "postgres", "SHOW server_version")
    except OSError as error:
        cause = _recovering(crash_recovery(card.folders[0]))
        machine = _machine(card, card.own.name, STANDALONE, Unknown(str(error)), cause=cause)
        return Section([(*own, verdict(machine).state)], Facts((machine,)))
    return Section([(*own, "running", f"version {version.split()[0]}")])


def _checks(card: Card) -> Section:
    """Those of `pgstead status`, for this host's server. Other sections tell if it is down."""

    def ask(database: str, statements: str) -> str:
        try:
            return _sql(card, database, statements)
        except TimeoutError:  # the reader would skip that query, as it does one that fails
            raise Failure(f"PostgreSQL of {card.own.name} did not answer in time") from None

    try:
        inside = ServerReader().facts(lambda database: nullcontext(partial(ask, database)))
    except OSError as error:
        return Section([(f"not checked: {error}",)])
    return Section([], Facts((MachineFacts(card.own.name, inside=inside),)))


def _etcd(card: Card) -> Section:
    """From an etcd member, or as Patroni reaches it: that may be an etcd of another stack."""
    if card.own.kind == ETCD:
        tls, places = etcd_tls(card), [one.place for one in card.members]
    else:
        login = _agent_member(card)["etcd"]
        tls, places = Tls(**login["tls"]), login["endpoints"]
    names = {one.place: (one.name, card.where(one)) for one in card.peers}

    def ask(place: str) -> tuple[EtcdState, Any]:
        state, url = etcd_state(place, tls), f"https://{place}/health"
        # Without a leader, that page takes seconds.
        return state, web_request(url, tls, timeout=ASK_SECONDS)[1] if state.has_leader else {}

    rows: list[Sequence[str]] = []
    machines, has_leader = [], False
    for place, answer in zip(places, ask_all(ask, places, 2 * ASK_SECONDS)):
        name, address = names.get(place, (place, ""))
        if isinstance(answer, Exception):
            rows.append((name, address, "no answer"))
            machines.append(_machine(card, name, ETCD_KIND, answer))
            continue
        state, page = answer
        has_leader |= state.has_leader
        role = "leader" if state.leads else "follower" if state.has_leader else "no leader"
        rows.append((name, address, role, format_size(state.size)))
        health = etcd_answer(page if isinstance(page, dict) else {})
        machines.append(_machine(card, name, ETCD_KIND, health, space=(state.size, state.quota)))
    return Section(
        rows, Facts(tuple(machines), etcd=(EtcdFacts(is_readable=has_leader or NOT_ASKED),))
    )


def _balancers(cards: list[Card]) -> Section:
    """This host's by its admin socket; of others only the port, which a firewall may hide."""
    here, card = {card.own.name: card for card in cards}, cards[0]

    def ask(peer: Peer) -> tuple[str, BalancerAnswer]:
        if peer.name in here:
            return balancer_state(haproxy_rows(here[peer.name].files["socket"]))
        socket.create_connection((peer.address, peer.port), ASK_SECONDS).close()
        return f"port {peer.port} is open", BalancerAnswer()

    rows: list[Sequence[str]] = []
    machines, peers = [], [peer for peer in card.peers if peer.kind == BALANCER]
    for peer, said in zip(peers, ask_all(ask, peers, 2 * ASK_SECONDS)):
        state, answer = (
            (f"no answer: {why_not(said)}", None) if isinstance(said, Exception) else said
        )
        rows.append((peer.name, card.where(peer), state))
        if answer is None and (peer.name in here or isinstance(said, ConnectionRefusedError)):
            why = "" if peer.name in here else ": it is down, or has no leader to lead them to"
            machines.append(
                _machine(card, peer.name, BALANCER_KIND, Unknown(f"it takes no connections{why}"))
            )
        elif answer is not None:
            machines.append(_machine(card, peer.name, BALANCER_KIND, answer))
    return Section(rows, Facts(tuple(machines)))


def balancer_state(rows: Sequence[Mapping[str, str]]) -> tuple[str, BalancerAnswer]:
    """Where HAProxy sends writes and reads, by its statistics."""
    sessions = {row["pxname"]: row["scur"] for row in rows if row["svname"] == "BACKEND"}
    parts = (
        f"{what} to {', '.join(servers_in_use(rows, proxy)) or 'no server'}"
        f" ({sessions[proxy]} open)"
        for proxy, what in (("primary", "writes"), ("read_only", "reads"))
        if proxy in sessions
    )
    return "; ".join(parts), BalancerAnswer(len(servers_in_use(rows, "primary")))


def _backups(card: Card, repository: str = "") -> Section:
    words = [sys.executable, "-IS", card.files["backup program"], card.files["backups"], "state"]
    done = run_tool(words, {**os.environ, REPOSITORY_VARIABLE: repository}, BACKUP_SECONDS)
    if done.returncode != 0:
        slow = f"the repository did not answer within {BACKUP_SECONDS:g} s"
        raise Failure(slow if done.returncode == TIMED_OUT else reason_of(done))
    leads = not os.path.exists(f"{card.folders[0]}/standby.signal")
    survey = json.loads(done.stdout.splitlines()[-1])["answer"]
    if not (leads or survey["error"]) and _follows(card):
        return Section([("none are taken while the cluster follows another site",)])
    has_second = "second repository" in card.files
    name = repository or (FIRST if has_second else "")
    queue = _limits(card)[name or FIRST]["queue"]
    return backups_section(survey, leads=leads, target=card.target, repository=name, queue=queue)


def _limits(card: Card) -> Limits:
    return card.backup_limits or _USUAL_LIMITS


def _follows(card: Card) -> bool:
    member = _agent_member(card)
    with suppress(OSError):
        config = web_request(f"{member['api']}/config", Tls(**member["tls"]), timeout=ASK_SECONDS)
        return isinstance(config[1], dict) and bool(config[1].get("standby_cluster"))
    return False


def backups_section(
    survey: Mapping[str, Any],
    *,
    leads: bool,
    target: str = "this server",
    repository: str = "",
    queue: int = USUAL_BACKUPS["queue"],
) -> Section:
    """From the backup program's `Survey`. The schedule and the WAL are the leader's matter."""
    taken = (survey["stanza"] or {}).get("taken", ())
    rows: list[Sequence[str]] = [
        ("the repository is unavailable" if survey["error"] else "none yet",)
    ]
    if taken:
        newest = f"the newest is {taken[-1]['label']}, {_ago(taken[-1]['end'])}"
        rows = [(f"{len(taken)} in the repository; {newest}",)]
    if skipped := survey.get("not_checked"):
        rows.append((f"not checked {_ago(skipped['at'])}: {skipped['said']}",))
    if not leads:
        own = ("waiting", "waiting_seconds", "dropped", "schedule_idle", "backup_idle")
        survey = {**survey, **dict.fromkeys(own, 0)}
    return Section(rows, Facts(backups=(answered_backups(target, repository, survey, queue),)))


def _services(cards: list[Card]) -> Section:
    rows: list[Sequence[str]] = []
    machines = []
    for card in cards:
        services = list(map(ServiceState.shown, unit_states(card.units)))
        for service in services:
            remarks = (
                [f"started {_ago(time.time() - service.uptime)}"]
                if service.state == RUNNING
                else []
            )
            remarks += [f"restarts: {service.restarts}"] if service.restarts else []
            rows.append((service.name, service.state, card.units[service.name], ", ".join(remarks)))
        if down := [service for service in services if service.state != RUNNING]:
            hint = f"see `pgstead-host logs {down[0].name}`"
            if on_purpose := [card.units[each.name] for each in down if each.is_disabled]:
                hint = (
                    f"{', '.join(on_purpose)} was stopped on purpose, as by `pgstead stop` or"
                    " `pgstead maintenance`: ask before you start it"
                )
            cause = Cause("; ".join(map(str, down)), hint=hint, is_down=True)
            machines.append(_machine(card, card.own.name, "", NOT_ASKED, cause=cause))
    return Section(rows, Facts(tuple(machines)))


def _virtual_ip(cards: list[Card]) -> Section:
    """Only a load balancer is sure to be in the address's network."""
    rows: list[Sequence[str]] = []
    problems, known = [], cards[0].virtual_ips
    for address in dict.fromkeys(known.values()):
        sharing = {
            one.name: one.address for one in cards[0].peers if known.get(one.name) == address
        }
        own = next((card.own.name for card in cards if card.own.name in sharing), None)
        if own is None:
            rows.append((address, f"for its holder, run pgstead-host on {', '.join(sharing)}"))
            continue
        holders = holders_of(address, own, sharing)
        if len(holders) != 1:  # it may be moving
            holders = holders_of(address, own, sharing)
        hosts = cards[0].hosts
        named = [f"{one} on {hosts[one]}" if one in hosts else one for one in holders]
        rows.append((address, f"held by {' and '.join(named) or 'nobody'}"))
        problems += holders_problem(address, named)
    return Section(rows, _reporting(*problems))


def _disks(cards: list[Card]) -> Section:
    folders = [*(folder for card in cards for folder in card.folders), "/"]
    rows: list[Sequence[str]] = []
    disks, problems = {}, []
    for folder, sizes in zip(folders, ask_all(os.statvfs, folders, ASK_SECONDS)):
        if isinstance(sizes, Exception):
            rows.append((folder, why_not(sizes)))
            problems.append(Finding(f"cannot read {folder}: {why_not(sizes)}", DISK, key=""))
            continue
        disk = disks[mount_of(folder)] = disk_of(mount_of(folder), sizes)
        rows.append((folder, f"{disk.percent}% used", f"{format_size(disk.free)} free"))
        if folder != "/":
            disks.update((each.mount, each) for each in disks_of(folder))
            for old in (f"{glob.escape(folder)}.kept-*", f"{glob.escape(folder)}/*.kept-*"):
                rows += [(place, "old data") for place in sorted(glob.glob(old))]
            discarded = sorted(glob.glob(f"{glob.escape(folder)}.discarded-wal/*"))
            rows += [(place, "discarded WAL") for place in discarded]
    card = next((card for card in cards if card.own.kind == POSTGRES), cards[0])
    machine = _machine(
        card, card.own.name, "", NOT_ASKED, disks=tuple(disks.values()), memory=free_memory()
    )
    return Section(rows, replace(_reporting(*problems), machines=(machine,)))


def _events(card: Card) -> Section:
    """What this host's agent saw and did in the last day."""
    events = json.loads(read_text(card.files["events"]) or "[]")
    recent = [one for one in events if time.time() - one["at"] < A_DAY]
    return Section([(_ago(one["at"]), one["text"]) for one in recent[-5:]])


def _away(cards: list[Card], kind: str) -> Section:
    others = elsewhere(cards, kind)
    return Section([(f"not on this host; run pgstead-host on {others}",)] if others else [])


def _as_its_user(look: Callable[[Card], Section], card: Card) -> Callable[[], Section]:
    """For a look that opens a machine's files or sockets. Each has a process of its own."""

    def without_root() -> Section:
        become_user({POSTGRES: "postgres", ETCD: "etcd", BALANCER: "haproxy"}[card.own.kind])
        return look(card)

    return without_root


def _looks(cards: list[Card]) -> Iterator[tuple[str, Callable[[], Section]]]:
    kinds = {card.own.kind: card for card in cards}
    server = kinds.get(POSTGRES)
    member = server if server and "patroni" in server.files else None
    etcd = kinds.get(ETCD) or member
    if IS_WHOLE:
        yield from _of_server(server, member) if server else ()
    if server is None:
        yield POSTGRES, partial(_away, cards, POSTGRES)
    yield ETCD, _as_its_user(_etcd, etcd) if etcd else partial(_away, cards, ETCD)
    balancer = kinds.get(BALANCER, cards[0])
    yield "Load balancers", _as_its_user(lambda _: _balancers(cards), balancer)
    yield "Virtual IP", partial(_virtual_ip, cards)
    if IS_WHOLE:
        yield from _of_backups(server) if server else ()
    yield "Services on this host", partial(_services, cards)
    yield "Disks on this host", partial(_disks, cards)
    if server:
        yield "Agent on this host", _as_its_user(_events, server)


def _of_server(server: Card, member: Card | None) -> Iterator[tuple[str, Callable[[], Section]]]:
    yield POSTGRES, _as_its_user(_members, member) if member else partial(_standalone, server)
    yield "Inside this host's server", partial(_checks, server)
    if member:
        yield "Agents", _as_its_user(_agents, member)


def _of_backups(server: Card) -> Iterator[tuple[str, Callable[[], Section]]]:
    if "backups" in server.files:
        yield "Backups", _as_its_user(_backups, server)
    if "second repository" in server.files:
        second = partial(_backups, repository=SECOND)
        yield backups_title("Backups", SECOND), _as_its_user(second, server)


def _table(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    for row in rows:
        widths = (max(len(one[n]) for one in rows if n < len(one)) for n in range(len(row)))
        yield "  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip()


def _unchecked(title: str, why: str) -> Section:
    return Section([("unknown",)], _reporting(Finding(f"{title}: {why}", UNCHECKED, key="")))


def _rows_and_facts(title: str, look: Callable[[], Section]) -> tuple[object, object]:
    try:
        section = look()
    except Exception as error:  # noqa: BLE001 - the other sections still count
        section = _unchecked(title, why_not(error))
    return section.rows, recorded(section.facts)


def show_status(cards: list[Card]) -> int:
    """Print it. The exit code is 1 if there is a problem or a warning."""
    looks, parts = list(_looks(cards)), []
    print(f"Stack {cards[0].stack}, seen from {socket.gethostname()}", flush=True)
    questions = [partial(_rows_and_facts, title, look) for title, look in looks]
    for (title, _), answer in zip(looks, ask_isolated(questions, STATUS_SECONDS)):
        section = _unchecked(title, f"no answer within {STATUS_SECONDS:g} s")
        if answer:
            section = Section(answer[0], replayed(answer[1]))
        if section.rows:
            print("", title, *_table(section.rows), sep="\n", flush=True)
        parts.append(section.facts)
    all_findings = findings(joined_facts(parts), _limits(cards[0]))
    problems = [finding for finding in all_findings if finding.severity is not NOTICE]
    if notices := [finding for finding in all_findings if finding.severity is NOTICE]:
        print("", "Notes", *(f"  {notice}" for notice in notices), sep="\n")
    print("\nProblems" if problems else "\nNo problem is seen from this host.")
    for problem in problems:
        print(f"  {problem}" if problem.severity is PROBLEM else f"  warning: {problem}")
    return 1 if problems else 0
