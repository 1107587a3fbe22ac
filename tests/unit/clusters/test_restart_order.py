"""One `up` moves the leader's role once, whatever else it changes."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

from pgstead.clients.patroni import ClusterView
from pgstead.clusters.balancer_drain import leaving_early
from pgstead.clusters.groups import never
from pgstead.clusters.patroni import config, settings
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.restart_order import in_order, stopped_by, stopped_services
from pgstead.engine.apply import Run, apply
from pgstead.engine.plan import Action, Change, Difference, Phase, Plan
from pgstead.engine.resource import EVERY_SERVICE, Present, Resource, Step, Steps
from pgstead.machine import OnChange, Service
from support.planned_changes import MEMBERS, NEW_PATRONI, Planned, cluster, differing, planned

RAISED = (cluster(max_connections=100), cluster(max_connections=200))


def ordered(made: Planned) -> Plan:
    return in_order(made.plan, [(made.scope, made.restarts)])


class Servers:
    """A provider that only notes what it is asked to do, of the changes that clients notice."""

    def __init__(self) -> None:
        self.done: list[str] = []

    def _note(self, verb: str, address: str) -> Steps:
        yield Step(verb, lambda: self.done.append(f"{verb} {address.partition('.')[2]}"))

    def observe(self, targets: Mapping[str, Resource]) -> dict[str, Present]:
        return {address: Present(one.values) for address, one in targets.items()}

    def prepare(self, resource: Resource, _: object) -> Steps:
        return self._note("prepare", resource.address)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        verb = "restart" if OnChange.RESTART in changed.values() else "reload"
        return self._note("settle" if resource.kind == "patroni" else verb, resource.address)

    def create(self, resource: Resource, **_: object) -> Steps:
        return self._note("create", resource.address)

    def delete(self, recorded: Resource, **_: object) -> Steps:
        return self._note("delete", recorded.address)


def applied(
    plan: Plan, leaders: Collection[str] = ("machine.postgres-1",), servers: Servers | None = None
) -> list[str]:
    servers = servers or Servers()
    providers: Any = dict.fromkeys((change.kind for change in plan.changes), servers)
    apply(plan, Run(providers, mock.Mock(), mock.Mock(), leaders=lambda: leaders))
    return servers.done


def test_settings_reach_the_leader_with_the_restart_of_its_machine(tmp_path: Path) -> None:
    done = applied(ordered(planned(tmp_path, *RAISED, found=NEW_PATRONI)))
    assert [one for one in done if not one.startswith("reload")] == [
        "prepare shop",
        "restart postgres-2",
        "restart postgres-3",
        "restart postgres-1",
        "settle shop",
    ]


class RetiringServers(Servers):
    def __init__(self, made: Planned) -> None:
        super().__init__()
        self.machines = made.groups.machines

    def retire(self, change: Change, plan: Plan) -> Steps:
        if leaving_early(change, plan, self.machines):
            yield from self._note("stop", change.address)


def test_a_load_balancer_that_leaves_stops_before_all_else(tmp_path: Path) -> None:
    before = cluster(4, {"members": 2}, max_connections=100)
    made = planned(tmp_path, before, RAISED[1], leader="postgres-4")
    done = applied(ordered(made), servers=RetiringServers(made))
    assert (
        [step for step in done if step.startswith("stop")] == ["stop load-balancer-2"] == done[:1]
    )
    assert done.index("delete load-balancer-2") > done.index("prepare shop")


def test_a_load_balancer_serves_on_until_its_only_successor_exists(tmp_path: Path) -> None:
    made = planned(tmp_path, cluster(3, {"members": 2}), cluster())
    (removal,) = (change for change in made.plan.pending if change.action is Action.DELETE)
    plan = Plan((removal, Change("machine.load-balancer-1", Action.CREATE)))
    assert leaving_early(removal, made.plan, made.groups.machines)
    assert leaving_early(removal, plan, made.groups.machines) is None
    for action in (Action.UNKNOWN, Action.LEAVE):  # the other one's host does not answer
        plan = Plan((removal, Change("machine.load-balancer-1", action)))
        assert leaving_early(removal, plan, made.groups.machines) is None


def test_the_successor_is_restarted_before_it_takes_over(tmp_path: Path) -> None:
    done = applied(
        ordered(planned(tmp_path, *RAISED, found=differing("service:patroni", MEMBERS[1])))
    )
    assert done.index("restart postgres-2") < done.index("settle shop")


def test_settings_alone_keep_their_place(tmp_path: Path) -> None:
    made = planned(tmp_path, *RAISED)
    assert ordered(made) == made.plan


def test_an_only_server_tries_its_settings_where_they_can_be_taken_back(tmp_path: Path) -> None:
    alone = cluster(1, max_connections=100), cluster(1, max_connections=200)
    made = planned(tmp_path, *alone, found=differing("service:patroni", "postgres-1"))
    assert ordered(made) == made.plan


def test_the_leader_is_last_although_it_has_changed_since_the_plan(tmp_path: Path) -> None:
    plan = ordered(planned(tmp_path, cluster(), cluster(), found=NEW_PATRONI))
    done = applied(plan.with_last({"machine.postgres-1"}), leaders={"machine.postgres-2"})
    assert done == ["restart postgres-3", "restart postgres-1", "restart postgres-2"]


def test_a_new_package_waits_for_the_other_restarts(tmp_path: Path) -> None:
    made = planned(tmp_path, *RAISED, found=differing("service:etcd", "etcd-1"))
    newer = Difference("package:patroni", "package patroni", "4.0.5", "4.1.5", OnChange.RESTART)
    changes = (
        replace(one, action=Action.UPDATE, differences=(newer,), exclusive=True)
        if one.address.removeprefix("machine.") in MEMBERS
        else one
        for one in made.plan.changes
    )
    plan = Plan(tuple(sorted(changes, key=lambda change: change.phase)))
    assert plan.pending[0].phase is Phase.REPAIR
    done = [one for one in applied(ordered(replace(made, plan=plan))) if "reload" not in one]
    assert done[:2] == ["prepare shop", "restart etcd-1"]
    assert done[-2:] == ["restart postgres-1", "settle shop"]


def test_load_balancers_know_a_leader_that_leaves_until_it_has_handed_over(tmp_path: Path) -> None:
    smaller = cluster(4, max_connections=100), cluster(3, max_connections=200)
    done = applied(ordered(planned(tmp_path, *smaller, leader="postgres-4")))
    gone = done.index("delete postgres-4")
    assert done.index("prepare shop") < gone
    assert sorted(done[gone + 1 :]) == ["reload load-balancer-1", "settle shop"]


def test_they_forget_a_standby_before_it_leaves(tmp_path: Path) -> None:
    assert applied(ordered(planned(tmp_path, cluster(4), cluster(3))))[-1] == "delete postgres-4"


def test_a_leader_gets_what_new_members_need_of_it_first(tmp_path: Path) -> None:
    made = planned(tmp_path, cluster(3), cluster(4, max_wal_senders=30), found=NEW_PATRONI)
    done = applied(ordered(made))
    assert done.index("settle shop") < done.index("create postgres-4")


def test_a_leader_that_has_left_the_file_serves_until_it_has_handed_over(tmp_path: Path) -> None:
    scope = planned(tmp_path, cluster(), cluster()).scope.without("postgres-1")
    listed = ClusterView.parse(
        {"members": [{"name": "postgres-1", "role": "leader", "state": "running"}]}
    )
    with mock.patch.object(patroni_view, "ask", return_value=(listed, {})):
        view = patroni_view.look(scope)
    assert view is not None
    assert view.leader is not None


def patches(made: Planned, before: Planned, how: str) -> list[object]:
    """What a provider patches, and where it restarts standbys or all members in between."""
    done: list[object] = []
    now = before.scope.first.settings
    recorded = {one.address: one.recorded for one in made.plan.changes if one.recorded}
    provider = config.PatroniProvider(made.groups, mock.Mock(), recorded=recorded, previous=never)

    def roll(*_: object, standbys_only: bool = False) -> Steps:
        yield Step("", lambda: done.append("standbys" if standbys_only else "all"))

    (change,) = (one for one in made.plan.pending if one.kind == "patroni")
    with (
        mock.patch.object(config, "_config", return_value=now),
        mock.patch.object(config.patroni_steps, "roll", roll),
        mock.patch.object(config.slots, "guard", return_value=()),
        mock.patch.multiple(
            provider,
            _respelled=lambda _, found: found,
            _check_in_effect=lambda _: (),
            _patch=lambda _, part, __: done.append(settings.flatten(part)),
        ),
    ):
        for step in getattr(provider, how)(change.resource, change.changed):
            step.run()
    return done


def test_the_leader_takes_raised_and_lowered_settings_in_one_restart(tmp_path: Path) -> None:
    before = cluster(max_connections=200, max_locks_per_transaction=64)
    after = cluster(max_connections=100, max_locks_per_transaction=128)
    assert patches(
        planned(tmp_path, before, after), planned(tmp_path, before, before), "update"
    ) == [
        {"postgresql.parameters.max_locks_per_transaction": "128"},
        "standbys",
        {"postgresql.parameters.max_connections": "100"},
        "all",
    ]


def test_commits_do_not_wait_for_the_first_standby_to_copy_the_data(tmp_path: Path) -> None:
    made = planned(tmp_path, cluster(1), cluster(3, work_mem="9MB"))
    done = applied(ordered(made))
    assert done.index("create postgres-3") < done.index("settle shop")
    first, *_ = patches(made, planned(tmp_path, cluster(1), cluster(1)), "prepare")
    assert "postgresql.parameters.work_mem" in str(first)
    assert "synchronous" not in str(first)


def test_only_what_stops_patroni_or_the_machine_stops_postgresql(tmp_path: Path) -> None:
    machine = planned(tmp_path, cluster(), cluster()).groups.machines["postgres-1"]
    services = (*machine.software.services, Service("clock", ("clock",)))
    machine = replace(machine, software=replace(machine.software, services=services))

    def stopped(*keys: str) -> frozenset[str]:
        return stopped_services(machine, dict.fromkeys(keys, OnChange.RESTART))

    assert stopped("service:clock") == {"clock"}
    assert stopped("service:clock", "file:/etc/patroni/identity.yml") == {"clock", "patroni"}
    assert stopped("service:clock", "memory") == {EVERY_SERVICE}
    assert stopped("running:patroni") == set(), "it is only taken over"
    reloaded = {"file:/etc/patroni/identity.yml": OnChange.RELOAD}
    assert stopped_services(machine, {"running:patroni": OnChange.RESTART, **reloaded}) == set()
    assert stopped("running:patroni", "file:/etc/patroni/identity.yml") == {"patroni"}
    for key, before in (("running:clock", "stopped"), ("power", "off")):
        down = Difference(key, "", before, "on", OnChange.RESTART)
        assert (
            stopped_by(Change("machine.postgres-1", Action.UPDATE, (), (down,)), machine) == set()
        )
