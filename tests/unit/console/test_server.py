"""Who gets in, and what is answered, over HTTP."""

import http.client
import json
import ssl
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.console.board import Board
from pgstead.console.jobs import Jobs
from pgstead.console.server import Console, Listen, boards, serving
from pgstead.errors import PgsteadError, SpecError
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import Session
from pgstead.operations.status import poller
from support.asking import ASKING

pytestmark = pytest.mark.slow

STACK = """
name: shown
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}}
"""
SECONDS = 20.0


class Browser:
    """Asks as a browser does; `headers` are sent with every request."""

    def __init__(self, url: str) -> None:
        self.url = urlsplit(url)
        self.headers: dict[str, str] = {}

    def ask(
        self, method: str, path: str, body: object = None, **headers: str
    ) -> tuple[http.client.HTTPResponse, str]:
        connection = http.client.HTTPConnection(self.url.hostname or "", self.url.port, timeout=30)
        sent = {
            **self.headers,
            **{name.replace("_", "-"): value for name, value in headers.items()},
        }
        connection.request(method, path, None if body is None else json.dumps(body), sent)
        answer = connection.getresponse()
        text = answer.read().decode()
        connection.close()
        return answer, text

    def enter(self) -> str:
        """Open the address that the command prints; gives the cookie as it was set."""
        answer, text = self.ask("GET", f"/?{self.url.query}")
        assert answer.status == 200
        assert self.url.query.partition("=")[2] not in text
        cookie = answer.getheader("Set-Cookie") or ""
        self.headers["Cookie"] = cookie.partition(";")[0]
        return cookie

    def events(self, path: str) -> Iterator[dict[str, str]]:
        """What the server sends as it changes."""
        connection = http.client.HTTPConnection(self.url.hostname or "", self.url.port, timeout=30)
        connection.request("GET", path, headers=self.headers)
        answer = connection.getresponse()
        assert answer.getheader("Content-Type") == "text/event-stream"
        try:
            for line in answer:
                if line.startswith(b"data: {"):
                    yield json.loads(line.removeprefix(b"data: "))
        finally:
            answer.close()
            connection.close()


class Fake:
    """A cluster whose leader a test chooses."""

    def __init__(self) -> None:
        self.leader = "postgres-1"

    def status(self, session: Session, **_: Any) -> Status:
        session.must_exist()
        members = tuple(
            MemberStatus(name, "leader", "running", "")
            if name == self.leader
            else MemberStatus(name, "replica", "streaming", "", lag=0)
            for name in ("postgres-1", "postgres-2")
        )
        return Status(session.stack.name, "memory", members)


@pytest.fixture(autouse=True)
def patient_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pages wait for the first poll, however busy the machine is."""
    monkeypatch.setattr("pgstead.console.server.FIRST", SECONDS)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Fake:
    made = Fake()
    monkeypatch.setattr(poller, "status", made.status)
    return made


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cluster: Fake) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    made = tmp_path / "stack.yaml"
    made.write_text(STACK)
    up(made, ASKING)
    return made


@pytest.fixture
def browser(file: Path) -> Iterator[Browser]:
    with serving(Console(boards([file], may_change=True, measures=False)), Listen(port=0)) as url:
        yield Browser(url)


def test_the_token_becomes_a_cookie_that_scripts_and_other_pages_cannot_use(
    browser: Browser,
) -> None:
    cookie = browser.enter()
    assert {"HttpOnly", "SameSite=Strict", "Path=/"} <= {one.strip() for one in cookie.split(";")}
    answer, _ = browser.ask("GET", "/")
    assert (answer.status, answer.getheader("Location")) == (303, "/stack/shown/")
    answer, page = browser.ask("GET", "/stack/shown/")
    assert answer.status == 200
    assert "postgres-1 takes writes" in page
    policy = answer.getheader("Content-Security-Policy") or ""
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy


@pytest.mark.parametrize("path", ["/", "/stack/shown/", "/stack/shown/events", "/?token=wrong"])
def test_without_the_token_nothing_is_shown(browser: Browser, path: str) -> None:
    answer, text = browser.ask("GET", path)
    assert answer.status == 403
    assert "pgstead console" in text
    assert "postgres-1" not in text


@pytest.mark.parametrize(
    "headers",
    [{"Host": "evil.example"}, {"Host": "evil.example:8765"}, {"Origin": "https://evil.example"}],
    ids=str,
)
def test_other_names_and_pages_are_refused(browser: Browser, headers: dict[str, str]) -> None:
    browser.enter()
    for method, path in (("GET", "/stack/shown/"), ("POST", "/stack/shown/do/backup")):
        answer, text = browser.ask(method, path, {"seen": ""}, X_Pgstead="1", **headers)
        assert answer.status == 403
        assert "postgres-1" not in text


def test_a_tunnel_may_have_another_port(browser: Browser) -> None:
    browser.enter()
    assert browser.ask("GET", "/stack/shown/", Host="localhost:9999")[0].status == 200


def test_a_change_needs_what_forms_of_other_pages_cannot_send(browser: Browser) -> None:
    browser.enter()
    answer, _ = browser.ask("POST", "/stack/shown/do/backup", {"seen": ""})
    assert answer.status == 403


def test_a_page_follows_the_cluster(browser: Browser, cluster: Fake) -> None:
    browser.enter()
    events = browser.events("/stack/shown/events")
    assert any("postgres-1 takes writes" in parts.get("headline", "") for parts in events)
    cluster.leader = "postgres-2"
    assert any("postgres-2 takes writes" in parts.get("headline", "") for parts in events)
    events.close()


def started(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    """What would be run, instead of running it."""
    found: list[tuple[str, ...]] = []

    def start(_: Jobs, kind: str, file: Path, *words: str) -> None:
        found.append((kind, file.name, *words))

    monkeypatch.setattr(Jobs, "start", start)
    return found


def test_what_was_confirmed_is_done_and_nothing_else(
    browser: Browser, cluster: Fake, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser.enter()
    assert "postgres-1 takes writes" in browser.ask("GET", "/stack/shown/")[1]
    done = started(monkeypatch)
    switchover = "/stack/shown/do/switchover"
    answer, _ = browser.ask("POST", switchover, {"seen": "postgres-1"}, X_Pgstead="1")
    assert answer.status == 202
    assert done == [("switchover", "stack.yaml", "--yes")]
    cluster.leader = "postgres-2"
    deadline = time.monotonic() + SECONDS
    while answer.status != 409:  # until the next look has seen it
        assert time.monotonic() < deadline
        answer, text = browser.ask("POST", switchover, {"seen": "postgres-1"}, X_Pgstead="1")
    assert "postgres-2 leads now" in json.loads(text)["error"]
    answer, text = browser.ask("POST", "/stack/shown/do/up", {"seen": "old"}, X_Pgstead="1")
    assert answer.status == 409
    assert "the plan has changed" in json.loads(text)["error"]


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/stack/shown/do/destroy", {"seen": ""}, 404),
        ("/stack/other/do/backup", {"seen": ""}, 404),
        ("/stack/shown/do/backup", ["seen"], 400),
        ("/stack/shown/do/backup", {"seen": "x" * 5000}, 400),
    ],
    ids=["another command", "another stack", "another shape", "too long"],
)
def test_wrong_requests_get_an_answer(
    browser: Browser, path: str, body: object, status: int
) -> None:
    browser.enter()
    answer, text = browser.ask("POST", path, body, X_Pgstead="1")
    assert answer.status == status
    assert json.loads(text)["error"]


@pytest.mark.parametrize(
    "path", ["/no", "/stack/no/", "/stack/shown/drills/..%2Fca.crt", "/static/..%2Fserver.py"]
)
def test_what_is_not_there_is_not_found(browser: Browser, path: str) -> None:
    browser.enter()
    assert browser.ask("GET", path)[0].status == 404


def test_nothing_can_be_changed_unless_that_was_allowed(file: Path) -> None:
    with serving(Console(boards([file], may_change=False, measures=False)), Listen(port=0)) as url:
        browser = Browser(url)
        browser.enter()
        answer, text = browser.ask("POST", "/stack/shown/do/backup", {"seen": ""}, X_Pgstead="1")
    assert answer.status == 403
    assert "--allow-changes" in json.loads(text)["error"]


def test_several_stacks_have_a_page_in_common(file: Path, tmp_path: Path) -> None:
    other = tmp_path / "other.yaml"
    other.write_text(STACK.replace("shown", "other"))
    console = Console(boards([file, other], may_change=False, measures=False))
    with serving(console, Listen(port=0)) as url:
        browser = Browser(url)
        browser.enter()
        _, front = browser.ask("GET", "/")
        _, page = browser.ask("GET", "/stack/other/")
    assert "/stack/shown/" in front
    assert "Everything works" in front
    assert "The stack other is not up" in page
    assert "pgstead up" in page


def test_a_broken_stack_file_is_explained_on_the_page(tmp_path: Path) -> None:
    file = tmp_path / "broken.yaml"
    file.write_text("cluster: {postgres: {membres: 2}}\nplatform: {kind: memory}\n")
    with serving(Console({"broken": Board(file)}), Listen(port=0)) as url:
        browser = Browser(url)
        browser.enter()
        _, page = browser.ask("GET", "/stack/broken/")
    assert "membres" in page


def test_a_port_in_use_is_told(browser: Browser, file: Path) -> None:
    port = browser.url.port or 0
    with (
        pytest.raises(PgsteadError, match=f"port {port} of 127.0.0.1 is in use"),
        serving(Console({}), Listen(port=port)),
    ):
        pass


@pytest.mark.parametrize(
    ("listen", "why"),
    [
        (Listen("10.0.0.5"), "needs a certificate"),
        (Listen("0.0.0.0"), "needs a certificate"),
        (Listen("here"), "not an IP address"),
        (Listen(certificate=Path("a")), "must be given together"),
        (Listen(certificate=Path("a"), key=Path("b")), "cannot be used"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_where_it_may_not_listen(listen: Listen, why: str) -> None:
    with pytest.raises(SpecError, match=why), serving(Console({}), listen):
        pass


def test_another_address_is_served_with_a_certificate(tmp_path: Path, file: Path) -> None:
    now = datetime.now(UTC)
    authority = make_authority("test", "test", now=now)
    request = CertificateRequest("c", "test", "c", "test", ("127.0.0.2",), ("console.example",))
    pair = issue(request, authority, now=now)
    certificate, key = tmp_path / "c.crt", tmp_path / "c.key"
    certificate.write_text(pair.certificate)
    key.write_text(pair.key)
    listen = Listen("127.0.0.2", 0, certificate, key)
    with serving(Console(boards([file], may_change=False, measures=False)), listen) as url:
        place = urlsplit(url)
        assert (place.scheme, place.hostname) == ("https", "127.0.0.2")
        context = ssl.create_default_context(cadata=authority.certificate)
        connection = http.client.HTTPSConnection("127.0.0.2", place.port, context=context)
        connection.request("GET", f"/?{place.query}", headers={"Host": "console.example"})
        answer = connection.getresponse()
        assert answer.status == 200
        assert "Secure" in (answer.getheader("Set-Cookie") or "")
        connection.close()
