"""Which members have every acknowledged commit, seen from outside, and how a person chooses one."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from pgstead.agent.common.wait import in_time
from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import ACCEPTED_LOSS_KEY, RECOVERY
from pgstead.agent.failover.leader_key import TAKE_OVER_SECONDS
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import Proof, Roster, WalReport, prove, without_lone_stray
from pgstead.agent.failover.succession import awaited_members, lacks_leader
from pgstead.agent.failover.wal_reports import END_QUERY, STATE_QUERY, wal_report
from pgstead.clients.etcd import EtcdClient, encoded
from pgstead.clients.postgres import connect
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.groups import Groups, PatroniScope, status_of
from pgstead.clusters.logins import superuser_login
from pgstead.errors import ClientError, NotReady
from pgstead.membership import PatroniMember

ANSWER_SECONDS = 5

ACCEPTED_SECONDS = 60
"""For how long an accepted loss counts, unless the promotion uses it up before."""


@dataclass(frozen=True)
class Succession:
    """A cluster's keys in etcd, and the reports of the members that answer, by their names."""

    view: EtcdView
    roster: Roster
    reports: Mapping[str, WalReport]

    @property
    def primaries(self) -> list[str]:
        return [name for name, report in self.reports.items() if report.primary]

    def is_ready(self, name: str) -> bool:
        """Whether that member knows where its WAL ends, and its Patroni uses etcd."""
        report, member = self.reports.get(name), self.view.members.get(name)
        return bool(report and report.replayed and member and member.running)

    def proof(self, candidate: str) -> Proof:
        """What that member's guard would find."""
        trusted = without_lone_stray(self.view, self.roster, self.reports)
        reports = trusted if candidate in trusted else self.reports
        return prove(candidate, self.view, self.roster, reports, fenced=False)


def read_succession(groups: Groups, scope: PatroniScope) -> Succession:
    """Raises `ClientError` if etcd does not answer."""
    seen = _with_reports(read_view(groups, scope), scope)
    if "config" in seen.view.keys or not seen.reports:
        return seen
    # A new etcd gets the configuration from the first member that has the leader key.
    newest = max(seen.reports, key=lambda name: seen.reports[name].end)
    login = superuser_login(scope.members[scope.machine_of(newest) or newest])
    with connect(login, seconds=ANSWER_SECONDS, as_wal_sender=True) as server:
        (saved,) = server.texts("SELECT pg_read_file('patroni.dynamic.json')")
    return replace(seen, view=etcd_view({**seen.view.keys, "config": EtcdValue(saved, 0)}))


def is_held_for_recovery(groups: Groups, scope: PatroniScope) -> bool:
    """Raises `ClientError` if etcd does not answer."""
    return read_view(groups, scope).is_recovering


def read_awaited(groups: Groups) -> tuple[str, ...]:
    """The members without which no standby is promoted, as far as etcd answers."""
    awaited: list[str] = []
    for scope in groups.patroni.values():
        with suppress(ClientError):
            if lacks_leader(view := read_view(groups, scope)):
                seen = _with_reports(view, scope)
                awaited += awaited_members(view, seen.roster, seen.reports)
    return tuple(awaited)


def read_view(groups: Groups, scope: PatroniScope) -> EtcdView:
    return view_through(etcd_of(groups, scope), scope)


def view_through(client: EtcdClient, scope: PatroniScope) -> EtcdView:
    stored = client.range(scope.prefix)
    keys = {
        entry.key.removeprefix(scope.prefix): EtcdValue(
            entry.value, entry.revision, lease=entry.lease
        )
        for entry in stored
    }
    return etcd_view(keys)


def _with_reports(view: EtcdView, scope: PatroniScope) -> Succession:
    members = scope.members.values()
    roster = Roster(
        {member.name: member.address for member in members},
        frozenset(member.name for member in members if member.never_leads),
    )
    asked = {member.name: partial(read_report, member) for member in members}
    answers = in_time(asked, ANSWER_SECONDS + 1)
    reports = {name: report for name, report in answers.items() if report}
    return Succession(view, roster, reports)


def read_report(member: PatroniMember) -> WalReport | None:
    """None if the member does not answer."""
    with (
        suppress(ClientError, NotReady),
        connect(superuser_login(member), seconds=ANSWER_SECONDS, as_wal_sender=True) as server,
    ):
        return wal_report(server.texts(STATE_QUERY), server.texts(END_QUERY))
    # Without a login, its Patroni still knows how much WAL it has at least.
    own = status_of(member)
    if own is None or own.state != "running" or not own.timeline:
        return None
    return WalReport(WalEnd(own.timeline, own.position), own.role == "primary", replayed=False)


def give_leader_key(
    etcd: EtcdClient, scope: PatroniScope, member: str, term: int, *, accept_loss: bool
) -> bool:
    """Have that member promoted; False if the leader key is no longer that of the `term`.

    `RECOVERY` keeps the key until it is given to a member.
    """

    def put(key: str, seconds: int) -> object:
        lease = etcd.call("/v3/lease/grant", {"TTL": str(seconds)})["ID"] if seconds else "0"
        entry = {"key": encoded(scope.prefix + key), "value": encoded(member), "lease": lease}
        return {"request_put": entry}

    steps = [put(ACCEPTED_LOSS_KEY, ACCEPTED_SECONDS)] if accept_loss else []
    steps.append(put("leader", 0 if member == RECOVERY else TAKE_OVER_SECONDS))
    same = {"key": encoded(f"{scope.prefix}leader"), "target": "MOD", "mod_revision": str(term)}
    return bool(etcd.call("/v3/kv/txn", {"compare": [same], "success": steps}).get("succeeded"))
