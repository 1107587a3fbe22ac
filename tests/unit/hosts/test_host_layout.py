"""What runs on which host, which names stay, and which losses that survives."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from pgstead.cli import plan_view
from pgstead.clusters.losses import Loss, losses
from pgstead.engine.plan import Action, Change, Plan
from pgstead.engine.resource import Recorded
from pgstead.engine.state.store import draft
from pgstead.errors import SpecError
from pgstead.machine import Machine, OnChange
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.operations.common.platforms import with_members_placed
from pgstead.platforms.hosts import doctor
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.systems import System, Systems
from pgstead.spec import Stack, expand, layout, loads
from pgstead.spec.expansion import ports_per_host
from pgstead.spec.hosts import HostSettings, HostsPlatform
from support.materials import FakeMaterials

Hosts = dict[str, dict[str, Any]]

ADDRESSES = {name: f"192.0.2.{at}" for at, name in enumerate("abcdefghij", 11)}
ALL: dict[str, Any] = {"runs": ["etcd", "postgres", "load_balancer"]}
ETCD: dict[str, Any] = {"runs": ["etcd"]}
REPORTS: dict[str, Any] = {"runs": ["postgres"], "never_leads": True}
PAIR: Hosts = {"a": {}, "b": {}, "c": ETCD}
THREE: Hosts = dict.fromkeys("abc", ALL)
FIVE: Hosts = dict.fromkeys("abcde", ALL)
STRICT = {"synchronous": {"strict": True}}


def stack_on(hosts: Hosts, before: dict[str, str] | None = None, **cluster: Any) -> Stack:
    """`before` has the host of each machine that exists."""
    written = {name: {"address": ADDRESSES[name], **own} for name, own in hosts.items()}
    tree = {"name": "shop", "platform": {"kind": "hosts", "hosts": written}, "cluster": cluster}
    stack = loads(yaml.safe_dump(tree, sort_keys=False), folder=Path("/nowhere"), environ={})
    with closing(draft("shop")) as state:
        for name, host in (before or {}).items():
            place = {"machine": name, "host": host}
            state.record(Recorded(f"machine.{name}", "machine", {}, place=place))
        return with_members_placed(stack, state)


def places(stack: Stack) -> dict[str, str]:
    return {key: one.variables["host"] for key, one in stack.modules.items()}


def machines(stack: Stack) -> dict[str, Machine]:
    facts = Facts("hosts", {"postgresql": "17"}, has_watchdog=False, host_address=ADDRESSES.get)
    return {one.name: one for one in build(stack, Context(facts, FakeMaterials())).machines}


def losses_of(hosts: Hosts, **cluster: Any) -> tuple[Loss, ...]:
    stack = stack_on(hosts, **cluster)
    return losses(machines(stack).values(), places(stack))


class TestFile:
    def test_the_numbers_of_members_follow_from_the_hosts(self) -> None:
        stack = stack_on({"c": ETCD, "a": {}, "b": {}})
        assert places(stack) == {
            "etcd-1": "c",
            "etcd-2": "a",
            "etcd-3": "b",
            "postgres-1": "a",
            "postgres-2": "b",
            "load-balancer-1": "a",
            "load-balancer-2": "b",
        }
        assert machines(stack)["etcd-1"].address == ADDRESSES["c"]
        assert not stack.warnings

    def test_rules_about_members_use_those_numbers(self) -> None:
        assert len(stack_on(FIVE, postgres={"synchronous": {"node_count": 3}}).modules) == 15

    @pytest.mark.parametrize(
        ("hosts", "postgres", "strict"),
        [
            (PAIR, {}, False),
            (PAIR, {"synchronous": {"mode": "on"}}, False),
            (PAIR | {"d": REPORTS}, {}, False),
            (PAIR, STRICT, True),
            (THREE, {}, True),
            ({"a": {}, "b": {}, "c": {}}, {"members": 2}, True),
        ],
    )
    def test_only_a_pair_goes_on_without_a_standby(
        self, hosts: Hosts, postgres: dict[str, Any], *, strict: bool
    ) -> None:
        patroni = stack_on(hosts, postgres=postgres).modules["postgres-1"].variables["patroni"]
        assert patroni["synchronous_settings"]["strict"] is strict

    @pytest.mark.parametrize(
        ("hosts", "postgres", "words"),
        [
            (PAIR, {"members": 3}, "members: is 3, but platform.hosts has postgres on 2: a, b;"),
            ({"a": ETCD}, {}, "no host runs postgres"),
            ({"a": {"runs": ["postgres"]}}, {}, "no host runs etcd"),
            ({"a": {"runs": []}}, {}, r"hosts\.a\.runs"),
            ({"a": {"runs": ["postgresql"]}}, {}, r"hosts\.a\.runs.*postgres"),
            (dict.fromkeys("abcdefgh", ALL), {}, "8 hosts run etcd, and at most 7 may"),
            (PAIR | {"c": ETCD | {"never_leads": True}}, {}, "is for a host with postgres"),
            ({"a": ETCD, "b": REPORTS}, {}, "no PostgreSQL is left that may lead"),
            (PAIR | {"b": {"never_leads": True}}, {}, "no standby could confirm a write"),
            (PAIR | {"d": REPORTS}, {"synchronous": {"node_count": 2}}, "there are only 1"),
        ],
    )
    def test_what_cannot_work_is_refused_with_its_line(
        self, hosts: Hosts, postgres: dict[str, Any], words: str
    ) -> None:
        with pytest.raises(SpecError, match=rf"^pgstead.yaml:\d+.*{words}"):
            stack_on(hosts, postgres=postgres)

    def test_expanded_it_gives_the_same_machines(self) -> None:
        stack = stack_on(PAIR | {"d": REPORTS})
        again = loads(expand(stack), folder=Path("/nowhere"), environ={})
        assert machines(again) == machines(stack)
        with pytest.raises(SpecError, match=r"modules\.etcd-3\.host: z is not in platform\.hosts"):
            machines(loads(expand(stack).replace("host: c", "host: z"), folder=Path("/nowhere")))

    def test_modules_need_a_member_that_may_lead(self) -> None:
        marked = " scope: shop\n      never_leads: true"
        text = expand(stack_on({"a": ALL})).replace(" scope: shop", marked)
        with pytest.raises(SpecError, match="no member of Patroni cluster 'shop' may lead"):
            machines(loads(text, folder=Path("/nowhere")))

    def test_a_host_needs_only_the_ports_of_what_it_runs(self) -> None:
        assert ports_per_host(stack_on(PAIR).cluster, ("etcd",)) == [2379, 2380]


class TestSmallHost:
    def test_doctor_asks_less_of_it(self) -> None:
        seen = doctor.Host("debian 12", "Debian", 512 * 1024**2, 2 * 1024**3, "UTC", 0.0)
        assert all(one.ok for one in doctor._own("c", seen, "/srv", small=True))
        failed = [one.name for one in doctor._own("a", seen, "/srv") if not one.ok]
        assert failed == ["a: memory", "a: free disk"]

    def test_its_release_does_not_concern_postgresql(self, monkeypatch: pytest.MonkeyPatch) -> None:
        usual, newer = System("debian 12", "12", "15"), System("debian 13", "13", "17")
        monkeypatch.setattr(Systems, "_ask", lambda _, host: newer if host == "c" else usual)
        settings = stack_on(PAIR).platform
        assert isinstance(settings, HostsPlatform)
        systems = Systems(Deployment(settings, "shop", "a1", dict))
        assert (systems.postgresql, systems.lacks_locale("de_DE.UTF-8", "15")) == ("15", None)


class TestNames:
    @given(st.lists(st.lists(st.sampled_from("abcdefg"), unique=True), max_size=6))
    def test_a_member_keeps_its_name_whatever_hosts_come_and_go(
        self, files: list[list[str]]
    ) -> None:
        placed: dict[str, str] = {}
        for names in files:
            hosts = {one: HostSettings(address=ADDRESSES[one], runs=("etcd",)) for one in names}
            now = {one.name: str(one.host) for one in layout.members("etcd", 0, hosts, placed)}
            assert sorted(now.values()) == sorted(names)
            assert all(now[name] == host for name, host in placed.items() if host in names)
            placed = now

    def test_a_new_host_changes_nothing_that_needs_a_restart(self) -> None:
        first = stack_on(PAIR)
        before = machines(first)
        after = machines(
            stack_on({"d": REPORTS, "e": {}, "c": {}, "b": {}, "a": {}}, places(first))
        )
        assert len(after) == len(before) + 6
        for name, one in before.items():
            now = after[name]
            assert now.address == one.address
            assert now.software.services[0] == one.software.services[0]
            changed = {file.path for file in now.software.files if file not in one.software.files}
            calm = (OnChange.RELOAD, OnChange.CREATE_ONLY)
            files = (file for file in now.software.files if file.path in changed)
            assert all(file.on_change in calm or file.bootstrap for file in files)

    def test_a_role_that_moves_gets_a_new_member_before_the_old_one_goes(self) -> None:
        moved = {"a": ETCD, "b": {}, "c": {}}
        found = places(stack_on(moved, places(stack_on(PAIR))))
        assert {name: found[name] for name in found if name.startswith("postgres")} == {
            "postgres-2": "b",
            "postgres-3": "c",
        }

    def test_a_host_in_place_of_another_replaces_its_members(self) -> None:
        before = places(stack_on(PAIR))
        found = places(stack_on({"d": {}, "b": {}, "c": ETCD}, before))
        assert found == {name: host.replace("a", "d") for name, host in before.items()}

    def test_without_runs_a_host_that_goes_takes_its_own_members_along(self) -> None:
        before = places(stack_on(FIVE))
        stack = stack_on({name: {} for name in "acde"}, before)
        assert [key for key in stack.modules if not key.startswith("etcd")] == [
            *(f"postgres-{at}" for at in (1, 3, 4)),
            *(f"load-balancer-{at}" for at in (1, 3, 4, 5)),
        ]

    def test_the_mark_follows_its_host(self) -> None:
        before = places(stack_on(THREE | {"d": REPORTS}))
        for name, one in machines(stack_on({"d": REPORTS, "c": {}, "b": {}}, before)).items():
            files = {file.path: file for file in one.software.files}
            if name.startswith("postgres"):
                tags = yaml.safe_load(
                    files["/etc/patroni/patroni.yml"].content.rpartition("\n\n")[2]
                )
                assert ("tags" in tags) == (name == "postgres-4")
                assert ("/etc/patroni/never-leads" in files) == (name == "postgres-4")


SERVER: dict[str, Any] = {"runs": ["postgres"]}
APART: Hosts = {"a": SERVER, "b": SERVER, "c": ETCD, "d": ETCD, "e": ETCD}
UNBALANCED: dict[str, Any] = {"runs": ["etcd", "postgres"]}
ONE_BALANCER: Hosts = {"a": ALL, "b": UNBALANCED, "c": UNBALANCED}


@pytest.mark.parametrize(
    ("hosts", "cluster", "lost", "writes", "reason"),
    [
        (THREE, {}, "a", "failover", ""),
        (THREE, {}, "ab", "stop", "etcd has no quorum"),
        (
            THREE,
            {"postgres": {"synchronous": False}},
            "a",
            "failover",
            "the last writes may be lost",
        ),
        (PAIR, {}, "a", "failover", "no standby confirms them meanwhile"),
        (PAIR, {}, "c", "continue", ""),
        (PAIR, {}, "ab", "stop", "no server is left that may lead"),
        (PAIR, {"postgres": STRICT}, "b", "wait", "replication is strict, and no standby is left"),
        (PAIR | {"d": REPORTS}, {}, "d", "continue", ""),
        (PAIR | {"d": REPORTS}, {}, "ab", "stop", "no server is left that may lead"),
        (PAIR | {"d": REPORTS}, {"postgres": STRICT}, "a", "failover", "postgres-3 has to confirm"),
        (PAIR | {"d": REPORTS}, {"postgres": STRICT}, "ad", "wait", "replication is strict"),
        (FIVE, {}, "ab", "stop", "if one of them led, no standby is sure to have every write"),
        (FIVE, {"postgres": {"synchronous": {"node_count": 2}}}, "ab", "failover", ""),
        (APART, {}, "cd", "continue", "etcd has no quorum, so no failover"),
        (APART, {"timings": {"failsafe_mode": False}}, "cd", "stop", "etcd has no quorum"),
        (ONE_BALANCER, {}, "a", "stop", "no load balancer is left"),
    ],
)
def test_what_a_loss_does(
    hosts: Hosts, cluster: dict[str, Any], lost: str, writes: str, reason: str
) -> None:
    (found,) = (one for one in losses_of(hosts, **cluster) if one.hosts == tuple(lost))
    assert (found.writes, found.reason[: len(reason) or None]) == (writes, reason)


def test_one_host_has_no_losses_to_tell() -> None:
    assert losses_of({"a": ALL}) == ()


def shown(plan: Plan, found: tuple[Loss, ...]) -> list[str]:
    text = StringIO()
    plan_view.show(plan, Console(file=text, width=200), losses=found)
    return text.getvalue().splitlines()


def test_a_plan_tells_each_outcome_only_if_it_changes_something() -> None:
    same = Change("machine.etcd-1", Action.NONE)
    assert shown(Plan((same,)), losses_of(PAIR, postgres=STRICT))[:-1] == [
        "The layout does not survive the loss of a or b."
    ]
    assert shown(Plan((replace(same, action=Action.CREATE),)), losses_of(THREE))[1:-1] == [
        "The layout survives the loss of any one host.",
        "  without any one host: writes go on, after a failover if the leader was there",
        "  without any two hosts: writes stop; etcd has no quorum",
    ]
