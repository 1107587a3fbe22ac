"""What `status` says of machines that do not serve, and of ground that is down."""

from pathlib import Path
from typing import cast

import pytest

from pgstead.agent.health.facts import Listing, MachineFacts
from pgstead.agent.health.verdicts import NO_WRITES, SILENT
from pgstead.cli import status_view
from pgstead.clients.patroni import ClusterView, NodeStatus, PatroniClient
from pgstead.clusters import condition
from pgstead.clusters.condition import Condition, Disk, Memory
from pgstead.deadline import Question
from pgstead.engine.state.lock import lock
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.operations import status as module
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import Session, open_session
from pgstead.operations.status import survey, waits
from pgstead.operations.status.facts import writes_are_waiting
from pgstead.operations.status.members import _patroni
from pgstead.platforms.base import Power
from pgstead.platforms.memory import MemoryPlatform
from support.asking import ASKING
from support.records import released_record

STACK = """
name: told
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}}
"""
DOWN = "host b cannot be reached: no route"


@pytest.fixture
def told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Status:
    """Two that serve, one on a host that is down, and one that was switched off."""
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)

    def asked(machine: Machine, *_: object) -> MemberStatus:
        well = not machine.name.startswith("postgres")
        state = "healthy" if well else SILENT
        return MemberStatus(machine.name, "any", state, "10.0.0.1", healthy=well)

    def power(self: MemoryPlatform, machine: str) -> Power:
        assert machine.startswith("postgres"), "what serves is on"
        if machine == "postgres-1":
            raise PlatformError(DOWN)
        return Power(on=False)

    monkeypatch.setattr(survey, "_patroni_view", lambda machines: None)
    monkeypatch.setattr(survey, "_etcd_roles", lambda machines: {})
    monkeypatch.setattr(survey, "member_status", asked)
    monkeypatch.setattr(MemoryPlatform, "power", power)
    with open_session(file) as session:
        return module.status(session)


def test_a_machine_out_of_reach_is_told_of_once_and_why(told: Status) -> None:
    assert told.problems == (
        f"postgres-1: does not answer ({DOWN})",
        "postgres-2: stopped",
    )
    assert not told.whole


def test_a_program_is_told_too(told: Status) -> None:
    reasons = {one["machine"]: one["reason"] for one in status_view.as_json(told)["members"]}
    assert {machine: reason for machine, reason in reasons.items() if reason} == {
        "postgres-1": DOWN
    }


def with_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, disk: Disk) -> Path:
    """The file of a stack whose members serve, and share that disk."""
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    found = Condition((disk,), Memory(2**30, 2**29))
    monkeypatch.setattr(survey, "_patroni_view", lambda machines: None)
    monkeypatch.setattr(survey, "_etcd_roles", lambda machines: {})
    monkeypatch.setattr(
        survey,
        "member_status",
        lambda machine, *_: MemberStatus(machine.name, "any", "well", "10.0.0.1"),
    )
    monkeypatch.setattr(
        condition,
        "ask",
        lambda _, machines: {
            m.name: Question(lambda: found) for m in machines if m.name.startswith("postgres")
        },
    )
    return file


def test_a_disk_that_alerts_warn_of_is_a_notice_and_fails_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = with_disk(tmp_path, monkeypatch, Disk("/data", 100 * 2**30, 8 * 2**30))
    with open_session(file) as session:
        document = status_view.as_json(module.status(session))
    text = "postgres-1, postgres-2: the disk at /data is filling up: 8 GB of 100 GB are free"
    assert (document["whole"], document["notices"]) == (True, [text])
    assert document["findings"] == [
        {
            "check": "disk",
            "machine": "postgres-1",
            "host": None,
            "severity": "warning",
            "text": text,
            "hint": None,
        }
    ]


def test_a_full_disk_is_a_problem_once_and_has_figures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where each member says of itself that it serves."""
    file = with_disk(tmp_path, monkeypatch, Disk("/data", 2**30, 4096, 5, 2**29))
    with open_session(file) as session:
        told, serving = module.status(session), module.status(session, conditions=False)
    assert told.problems == (
        "postgres-1, postgres-2: the disk at /data is full: 4 kB of 1 GB are free",
    )
    assert not told.whole
    assert not told.notices
    assert serving.whole
    member = next(one for one in status_view.as_json(told)["members"] if one["disks"])
    figures = {"size": 2**30, "free": 4096, "inodes": 5, "used": 2**29}
    assert member["disks"] == [{"mount": "/data", **figures}]
    assert member["memory"] == {"size": 2**30, "available": 2**29}


def seen(problems: tuple[str, ...] = ()) -> Status:
    return Status("told", "memory", (), problems, ())


@pytest.mark.parametrize(
    ("seconds", "looks", "end"),
    [(60.0, 3, ()), (0.0, 1, ("postgres-1 starts",))],
    ids=["until it is whole", "for no time at all"],
)
def test_a_stack_is_waited_for(
    seconds: float, looks: int, end: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    coming = iter([seen(("postgres-1 starts",)), seen(("postgres-1 starts",)), seen()])
    asked: list[Session] = []

    def status(session: Session) -> Status:
        asked.append(session)
        return next(coming)

    monkeypatch.setattr(waits, "status", status)
    monkeypatch.setattr(waits, "BETWEEN_LOOKS", 0.0)
    session = cast("Session", object())
    assert module.status_once_whole(session, seconds).problems == end
    assert asked == [session] * looks


def test_an_interrupted_restore_is_told_with_the_command_that_finishes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    monkeypatch.setattr(survey, "_patroni_view", lambda machines: None)
    monkeypatch.setattr(survey, "_etcd_roles", lambda machines: {})
    monkeypatch.setattr(
        survey,
        "member_status",
        lambda machine, *_: MemberStatus(machine.name, "any", "well", "10.0.0.1"),
    )
    with open_session(file) as session:
        assert module.status(session).whole
        for work in (
            session.journal.restoring_etcd,
            session.journal.restoring,
            session.journal.filling,
        ):
            work.write(released_record(work.name))
        with lock(session.state, "restore"):  # which is still at work
            assert module.status(session).whole
        etcd, postgres, data = module.status(session).problems
        assert f"`pgstead etcd restore {file}` finishes it" in etcd
        assert f"`pgstead restore {file}` finishes it" in postgres
        assert f"`pgstead restore {file}` tries again" in data
    file.write_text(f"{STACK}staging: {{of: shop}}\n")
    with open_session(file) as session:
        again = "`pgstead restore /srv/shop/stack.yaml --latest --as told --refresh`"
        assert [again in one for one in module.status(session).problems] == [False, True, True]


@pytest.mark.parametrize(
    ("client", "sync_state", "standby", "wait"),
    [
        ("pg_basebackup", "quorum", SILENT, False),
        ("pg_basebackup", "async", SILENT, True),
        ("postgres-2", "sync", SILENT, True),
        ("postgres-2", "sync", "in archive recovery", False),
        ("postgres-2", "async", "in archive recovery", True),
    ],
)
def test_without_a_streaming_standby_writes_wait_unless_another_confirms_them(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    *,
    client: str,
    sync_state: str,
    standby: str,
    wait: bool,
) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(STACK.replace("members: 2", "members: 3, synchronous: {strict: true}"))
    sender = {"application_name": client, "state": "streaming", "sync_state": sync_state}
    monkeypatch.setattr(
        "pgstead.operations.status.facts.status_of",
        lambda _: NodeStatus.parse({"replication": [sender]}),
    )
    view = ClusterView.parse(
        {"members": [{"name": "postgres-1", "role": "leader", "state": "running"}]}
    )
    members = [MemberStatus("postgres-2", "replica", standby, "", healthy=False)]
    with open_session(file) as session:
        assert writes_are_waiting(session.groups.patroni["told"], view, members) is wait


def test_a_machine_that_is_only_in_the_file_is_told_as_such(told: Status, tmp_path: Path) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(STACK.replace("members: 2", "members: 3"))
    with open_session(file) as session:
        problems = module.status(session).problems
    assert problems == (
        *told.problems,
        f"postgres-3: not created yet; `pgstead up {file}` does that",
    )


@pytest.mark.parametrize(("is_primary", "state"), [(True, "running"), (False, NO_WRITES)])
def test_the_holder_of_the_lock_is_healthy_only_while_it_accepts_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, *, is_primary: bool
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    listed = {"members": [{"name": "postgres-1", "role": "leader", "state": "running"}]}
    monkeypatch.setattr(PatroniClient, "answers", lambda _: True)
    monkeypatch.setattr(PatroniClient, "leads", lambda _: is_primary)
    monkeypatch.setattr(PatroniClient, "status", lambda _: NodeStatus("running", "primary", ""))
    with open_session(file) as session:
        machine = session.machine("postgres-1")
        seen = _patroni(machine, machine.membership, ClusterView.parse(listed))
    assert (seen.state, seen.healthy) == (state, is_primary)


@pytest.mark.slow
@pytest.mark.parametrize(("role", "in_etcd"), [("leader", "running"), ("replica", "streaming")])
@pytest.mark.parametrize(
    ("own", "shown"),
    [("running", ""), ("crashed", "crashed"), ("unknown", SILENT), (None, SILENT)],
)
def test_a_member_that_etcd_lists_as_serving_is_healthy_only_while_its_server_runs(
    told: Status, tmp_path: Path, *, role: str, in_etcd: str, own: str | None, shown: str
) -> None:
    listed = ClusterView.parse(
        {"members": [{"name": "postgres-1", "role": role, "state": in_etcd}]}
    )
    status = own and NodeStatus(own, "", "")
    with open_session(tmp_path / "stack.yaml") as session, pytest.MonkeyPatch.context() as patch:
        patch.setattr(PatroniClient, "answers", lambda _: True)
        patch.setattr(PatroniClient, "leads", lambda _: True)
        patch.setattr("pgstead.operations.status.members.status_of", lambda _: status)
        machine = session.machine("postgres-1")
        seen = _patroni(machine, machine.membership, listed)
    assert (seen.state, seen.healthy) == (shown or in_etcd, not shown)


@pytest.mark.parametrize("is_promoted", [False, True])
def test_the_members_that_a_cluster_waits_for_are_named_until_it_has_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_promoted: bool
) -> None:
    """A quick look, as the console takes it, repeats them from the last complete one."""
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    listed = {"members": [{"name": "postgres-1", "role": "leader", "state": "running"}]}

    def asked(machine: Machine, *_: object) -> MemberStatus:
        waits = machine.name == "postgres-1" and not is_promoted
        state = NO_WRITES if waits else "running"
        facts = MachineFacts(
            machine.name, listing=Listing("running", serves=True, awaits_promotion=waits)
        )
        return MemberStatus(machine.name, "any", state, "", healthy=not waits, facts=facts)

    monkeypatch.setattr(survey, "_patroni_view", lambda machines: ClusterView.parse(listed))
    monkeypatch.setattr(survey, "_etcd_roles", lambda machines: {})
    monkeypatch.setattr(survey, "member_status", asked)
    earlier = Status("told", "memory", (), awaited=("postgres-2",))
    with open_session(file) as session:
        now = module.status(session, conditions=False, earlier=earlier)
    advice = f"bring postgres-2 back, or run `pgstead failover {file}`"
    assert now.leaderless is not is_promoted
    assert any(advice in problem for problem in now.problems) is not is_promoted
    assert status_view.as_json(now)["awaited"] == ([] if is_promoted else ["postgres-2"])
