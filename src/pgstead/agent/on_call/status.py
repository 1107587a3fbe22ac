"""The cluster as this host sees it. Each server is asked directly, so nothing needs a quorum."""

from __future__ import annotations

import glob
import json
import os
import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from pgstead.agent.alerts.succession import (
    ask_awaited,
    leaderless_problem,
    read_view,
    takeover_problem,
    waiting_problems,
)
from pgstead.agent.backups.repository_names import REPOSITORY_VARIABLE, SECOND, backups_title
from pgstead.agent.backups.server import Failure, run_tool
from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import TIMED_OUT, become_user, reason_of, time_limited
from pgstead.agent.common.sql import conninfo
from pgstead.agent.common.units import format_size
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.keys import PRESENCE_KEYS
from pgstead.agent.daemon.member import Tls, member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import EtcdView, takeover_problems
from pgstead.agent.failover.proof import roster_from
from pgstead.agent.health.checks import CheckedServer, server_findings, sorts_differently
from pgstead.agent.health.finding import BACKUPS, DISK, DOWN, NOTICE, UNCHECKED, Finding
from pgstead.agent.health.limits import A_DAY, ETCD_SHARE, LATE_WAL
from pgstead.agent.health.problems import (
    ANY_FILE,
    IS_PAUSED,
    NO_STANDBY,
    disk_of,
    holders_problem,
    shortages,
)
from pgstead.agent.health.queries import ServerReader
from pgstead.agent.on_call.cards import BALANCER, ETCD, POSTGRES, Card, Peer, elsewhere, text_of
from pgstead.agent.on_call.isolation import ask_isolated
from pgstead.agent.on_call.probes import ASK_SECONDS, etcd_state, haproxy_rows, why_not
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


@dataclass
class Section:
    """Rows of a table, and what is wrong."""

    rows: list[Sequence[str]] = field(default_factory=list)
    problems: list[Finding] = field(default_factory=list)

    def add(self, check: str, text: str, hint: str = "") -> None:
        self.problems.append(Finding(text, check, hint))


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


def _recovering(name: str, recovery: str) -> Finding:
    return Finding(f"PostgreSQL of {name} is in {CRASH_RECOVERY} ({recovery})", DOWN, LET_IT_FINISH)


def members_section(
    card: Card,
    answers: Sequence[Mapping[str, Any] | Exception],
    recoveries: Mapping[str, str] | None = None,
) -> Section:
    """From what each member's Patroni says of itself."""
    pairs = list(zip(card.members, answers))
    told = {peer.name: one for peer, one in pairs if not isinstance(one, Exception)}
    leaders = [
        name
        for name, one in told.items()
        if one.get("role") in ("primary", "standby_leader") and one.get("state") == "running"
    ]
    leader = told[leaders[0]] if len(leaders) == 1 else {}
    streams = {one["application_name"]: one for one in leader.get("replication", ())}
    streams |= {name: streams.pop(name + ALIAS) for name in told if name + ALIAS in streams}
    confirming = {name for name, one in streams.items() if one["sync_state"] in ("sync", "quorum")}
    follows, found = leader.get("role") == "standby_leader", Section()
    if not leaders:
        unable = [name for name, one in told.items() if one.get("watchdog_failed")]
        found.problems.append(leaderless_problem(unable, "no member that answers is the leader"))
    elif len(leaders) > 1:
        found.add("writers", f"several members take writes: {', '.join(leaders)}")
    elif follows and leader.get("replication_state") != "streaming":
        found.add("source", f"{leaders[0]} receives no WAL from the site that it follows")
    elif card.strict and not (confirming or follows):
        found.add(NO_STANDBY.check, "no standby confirms writes, so commits wait")
    if any(one.get("pause") for one in told.values()):
        found.add(IS_PAUSED.check, "Patroni is paused, so there is no failover")
    for peer, said in pairs:
        if isinstance(said, Exception):
            found.rows.append((peer.name, card.where(peer), "-", "no answer"))
            found.add(DOWN, f"Patroni of {peer.name} does not answer: {why_not(said)}")
            continue
        leads = peer.name in leaders
        role = (
            f"{streams[peer.name]['sync_state']} standby" if peer.name in confirming else "replica"
        )
        role = "leader" if leads else role
        role = "standby leader" if leads and follows else role
        state = str(said.get("replication_state") or said.get("state"))
        timeline = f"timeline {said['timeline']}" if "timeline" in said else ""
        end = leader.get("xlog", {}).get("location")
        replayed = said.get("xlog", {}).get("replayed_location")
        lag = f"lag {format_size(max(0, end - replayed))}" if end and replayed else ""
        running = said.get("state") == "running"
        role = role if running else "-"
        recovery = "" if running else (recoveries or {}).get(peer.name, "")
        state = CRASH_RECOVERY if recovery else state
        found.rows.append((peer.name, card.where(peer), role, state, timeline, lag))
        if not running:
            down = Finding(f"PostgreSQL of {peer.name} does not run: {state}", DOWN)
            found.problems.append(_recovering(peer.name, recovery) if recovery else down)
        elif not leads and leader and peer.name not in streams:
            found.add(DOWN, f"{peer.name} does not stream from the leader")
    tags = {name: (one.get("tags") or {}).get(COLLATIONS_TAG) for name, one in told.items()}
    found.problems += [sorts_differently(one, ANY_FILE) for one in tags if tags[one] == DIFFERENT]
    return found


def _succession(card: Card) -> Section:
    """For whom the cluster waits, and who could not take over. Another section tells of etcd."""
    settings = json.loads(text_of(card.files["agent"]))
    member, section = member_from(settings["member"]), Section()
    if (view := read_view(member)) is None:
        return section
    if task := settings["tasks"].get("succession"):
        awaited = ask_awaited(member, view, roster_from(task["roster"]))
        section.problems += waiting_problems(awaited, ANY_FILE)
    for key in view.keys:  # Patroni's own key has expired if it hangs, or cannot start
        presence = (key.startswith(PRESENCE_KEYS) and stored_json(view.keys, key)) or {}
        if reasons := takeover_problems(presence.get("tasks", {})):
            section.problems.append(takeover_problem(key.removeprefix(PRESENCE_KEYS), reasons))
    return section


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
        if recovery := crash_recovery(card.folders[0]):
            return Section([(*own, CRASH_RECOVERY)], [_recovering(card.own.name, recovery)])
        problem = Finding(f"PostgreSQL of {card.own.name} does not answer: {error}", DOWN)
        return Section([(*own, "no answer")], [problem])
    return Section([(*own, "running", f"version {version.split()[0]}")])


def _checks(card: Card) -> Section:
    """Those of `pgstead status`, for this host's server. Other sections tell if it is down."""

    def ask(database: str, statements: str) -> str:
        try:
            return _sql(card, database, statements)
        except TimeoutError:  # the reader would skip that query, as it does one that fails
            raise Failure(f"PostgreSQL of {card.own.name} did not answer in time") from None

    try:
        facts = ServerReader().facts(lambda database: nullcontext(partial(ask, database)))
    except OSError as error:
        return Section([(f"not checked: {error}",)])
    free = min((shutil.disk_usage(one).free for one in card.folders), default=None)
    found = server_findings(CheckedServer(card.own.name, facts, ANY_FILE, free))
    notes: list[Sequence[str]] = [("note:", one) for one in found if one.severity is NOTICE]
    return Section(notes, [finding for finding in found if finding.severity is not NOTICE])


def _etcd(card: Card) -> Section:
    """From an etcd member, or as Patroni reaches it: that may be an etcd of another stack."""
    if card.own.kind == ETCD:
        tls, places = etcd_tls(card), [one.place for one in card.members]
    else:
        login = _agent_member(card)["etcd"]
        tls, places = Tls(**login["tls"]), login["endpoints"]
    names = {one.place: (one.name, card.where(one)) for one in card.peers}
    found, serving = Section(), 0
    for place, state in zip(places, ask_all(partial(etcd_state, tls=tls), places, 2 * ASK_SECONDS)):
        name, address = names.get(place, (place, ""))
        if isinstance(state, Exception):
            found.rows.append((name, address, "no answer"))
            found.add(DOWN, f"{name} does not answer: {why_not(state)}")
            continue
        serving += state.has_leader
        role = "leader" if state.leads else "follower" if state.has_leader else "no leader"
        found.rows.append((name, address, role, format_size(state.size)))
        if state.size > ETCD_SHARE * state.quota > 0:
            used = f"{format_size(state.size)} of {format_size(state.quota)}"
            found.add("etcd_space", f"{name} uses {used}")
    if not serving:
        found.problems.insert(0, Finding("etcd has no quorum, so there is no failover", "quorum"))
    return found


def _balancers(cards: list[Card]) -> Section:
    """This host's by its admin socket; of others only the port, which a firewall may hide."""
    here = {card.own.name: card for card in cards}

    def ask(peer: Peer) -> Section:
        if peer.name in here:
            return balancer_section(peer, haproxy_rows(here[peer.name].files["socket"]))
        socket.create_connection((peer.address, peer.port), ASK_SECONDS).close()
        return Section([(peer.name, peer.address, f"port {peer.port} is open")])

    found, peers = Section(), [one for one in cards[0].peers if one.kind == BALANCER]
    for peer, said in zip(peers, ask_all(ask, peers, 2 * ASK_SECONDS)):
        if isinstance(said, Section):
            found.rows += [(peer.name, cards[0].where(peer), *row[2:]) for row in said.rows]
            found.problems += said.problems
            continue
        found.rows.append((peer.name, cards[0].where(peer), f"no answer: {why_not(said)}"))
        if peer.name in here or isinstance(said, ConnectionRefusedError):
            why = "" if peer.name in here else ": it is down, or has no leader to lead them to"
            found.add(DOWN, f"{peer.name} takes no connections{why}")
    return found


def balancer_section(peer: Peer, rows: Sequence[Mapping[str, str]]) -> Section:
    """Where HAProxy sends writes and reads."""
    parts, problems = [], []
    for proxy, what in (("primary", "writes"), ("read_only", "reads")):
        own = {one["svname"]: one for one in rows if one["pxname"] == proxy}
        if "BACKEND" in own:
            sessions = own.pop("BACKEND")["scur"]
            used = {name: row for name, row in own.items() if row.get("weight") != "0"}
            up = [name for name, row in used.items() if row["status"].startswith("UP")]
            parts.append(f"{what} to {', '.join(up) or 'no server'} ({sessions} open)")
            if proxy == "primary" and not up:
                problems.append(Finding(f"{peer.name} has no server for writes", DOWN))
    return Section([(peer.name, peer.address, "; ".join(parts))], problems)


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
    return backups_section(survey, leads=leads)


def _follows(card: Card) -> bool:
    member = _agent_member(card)
    with suppress(OSError):
        config = web_request(f"{member['api']}/config", Tls(**member["tls"]), timeout=ASK_SECONDS)
        return isinstance(config[1], dict) and bool(config[1].get("standby_cluster"))
    return False


def backups_section(survey: Mapping[str, Any], *, leads: bool) -> Section:
    """From the backup program's `Survey`. A standby keeps WAL until the leader has archived it."""
    found, stanza = Section(), survey["stanza"] or {}
    if error := survey["error"] or stanza.get("unreadable"):
        found.rows.append(("the repository is unavailable",))
        found.add(BACKUPS, f"the backup repository is unavailable: {error}")
    elif stanza["taken"]:
        newest = stanza["taken"][-1]
        made = f"the newest is {newest['label']}, {_ago(newest['end'])}"
        found.rows.append((f"{len(stanza['taken'])} in the repository; {made}",))
    else:
        found.rows.append(("none yet",))
        found.add(BACKUPS, "there is no backup yet")
    if leads and survey["waiting_seconds"] > LATE_WAL:
        since = _ago(time.time() - survey["waiting_seconds"])
        found.add(BACKUPS, f"{survey['waiting']} WAL files are not archived, the oldest {since}")
    if any(one["end"] is None for one in survey["holes"]):
        found.add(BACKUPS, "the WAL archive has a gap after the newest backup")
    if survey["failed"]:
        found.add(BACKUPS, f"the last backup failed: {survey['failed']['said']}")
    if expiry := survey.get("expiry"):
        found.add(BACKUPS, f"old backups cannot be removed: {expiry['said']}")
    if skipped := survey.get("not_checked"):
        found.rows.append((f"not checked {_ago(skipped['at'])}: {skipped['said']}",))
    if survey["check"] and (not survey["check"]["ok"] or survey["check"].get("damaged")):
        found.add(BACKUPS, f"the last check of a backup failed: {survey['check']['said']}")
    return found


def _services(cards: list[Card]) -> Section:
    found = Section()
    for card in cards:
        for service in map(ServiceState.shown, unit_states(card.units)):
            unit, remarks = card.units[service.name], []
            if service.state == RUNNING:
                remarks.append(f"started {_ago(time.time() - service.uptime)}")
            elif service.is_disabled:
                found.add(
                    DOWN,
                    f"{unit} was stopped on purpose, as by `pgstead stop` or `pgstead maintenance`:"
                    " ask before you start it",
                )
            else:
                see = f"see `pgstead-host logs {service.name}`"
                found.add(DOWN, f"{card.own.name}: {service}", see)
            if service.restarts:
                remarks.append(f"restarts: {service.restarts}")
            found.rows.append((service.name, service.state, unit, ", ".join(remarks)))
    return found


def _virtual_ip(cards: list[Card]) -> Section:
    """Only a load balancer is sure to be in the address's network."""
    found, known = Section(), cards[0].virtual_ips
    for address in dict.fromkeys(known.values()):
        sharing = {
            one.name: one.address for one in cards[0].peers if known.get(one.name) == address
        }
        own = next((card.own.name for card in cards if card.own.name in sharing), None)
        if own is None:
            found.rows.append(
                (address, f"for its holder, run pgstead-host on {', '.join(sharing)}")
            )
            continue
        holders = holders_of(address, own, sharing)
        if len(holders) != 1:  # it may be moving
            holders = holders_of(address, own, sharing)
        hosts = cards[0].hosts
        named = [f"{one} on {hosts[one]}" if one in hosts else one for one in holders]
        found.rows.append((address, f"held by {' and '.join(named) or 'nobody'}"))
        found.problems += holders_problem(address, named)
    return found


def _disks(cards: list[Card]) -> Section:
    folders = [*(one for card in cards for one in card.folders), "/"]
    found = Section()
    for folder, disk in zip(folders, ask_all(os.statvfs, folders, ASK_SECONDS)):
        if isinstance(disk, Exception):
            found.rows.append((folder, why_not(disk)))
            found.add(DISK, f"cannot read {folder}: {why_not(disk)}")
            continue
        seen = disk_of(folder, disk)
        found.rows.append((folder, f"{seen.percent}% used", f"{format_size(seen.free)} free"))
        if seen.filling:
            found.add(DISK, f"the disk of {folder} is {seen.percent}% full")
        else:  # it may have run out of inodes
            found.problems += shortages([seen], None)
        if folder != "/":
            for old in (f"{glob.escape(folder)}.kept-*", f"{glob.escape(folder)}/*.kept-*"):
                found.rows += [(one, "old data") for one in sorted(glob.glob(old))]
            discarded = sorted(glob.glob(f"{glob.escape(folder)}.discarded-wal/*"))
            found.rows += [(place, "discarded WAL") for place in discarded]
    return found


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
    if server:
        yield POSTGRES, _as_its_user(_members, member) if member else partial(_standalone, server)
        yield "Inside this host's server", partial(_checks, server)
    else:
        yield POSTGRES, partial(_away, cards, POSTGRES)
    if member:
        yield "Failover", _as_its_user(_succession, member)
    yield ETCD, _as_its_user(_etcd, etcd) if etcd else partial(_away, cards, ETCD)
    balancer = kinds.get(BALANCER, cards[0])
    yield "Load balancers", _as_its_user(lambda _: _balancers(cards), balancer)
    yield "Virtual IP", partial(_virtual_ip, cards)
    if server and "backups" in server.files:
        yield "Backups", _as_its_user(_backups, server)
        if "second repository" in server.files:
            second = partial(_backups, repository=SECOND)
            yield backups_title("Backups", SECOND), _as_its_user(second, server)
    yield "Services on this host", partial(_services, cards)
    yield "Disks on this host", partial(_disks, cards)
    if server:
        yield "Agent on this host", _as_its_user(_events, server)


def _table(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    for row in rows:
        widths = (max(len(one[n]) for one in rows if n < len(one)) for n in range(len(row)))
        yield "  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip()


def _rows_and_problems(title: str, look: Callable[[], Section]) -> tuple[object, object]:
    try:
        section = look()
    except Exception as error:  # noqa: BLE001 - the other sections still count
        section = Section([("unknown",)], [Finding(f"{title}: {why_not(error)}", UNCHECKED)])
    return section.rows, section.problems


def show_status(cards: list[Card]) -> int:
    """Print it. The exit code is 1 if there is a problem."""
    looks, problems = list(_looks(cards)), []
    print(f"Stack {cards[0].stack}, seen from {socket.gethostname()}", flush=True)
    questions = [partial(_rows_and_problems, title, look) for title, look in looks]
    for (title, _), answer in zip(looks, ask_isolated(questions, STATUS_SECONDS)):
        late = Finding(f"{title}: no answer within {STATUS_SECONDS:g} s", UNCHECKED)
        section = Section(*answer) if answer else Section([("unknown",)], [late])
        if section.rows:
            print("", title, *_table(section.rows), sep="\n", flush=True)
        problems += section.problems
    print("\nProblems" if problems else "\nNo problem is seen from this host.")
    for problem in problems:
        print(f"  {problem}")
    return 1 if problems else 0
