"""Two database hosts and a small third one lose what `plan` says, and then grow and shrink."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg
import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Lab
from support.ledger import Ledger, writing
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3000)]

REPORTS = {"runs": ["postgres"], "never_leads": True}


@dataclass
class Site:
    """The hosts in the stack file, each with what it says about them."""

    lab: Lab
    stack: Stack
    hosts: dict[str, dict[str, Any]]
    postgres: dict[str, Any] = field(default_factory=dict)

    def write(self) -> None:
        given = {
            name: {"address": self.lab.hosts[name].address, **own}
            for name, own in self.hosts.items()
        }
        self.stack.write(
            {
                "postgres": {"allowed_networks": ["10.99.0.0/24"], **self.postgres},
                "timings": FEW_CHECKS | LONG_STALL,
            },
            platform={"kind": "hosts", "hosts": given, "http_proxy": PROXY},
        )

    def up(self) -> None:
        self.write()
        self.stack.up()
        self.stack.becomes_whole(180)
        assert self.stack.plan() == {}

    def places(self) -> dict[str, str]:
        """The host of each machine."""
        named = {one.address: name for name, one in self.lab.hosts.items()}
        members = self.stack.status()["members"]
        return {one["machine"]: named[one["address"].partition(":")[0]] for one in members}

    def leader(self) -> str:
        return self.places()[self.stack.leader()]

    def foretold(self, host: str) -> dict[str, Any]:
        losses = self.stack.json("plan", str(self.stack.file))["losses"]
        return next(one for one in losses if one["hosts"] == [host])

    def servers(self) -> dict[str, str]:
        """The processes of etcd, Patroni and PostgreSQL, and HAProxy's master."""
        look = "pgrep -ox etcd; pgrep -ox patroni; pgrep -ox postgres; pgrep -ox haproxy; true"
        return {name: self.lab.hosts[name].run("sh", "-c", look).stdout for name in self.hosts}

    def ask(self, query: str, *words: str) -> list[Any]:
        with psycopg.connect(self.stack.dsn("--admin", "--for", "libpq", *words)) as client:
            return [row[0] for row in client.execute(query.encode())]


def test_a_layout_survives_what_plan_says_and_changes_in_place(folder: Path) -> None:
    with (
        hosts(dict.fromkeys(("db1", "db2", "small", "far"), "bookworm")) as lab,
        lab.inside(),
        stack_in(folder, "t-hosts-layout", deadline=1200) as stack,
    ):
        site = Site(lab, stack, {"small": {"runs": ["etcd"]}, "db1": {}, "db2": {}})
        the_small_host_gets_only_etcd(site)
        with writing(stack.dsn("--with-password", "--for", "libpq")) as ledger:
            each_host_is_lost_in_turn(site, ledger)
            a_database_host_can_be_in_maintenance(site, ledger)
            a_host_for_reports_moves_nothing(site)
            the_standby_for_reports_stays_apart(site)
            strict_replication_falls_back_on_it(site, ledger)
            the_leader_hands_over_when_it_is_marked(site, ledger)
            a_dead_host_that_is_taken_away_leaves_etcd(site, ledger)
            a_role_that_is_taken_away_goes_from_that_host(site, ledger)


def the_small_host_gets_only_etcd(site: Site) -> None:
    site.up()
    assert [name for name, host in site.places().items() if host == "small"] == ["etcd-1"]
    packages = site.lab.hosts["small"].run("dpkg-query", "--show").stdout
    assert "etcd" in packages
    assert "postgresql" not in packages


def lose(site: Site, ledger: Ledger, name: str) -> None:
    """Switch a host off, see that writes go on as foretold, and switch it on again."""
    host, said, led = site.lab.hosts[name], site.foretold(name), site.leader()
    assert said["survived"]
    host.power_off()
    ledger.goes_on(120, rows=20)
    now = site.leader()
    assert (now != led) == (said["writes"] == "failover" and name == led)
    assert not site.hosts[now].get("never_leads")
    confirming = "select application_name from pg_stat_replication where sync_state <> 'async'"
    for standby in site.ask(confirming):
        assert (
            not site.hosts[site.places()[standby]].get("never_leads") or standby in said["reason"]
        )
    assert not ledger.lost()
    host.power_on()
    host.wait_until_up()
    site.stack.becomes_whole(300)


def each_host_is_lost_in_turn(site: Site, ledger: Ledger) -> None:
    foretold = {name: site.foretold(name)["writes"] for name in site.hosts}
    assert foretold == {"db1": "failover", "db2": "failover", "small": "continue"}
    first = site.leader()
    (second,) = {"db1", "db2"} - {first}
    for name in ("small", second, first, second):
        lose(site, ledger, name)
    assert site.leader() == first


def a_database_host_can_be_in_maintenance(site: Site, ledger: Ledger) -> None:
    words = ("maintenance", str(site.stack.file), site.leader())
    site.stack.run(*words, "--yes", "--drain", "0")
    ledger.goes_on(60, rows=20)
    site.stack.run(*words, "--end")


def a_host_for_reports_moves_nothing(site: Site) -> None:
    places, servers, leader = site.places(), site.servers(), site.leader()
    site.hosts = {"far": REPORTS, **dict(reversed(site.hosts.items()))}
    site.up()
    assert site.places() == {**places, "postgres-3": "far"}
    assert site.servers().items() > servers.items()
    assert site.leader() == leader


def the_standby_for_reports_stays_apart(site: Site) -> None:
    stack, far = site.stack, site.lab.hosts["far"].address
    members = stack.status()["members"]
    assert [one["machine"] for one in members if one["never_leads"]] == ["postgres-3"]
    said = stack.run("switchover", str(stack.file), "--to", "postgres-3", "--yes", code=2).stderr
    assert "postgres-3 never leads" in said
    assert "postgres-3" not in site.ask("show synchronous_standby_names")[0]
    where = "select host(inet_server_addr())"
    assert site.ask(where, "--reports") == [far]
    assert all(site.ask(where, "--read-only") != [far] for _ in range(4))


def strict_replication_falls_back_on_it(site: Site, ledger: Ledger) -> None:
    site.postgres = {"synchronous": {"strict": True}}
    site.up()
    assert "postgres-3 has to confirm" in site.foretold(site.leader())["reason"]
    lose(site, ledger, site.leader())


def the_leader_hands_over_when_it_is_marked(site: Site, ledger: Ledger) -> None:
    led = site.leader()
    site.hosts |= {led: {"never_leads": True}, "far": {"runs": ["postgres", "etcd"]}}
    site.up()
    assert site.leader() != led
    marked = [one["machine"] for one in site.stack.status()["members"] if one["never_leads"]]
    assert [site.places()[one] for one in marked] == [led]
    ledger.goes_on(60)
    site.hosts[led] = {}
    site.up()


def a_dead_host_that_is_taken_away_leaves_etcd(site: Site, ledger: Ledger) -> None:
    places = site.places()
    site.lab.hosts["small"].power_off()
    del site.hosts["small"], places["etcd-1"]
    servers = site.servers()
    site.up()
    assert (site.places(), site.servers()) == (places, servers)
    lose(site, ledger, "far")  # with a fourth seat, etcd would have no quorum now


def a_role_that_is_taken_away_goes_from_that_host(site: Site, ledger: Ledger) -> None:
    places = site.places()
    assert places.pop("postgres-1") == "db1"
    site.postgres = {}
    site.hosts["db1"] = {"runs": ["etcd", "load_balancer"]}
    site.up()
    assert site.places() == places
    ledger.goes_on(60)


def test_five_hosts_survive_the_loss_of_two(folder: Path) -> None:
    names = [f"db{number}" for number in range(1, 6)]
    with (
        hosts(dict.fromkeys(names, "bookworm")) as lab,
        lab.inside(),
        stack_in(folder, "t-hosts-five", deadline=1200) as stack,
    ):
        everything = {"runs": ["etcd", "postgres", "load_balancer"]}
        site = Site(lab, stack, dict.fromkeys(names, everything))
        site.postgres = {"synchronous": {"node_count": 2}}
        site.up()
        assert "survives the loss of any two hosts" in stack.run("plan", str(stack.file)).stdout
        led = site.leader()
        lost = [lab.hosts[led], lab.hosts[next(name for name in names if name != led)]]
        with writing(stack.dsn("--with-password", "--for", "libpq")) as ledger:
            ledger.goes_on(60, rows=20)
            for host in lost:
                host.power_off()
            ledger.goes_on(180, rows=20)
            for host in lost:
                host.power_on()
                host.wait_until_up()
            stack.becomes_whole(300)
        assert site.leader() != led
