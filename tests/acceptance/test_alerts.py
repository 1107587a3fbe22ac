"""Alerts report a cluster without a leader and a dead server, and also their recovery."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from pgstead.operations.alerting import beside
from pgstead.operations.session import Session, open_session
from pgstead.waiting import wait
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

COMMAND = "cd '{}' && test ! -e broken && {{ echo \"$PGSTEAD_ALERT\" && cat; }} >> told"
"""It fails while there is a file `broken` in its folder."""


class Hook(ThreadingHTTPServer):
    """A webhook on loopback; `status` is what it answers."""

    def __init__(self) -> None:
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                hook.posted.append({"path": self.path, **body})
                self.send_response(hook.status)
                self.end_headers()
                self.wfile.write(f"{self.path} is closed".encode())

            def log_message(self, *_: Any) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        self.posted: list[dict[str, str]] = []
        self.status = 200


@pytest.fixture(scope="module")
def hook() -> Iterator[Hook]:
    with Hook() as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def desk() -> Iterator[Path]:
    """A folder that the servers' user may write to."""
    with TemporaryDirectory(prefix="pgstead-desk-") as name:
        Path(name).chmod(0o777)
        yield Path(name)


@pytest.fixture(scope="module")
def cluster(folder: Path, desk: Path) -> Iterator[Stack]:
    (folder / "cluster").mkdir()
    with stack_in(folder / "cluster", "t-alerts") as made:
        made.write(SMALL, alerts={"command": COMMAND.format(desk)})
        made.up()
        yield made


@pytest.fixture(scope="module")
def server(folder: Path, hook: Hook) -> Iterator[Stack]:
    """A server that stands alone."""
    db = {
        "source": "postgres-server",
        "name": "db",
        "ca": "own",
        "postgres_user": "owner",
        "postgres_database": "shop",
    }
    (folder / "server").mkdir()
    with stack_in(folder / "server", "t-alerts-db") as made:
        made.write(
            certificate_authorities={"own": {}},
            modules={"db": db},
            alerts={"webhook": f"http://127.0.0.1:{hook.server_port}/a-secret-token"},
        )
        made.up()
        yield made


def told(desk: Path) -> str:
    """What the command has written."""
    file = desk / "told"
    return file.read_text() if file.exists() else ""


def kill(session: Session, *machines: str) -> None:
    for one in machines:
        session.platform.power_off(one, session.platform.power(one).boot)


def test_alerts_of_a_cluster_from_the_first_to_their_removal(
    cluster: Stack, desk: Path, server: Stack, hook: Hook, monkeypatch: pytest.MonkeyPatch
) -> None:
    a_test_message_reaches_the_command(cluster, desk)
    problems_are_told_once_and_when_they_are_over(cluster, server, hook, desk, monkeypatch)
    another_recipient_changes_nothing_but_the_watcher(cluster, hook)


def a_test_message_reaches_the_command(cluster: Stack, desk: Path) -> None:
    status = cluster.status()
    assert status["members"][-1]["role"] == "alerts"
    assert (status["alerts"], status["problems"]) == ("no alert was sent yet", [])
    assert cluster.plan() == {}
    said = cluster.run("alerts", "test", str(cluster.file)).stdout
    assert said == "the command has accepted a test message\n"
    assert told(desk) == f"test\n{cluster.name}: this is a test of pgstead's alerts\n"


def test_a_webhook_that_refuses_is_told_without_its_address(server: Stack, hook: Hook) -> None:
    hook.posted.clear()
    server.run("alerts", "test", str(server.file))
    (posted,) = hook.posted
    assert (posted["path"], posted["stack"]) == ("/a-secret-token", server.name)
    assert (posted["alert"], "test" in posted["text"]) == ("test", True)
    hook.status = 403
    said = server.run("alerts", "test", str(server.file), code=1).stderr
    hook.status = 200
    assert "the webhook answered 403: *** is closed" in said


def problems_are_told_once_and_when_they_are_over(
    cluster: Stack, server: Stack, hook: Hook, desk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command is broken at first, and gets everything later."""
    hook.posted.clear()
    broken = desk / "broken"
    broken.touch()
    leader = cluster.leader()
    standby = next(name for name in cluster.roles() if name != leader)
    monkeypatch.setenv("HOME", str(server.folder / "home"))
    with open_session(server.file) as session:
        kill(session, "db")
    monkeypatch.setenv("HOME", str(cluster.folder / "home"))
    with open_session(cluster.file) as session, beside(cluster.file, "another sentinel"):
        kill(session, standby, leader)
        wait(
            lambda: "exit code 1" in unsent(cluster),
            deadline=180,
            what="the failure",
            interval=(3, 3),
        )
        broken.unlink()
        wait(lambda: f"{leader}: stopped" in told(desk), deadline=180, what="an alert")
        wait(lambda: bool(hook.posted), deadline=180, what="a post")
        # The other sentinel, which is not the active one, has seen the same and sent nothing.
        notes = session.client_folder / "alerts.json"
        wait(lambda: told_of(notes, leader), deadline=180, what="the other sentinel")
        assert not json.loads(notes.read_text())["sent"]
    assert not unsent(cluster)
    assert told(desk).count("no PostgreSQL server of the cluster answers (since") == 1
    assert [one["alert"] for one in hook.posted] == ["problem"]
    assert f"{server.name}: the stack is stopped" in hook.posted[0]["text"]
    hook.posted.clear()
    for stack in (cluster, server):
        stack.run("start", str(stack.file))
        stack.becomes_whole()
    wait(lambda: f"over: {leader}" in told(desk), deadline=180, what="its end")
    wait(lambda: bool(hook.posted), deadline=180, what="the other one's end")
    assert hook.posted[0]["alert"] == "over"
    assert told(desk).count(f"{leader}: stopped") == 2


def told_of(notes: Path, problem: str) -> bool:
    return bool(json.loads(notes.read_text())["known"][problem]["told"])


def unsent(stack: Stack) -> str:
    """Why alerts cannot be sent, as `status` tells."""
    return "; ".join(one for one in stack.status()["problems"] if "alerts cannot be sent" in one)


def another_recipient_changes_nothing_but_the_watcher(cluster: Stack, hook: Hook) -> None:
    address = f"http://127.0.0.1:{hook.server_port}/other-token"
    cluster.write(SMALL, alerts={"webhook": address})
    plan = cluster.run("plan", str(cluster.file), "--format", "json").stdout
    assert [one["address"] for one in json.loads(plan)["changes"]] == ["machine.alerts"]
    assert "other-token" not in plan
    cluster.up()
    assert cluster.plan() == {}
    cluster.write(SMALL)
    cluster.up()
    assert cluster.status()["alerts"] == ""
