"""The console in a real browser: what changes shows by itself, and changes can be made there."""

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from typing import IO

import psycopg
import pytest

from pgstead.engine.state.lock import lock
from pgstead.operations.session import open_session
from support import chromium
from support.chromium import Chromium, Page
from support.stack import Stack
from support.stack_edits import edit, require

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(chromium.PROGRAM is None, reason=chromium.MISSING),
]

LEADER = ".machine.leads b"


@pytest.fixture
def stack(stack: Stack) -> Stack:
    require(stack, load_balancer={"members": 1})
    return stack


@pytest.fixture(scope="module")
def running_browser() -> Iterator[Chromium]:
    with chromium.chromium() as made:
        yield made


@pytest.fixture
def browser(running_browser: Chromium) -> Iterator[Chromium]:
    """The test's pages are closed after it, or they would go on drawing and reconnecting."""
    yield running_browser
    for context in running_browser.call("Target.getBrowserContexts")["browserContextIds"]:
        running_browser.call("Target.disposeBrowserContext", browserContextId=context)


class Served:
    """`pgstead console` as a process; `url` is what it printed."""

    def __init__(self, stack: Stack, *words: str) -> None:
        self.process = stack.start("console", str(stack.file), *words)
        out: IO[str] | None = self.process.stdout
        assert out
        self.url = out.readline().strip()
        assert self.url, self.process.communicate()[1]
        self.port = re.findall(r":(\d+)/", self.url)[0]

    def end(self) -> None:
        if self.process.poll() is None:
            self.process.terminate()
            self.process.communicate(timeout=60)


@pytest.fixture
def console(stack: Stack) -> Iterator[Served]:
    served = Served(stack, "--port", "0", "--allow-changes", "--measure-writes")
    yield served
    served.end()
    assert served.process.returncode == 0


@pytest.fixture
def page(console: Served, browser: Chromium) -> Page:
    made = browser.page()
    made.open(console.url)
    made.shows(".under", "takes writes")
    return made


@pytest.mark.exhaustive
def test_a_switchover_shows_to_every_browser(
    console: Served, page: Page, browser: Chromium
) -> None:
    assert "token" not in page.ask("location.href")
    other = browser.page(390, 844, dark=True)
    other.open(console.url)
    other.shows("h1", "Everything works")
    other.shows("#connect", "&tcp_user_timeout=1000&")
    before = page.text(LEADER)
    after = next(name for name in ("postgres-1", "postgres-2") if name != before)
    page.click("[data-ask=ask-switchover]")
    page.shows("#ask-switchover", "Write outage of about 2 s")
    page.click("[data-start=switchover]")
    page.shows("#log h2", "switchover")
    for each in (page, other):
        each.shows(LEADER, after)
        each.shows(".chip", "switchover done")
        each.shows("h1", "Everything works")
        each.shows(".outages", f"{before} → {after}")
    page.shows("#log pre", f"{after} is the new leader")
    page.shows(".events", "switchover by")
    page.shows(".events", "done after")
    assert other.ask("document.documentElement.scrollWidth <= innerWidth"), "it fits a phone"
    assert not page.errors
    assert not other.errors


@pytest.mark.exhaustive
def test_the_database_page_and_inspect_show_a_blocked_session(stack: Stack, page: Page) -> None:
    uri = stack.dsn()
    with psycopg.connect(uri) as holder, closing(psycopg.connect(uri)) as waiter:
        holder.execute("create table held (id int)")
        holder.commit()
        holder.execute("lock held /* <b>markup</b> */")
        waiter.pgconn.send_query(b"select from held")
        page.click(".pages a[href='database/']")
        page.shows("#sessions", "for AccessShareLock on public.held")
        page.shows("#sessions", "<b>markup</b>")
        page.shows("#queries", "share")
        page.shows("#tables", "public.held")
        assert "blocks 1" in stack.run("inspect", "activity", str(stack.file)).stdout
    assert not page.errors


PLACES = """
window.places = new Set();
const note = () => places.add(
  [...document.querySelectorAll("main section")].map((one) => one.offsetTop).join());
note();
new MutationObserver(note).observe(document.body, {subtree: true, childList: true,
  characterData: true, attributes: true});
"""
"""Notes where the parts of the page begin, after each change."""


@pytest.mark.exhaustive
def test_nothing_jumps_while_servers_fail_and_change_roles(
    stack: Stack, console: Served, browser: Chromium
) -> None:
    pages = [browser.page(width) for width in (1440, 820, 390)]
    for each in pages:
        each.open(console.url)
        each.shows("h1", "Everything works")
        each.shows("#plan", "Nothing to do")
        each.shows("#backups", "Last backup")
        each.shows("#connect", "postgresql://")
        each.shows("#writes .legend", "a write")
        each.ask(PLACES)
    former = stack.leader()
    stack.run("switchover", str(stack.file), "--yes")
    stack.becomes_whole()
    stack.run("stop", str(stack.file), former, "--yes")
    for each in pages:
        each.shows(".problems", f"{former}: stopped")
    stack.run("start", str(stack.file), former)
    for each in pages:
        each.shows("h1", "Everything works")
        places = each.ask("[...places]")
        assert len(places) == 1, (each.ask("innerWidth"), places)


@pytest.mark.exhaustive
def test_more_tabs_than_a_browser_has_connections_all_work(
    console: Served, page: Page, browser: Chromium
) -> None:
    for _ in range(8):
        tab = browser.page(context=page.context)
        tab.open(console.url)
        tab.shows("#live", "live")
    page.call("Page.bringToFront")
    page.shows("#live", "live")


@pytest.mark.exhaustive
def test_a_job_that_fails_tells_why(stack: Stack, page: Page) -> None:
    with open_session(stack.file) as session, lock(session.state, "rest"):
        page.shows("h1", "rest is running")
        page.click("[data-ask=ask-switchover]")
        page.click("[data-start=switchover]")
        page.shows(".chip", "switchover failed")
        page.shows("#log pre", "another command is changing the stack")
    page.shows("h1", "Everything works")


@pytest.mark.exhaustive
def test_what_was_changed_by_hand_is_marked_and_put_back(stack: Stack, page: Page) -> None:
    change = "ALTER SYSTEM SET work_mem = '99MB'"
    stack.run("psql", str(stack.file), "--admin", "--", "-c", change)
    page.shows("#picture", "changed by hand")
    page.shows("#plan", "work_mem")
    page.click("[data-ask=ask-up]")
    page.shows("#ask-up", "No downtime")
    page.click("[data-start=up]")
    page.shows(".chip", "up done")
    page.shows("#plan", "Nothing to do")


@pytest.mark.exhaustive
def test_a_plan_is_confirmed_as_it_is_now_and_a_mistake_hides_nothing(
    stack: Stack, page: Page
) -> None:
    require(stack, load_balancer={"metrics": None})
    edit(stack, load_balancer={"metrics": {}})  # with a password that `up` makes
    page.shows("#plan", "haproxy.cfg")
    page.click("[data-ask=ask-up]")
    asked = page.text("#ask-up p")
    good = stack.file.read_text()
    stack.file.write_text(f"{good}clustre: {{}}\n")
    try:  # the open question outlasts it
        page.shows("#plan", "clustre")
        page.shows("h1", "The stack file has a mistake")
        assert page.text(LEADER)
    finally:
        stack.file.write_text(good)
    edit(stack, postgres={"parameters": {"work_mem": "9MB"}})
    page.shows("#plan", "work_mem")
    page.click("[data-start=up]")
    page.shows("#ask-up .answer", "the plan has changed")
    page.click("#ask-up [data-close]")
    page.click("[data-ask=ask-up]")
    assert page.text("#ask-up p") != asked
    assert not page.text("#ask-up .answer")
    page.click("[data-start=up]")
    page.shows("#log pre", "haproxy")
    page.shows(".chip", "up done")
    page.shows("#plan", "Nothing to do")
    page.shows("h1", "Everything works")


@pytest.mark.exhaustive
def test_a_stack_that_is_down_and_a_console_that_is_gone(
    stack: Stack, console: Served, browser: Chromium
) -> None:
    page = browser.page()
    page.open(console.url)
    page.shows("h1", "Everything works")
    stack.run("stop", str(stack.file), "--yes")
    page.shows("#headline", "The stack is stopped")
    page.shows("#aside", "pgstead start")
    stack.run("start", str(stack.file))
    page.shows("h1", "Everything works")
    console.end()
    page.shows("#live", "Connection lost")
    again = Served(stack, "--port", console.port)
    try:
        page.shows("#live", "This console has stopped")
        page.open(again.url)
        page.shows("#live", "live")
        assert page.ask("document.querySelector('[data-start]')") is None
    finally:
        again.end()


@pytest.mark.exhaustive
def test_a_port_in_use_is_an_error(stack: Stack) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
        said = stack.run("console", str(stack.file), "--port", port, code=1)
    assert f"port {port} of 127.0.0.1 is in use" in said.stderr
