"""The process that sends alerts: whose turn it is, and what it looks at."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pgstead.agent.alerts.notifier import Notes, Teller
from pgstead.agent.health.finding import about, stored_finding
from pgstead.agent.health.problems import Filling
from pgstead.alerts.service import Watched
from pgstead.clusters.condition import Condition, Disk
from pgstead.clusters.groups import group
from pgstead.errors import ClientError, PlatformError
from pgstead.machine import Machine, Software
from pgstead.membership import EtcdMember, PatroniMember, PostgresAccess, TlsClient
from pgstead.operations import alerting
from pgstead.operations.alerting import ALONE, ActiveSentinel, Agents, Conditions, View
from pgstead.operations.common.results import MemberStatus
from pgstead.operations.monitoring import alerts
from pgstead.operations.status.survey import Seen, judged
from pgstead.sentinel.observation import Dcs
from pgstead.sentinel.store import Store
from pgstead.spec import loads

GB = 2**30


class Etcd:
    """Knows the active sentinel; None while there is no etcd."""

    me = "here-1"
    active: str | None = ""

    def read(self) -> Dcs:
        if self.active is None:
            raise ClientError("no member answers")
        return Dcs(active_sentinel=self.active)


def test_the_active_sentinel_sends_and_goes_on_without_etcd(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = [1000.0]
    monkeypatch.setattr("time.monotonic", lambda: now[0])
    etcd = Etcd()
    turn = ActiveSentinel(cast("Store", etcd))
    assert turn() is None
    etcd.active = "there-2"
    assert turn() is False
    etcd.active = None
    assert turn() is None
    now[0] += ALONE + 1
    assert turn() is True, "nobody knows whether the other one still runs"
    etcd.active = "here-1"
    assert turn() is True
    etcd.active = None
    assert turn() is True


@pytest.fixture
def view() -> View:
    tls = TlsClient("ca", "certificate", "key")
    member = PatroniMember("shop", "/", "db", "127.9.0.1", tls, {}, PostgresAccess(()))
    machine = Machine("db", "db", "127.9.0.1", Software(), member)
    platform = SimpleNamespace(kind="hosts", has_servers=True)
    return View(Watched("shop", Path("shop.yaml"), None, (machine,)), cast("Any", platform))


def test_a_disk_is_told_of_before_it_is_full(view: View, monkeypatch: pytest.MonkeyPatch) -> None:
    subjects = []
    for disk in (Disk("/srv", 100 * GB, 9 * GB), Disk("/srv", 100 * GB, GB // 2)):
        member = MemberStatus("db", "leader", "running", "", condition=Condition((disk,)))
        seen = judged(Seen((member,), None, ()), view)
        monkeypatch.setattr(alerting, "look", lambda *_, seen=seen: seen)
        subjects.append([about(each) for each in alerting.of_conditions(view, Filling())])
    assert subjects == [["db disk /srv filling"], ["db disk /srv"]]


def test_problems_last_until_a_look_has_ended(view: View, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a restart nobody has looked yet, so nothing is over; nor is it after a failure."""
    monkeypatch.setattr(alerting, "of_conditions", lambda *_: 1 // 0)
    conditions = Conditions(lambda: view, ("the disk is full",))
    assert conditions.latest() == ("the disk is full",)
    assert conditions._thread
    conditions._thread.join()
    assert conditions.latest() == ("the disk is full",)


def test_nothing_ends_the_loop(
    view: View, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    looks = iter([ValueError("a defect"), ClientError("no answer"), KeyboardInterrupt()])

    def failing(_: object) -> None:
        raise next(looks)

    monkeypatch.setattr(alerting, "of_members", failing)
    monkeypatch.setattr(alerting, "pause", lambda _: None)
    monkeypatch.setattr(Conditions, "latest", lambda _: ())
    teller = cast("Teller", SimpleNamespace(stack="shop", lasting=(), tell=None, file="notes"))
    with pytest.raises(KeyboardInterrupt):
        alerting.watch(lambda: view, teller)
    said = capsys.readouterr().err
    assert "ValueError: a defect" in said
    assert "could not check the stack: no answer" in said


@pytest.mark.parametrize(
    ("notes", "start"),
    [
        (Notes(missed="refused"), "not every server gets the alerts"),
        (Notes(missed="refused", failure="refused", failing=1), "alerts cannot be sent since"),
    ],
)
def test_status_tells_once_of_an_alertmanager_that_refuses(
    notes: Notes, start: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "name: shop\ncluster: {}\nalerts: {alertmanager: 'http://alerts.example.org'}\n"
    stack, platform = (
        loads(text, folder=tmp_path, environ={}),
        SimpleNamespace(kind="hosts", has_servers=True),
    )
    session: Any = SimpleNamespace(stack=stack, platform=platform, client_folder=tmp_path)
    monkeypatch.setattr(alerts, "_senders", lambda _: [])
    monkeypatch.setattr(alerts, "_snapshot_senders", lambda _: [])
    alerts.notes_of(session).write_text(notes.text)
    (problem,) = alerts.condition(session)[1]
    assert problem.startswith(start)
    assert problem.endswith(": refused")


def test_a_sentinel_adds_only_what_no_agent_can_see(view: View) -> None:
    (db,) = view.machines
    assert isinstance(db.membership, PatroniMember)
    tls = db.membership.operator
    etcds = (
        Machine(name, name, address, Software(), EtcdMember(cluster, name, address, tls))
        for name, cluster, address in (
            ("beside", "used", db.address),
            ("apart", "used", "127.9.0.2"),
            ("unused", "keys", "127.9.0.3"),
        )
    )
    machines = (replace(db, membership=replace(db.membership, etcd_cluster="used")), *etcds)
    platform: Any = SimpleNamespace(power=lambda _: None)
    view = View(replace(view.stack, machines=machines), platform)
    theirs = ("leader", "db", "db disk /", "apart", "apart space", "beside disk /", "shop backups")
    own = ["db crash", "apart disk /", "unused", "keys backups late"]
    problems = [stored_finding(one, "words") for one in (*theirs, *own)]
    agents = Agents(group(machines))
    assert [about(one) for one in agents.left_over(view, problems)] == own
    assert [about(one) for one in agents.left_over(view, problems, {"db"})] == ["db", *own]

    def unreachable(_: str) -> None:
        raise PlatformError("no route")

    platform.power = unreachable
    assert agents.left_over(view, problems)[-1].startswith("db cannot be reached")
