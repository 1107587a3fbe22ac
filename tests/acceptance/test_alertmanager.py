"""A real Alertmanager fires for as long as a problem lasts, whatever happens to it or the sender.

The sender's clock starts a day in the past, and runs as fast as the test wants.
"""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from pgstead.agent.alerts import delivery
from pgstead.agent.alerts.delivery import Recipient
from pgstead.agent.alerts.notifier import Teller, request_for_test
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.limits import A_DAY
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from support.alertmanager import PASSWORD, Alertmanager, alertmanager
from support.asking import ASKING
from support.prometheus import program

pytestmark = pytest.mark.real

DOWN = Finding("postgres-2: does not answer", "postgres-2")
FULL = Finding("postgres-1: the disk at /srv is full", "postgres-1 disk /srv")
ALONE = Finding("etcd has no quorum, as far as postgres-3 can see", "alone")


@dataclass
class Senders:
    folder: Path
    now: float = field(default_factory=lambda: time.time() - A_DAY)
    logged: list[str] = field(default_factory=list)

    def new(self, *urls: str, stack: str = "shop", cluster: str = "shop") -> Teller:
        """One without notes."""
        file = self.folder / f"notes-{len(list(self.folder.iterdir()))}"
        file.touch()
        recipient, log = Recipient(alertmanagers=urls), self.logged.append
        return Teller(stack, recipient, file, clock=lambda: self.now, log=log, cluster=cluster)

    def look(self, teller: Teller, seconds: int, *problems: str, sees_all: bool = True) -> None:
        for _ in range(seconds // 20):
            self.now += 20
            teller.tell(problems, sees_all=sees_all)


@pytest.fixture
def senders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Senders:
    made = Senders(tmp_path)
    monkeypatch.setattr(delivery, "time", SimpleNamespace(time=lambda: made.now))
    return made


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Alertmanager]:
    with alertmanager(tmp_path / "first") as started:
        yield started


def test_an_incident_outlives_its_sender_and_restarts_and_is_resolved(
    senders: Senders, server: Alertmanager
) -> None:
    first = senders.new(server.url)
    senders.look(first, 80, DOWN, FULL)
    opened = server.notified("firing", "shop:postgres-2")
    server.notified("firing", "shop:postgres-1:disk:/srv")
    assert opened["annotations"] == {"summary": "shop: postgres-2: does not answer"}
    assert opened["labels"] == {
        "alertname": "PgsteadProblem",
        "stack": "shop",
        "cluster": "shop",
        "key": "shop:postgres-2",
        "severity": "critical",
    }
    both = {"shop:postgres-2", "shop:postgres-1:disk:/srv"}
    assert server.alerts().keys() == both, "a day after anybody has sent them"
    ends = datetime.fromisoformat(server.alerts()["shop:postgres-2"]["endsAt"])
    assert ends.timestamp() > time.time() + 360 * A_DAY

    server.stop()
    senders.look(first, 2000, DOWN, FULL)
    assert f"Alertmanager at {server.server} does not answer" in first.notes.failure
    server.start()
    second = senders.new(server.url)
    second.adopt(first.notes)
    reworded = Finding("postgres-2: stopped", DOWN.subject)
    senders.look(second, 80, reworded, FULL)
    assert (server.alerts().keys(), second.notes.failure) == (both, "")
    assert server.alerts()["shop:postgres-2"]["annotations"]["summary"].endswith("stopped")
    assert "resolved" not in {sent["status"] for sent in server.receiver.posted}

    senders.look(second, 80, FULL)
    assert server.notified("resolved", "shop:postgres-2")["fingerprint"] == opened["fingerprint"]
    assert server.alerts().keys() == both - {"shop:postgres-2"}
    senders.look(second, 200, DOWN, FULL)
    assert server.alerts().keys() == both, "the end of the first time is not sent again"

    server.stop()
    senders.look(second, 2000, DOWN)
    server.start()
    senders.look(second, 80, DOWN)
    server.notified("resolved", "shop:postgres-1:disk:/srv")


@pytest.mark.exhaustive
def test_one_server_is_enough_and_one_that_missed_the_end_learns_of_it(
    senders: Senders, server: Alertmanager, tmp_path: Path
) -> None:
    with alertmanager(tmp_path / "second") as other:
        teller = senders.new(server.url, f"{other.url}/api/v2/alerts")
        senders.look(teller, 80, DOWN)
        assert server.alerts().keys() == other.alerts().keys() == {"shop:postgres-2"}
        other.notified("firing", "shop:postgres-2")
        whole = teller.recipient
        teller.recipient = Recipient(alertmanagers=(server.url, other.url.replace("ss", "zz")))
        senders.look(teller, 1200)
        assert (server.alerts(), teller.notes.failure, teller.notes.resolved) == ({}, "", {})
        assert teller.notes.missed == f"Alertmanager at {other.server} answered 401: Unauthorized"
        teller.test(request_for_test("a", teller.recipient), "postgres-1", leads=True)
        assert teller.notes.test["failure"] == teller.notes.missed
        assert other.alerts().keys() == {"shop:postgres-2"}
        teller.recipient = whole
        senders.look(teller, 60)
        assert (other.alerts(), teller.notes.missed) == ({}, "")
        other.notified("resolved", "shop:postgres-2")
    assert not re.search(r"w(:|%3A)rd", str(senders.logged) + Path(teller.file).read_text())


@pytest.mark.exhaustive
def test_only_an_alert_that_nobody_keeps_up_is_resolved_by_another_sender(
    senders: Senders, server: Alertmanager
) -> None:
    senders.look(senders.new(server.url, stack="blog", cluster="shop"), 80, DOWN)
    senders.look(senders.new(server.url, cluster="orders"), 80, DOWN)
    senders.look(senders.new(server.url, cluster=""), 80, FULL)
    of_others = set(server.alerts())
    assert len(of_others) == 3
    main, cut_off = senders.new(server.url), senders.new(server.url)
    senders.look(main, 80, DOWN)
    senders.look(cut_off, 1200, ALONE, sees_all=False)
    assert server.alerts().keys() - of_others == {"shop:postgres-2", "shop:alone"}
    server.notified("firing", "shop:alone")
    senders.look(main, 400, DOWN)
    assert "shop:alone" in server.alerts()
    senders.look(main, 400, DOWN)
    assert server.alerts().keys() == {*of_others, "shop:postgres-2"}
    assert ALONE in server.notified("resolved", "shop:alone")["annotations"]["summary"]

    without_notes = senders.new(server.url)
    senders.now += 500
    senders.look(without_notes, 60)
    assert "shop:postgres-2" in server.alerts()
    senders.look(without_notes, 200)
    assert server.alerts().keys() == of_others


@pytest.mark.exhaustive
def test_events_tests_and_what_ended_unheard_reach_the_receiver(
    senders: Senders, server: Alertmanager
) -> None:
    senders.now = time.time() - 300
    teller = senders.new(server.url)
    server.stop()
    senders.look(teller, 100, DOWN)
    senders.look(teller, 100)
    server.start()
    senders.look(teller, 80)
    unheard = server.notified("firing", "shop:postgres-2")
    assert unheard["labels"]["alertname"] == "PgsteadEvent"
    assert unheard["annotations"]["summary"] == "shop: over: postgres-2: does not answer"
    teller.tell([], {"postgres-1": [{"at": senders.now, "text": "deposed the leader"}]})
    event = server.notified("firing", "shop:event:postgres-1:")
    assert event["annotations"]["summary"] == "shop: postgres-1: deposed the leader"
    for token in "ab":
        senders.now += 1
        teller.test(request_for_test(token, teller.recipient), "postgres-1", leads=True)
        server.notified("firing", f"shop:test:{senders.now:.3f}")
    ends = (datetime.fromisoformat(alert["endsAt"]) for alert in server.alerts().values())
    assert [end.timestamp() <= senders.now + 900 for end in ends] == [True] * 4


def test_destroy_resolves_the_alerts_of_its_stack(
    senders: Senders, server: Alertmanager, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "pgstead.yaml"
    tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": {"etcd": {"members": 1}}}
    file.write_text(json.dumps(tree | {"alerts": {"alertmanager": server.url}}))
    up(file, ASKING)
    for stack in ("shop", "blog"):
        senders.look(senders.new(server.url, stack=stack, cluster=stack), 80, DOWN)
    server.notified("firing", "shop:postgres-2")
    destroy(file, ASKING, delete_data=False)
    assert server.alerts().keys() == {"blog:postgres-2"}
    server.notified("resolved", "shop:postgres-2")
    server.stop()
    warnings: list[str] = []
    destroy(file, replace(ASKING, warn=warnings.extend), delete_data=True)
    (warning,) = warnings
    assert warning.startswith('alerts may still fire; silence those with stack="shop": Alertm')
    assert PASSWORD not in warning


def test_the_documented_routes_lead_to_their_receivers(tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/alerts.md").read_text()
    (config,) = re.findall(r"```yaml\n(# alertmanager.yml\n.*?)```", page, re.DOTALL)
    file = tmp_path / "alertmanager.yml"
    file.write_text(config)
    for receiver, labels in (
        ("pager", ["alertname=PgsteadProblem", "severity=critical", "key=shop:leader"]),
        ("pager", ["alertname=PgsteadTest", "severity=critical", "key=shop:test:1"]),
        ("chat", ["alertname=PgsteadProblem", "severity=warning", "key=shop:db:disk:/:filling"]),
        ("chat", ["alertname=PgsteadEvent", "severity=warning", "key=shop:event:db:1"]),
    ):
        argv = [program("amtool"), "config", "routes", "test", f"--config.file={file}", *labels]
        routed = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert routed.stdout.split() == [receiver], routed.stderr
