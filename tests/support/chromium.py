"""Drives Debian's Chromium by its own protocol, over pipes: no further package is needed.

https://chromedevtools.github.io/devtools-protocol/
"""

from __future__ import annotations

import base64
import fcntl
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pgstead.waiting import wait

PROGRAM = shutil.which("chromium")
MISSING = "chromium is not installed"

SECONDS = 60.0
"""For a page to show what is waited for."""

OPTIONS = (
    "--headless=new",
    "--remote-debugging-pipe",
    "--no-first-run",
    "--disable-gpu",
    "--hide-scrollbars",
)
HIGH = 10
"""Chromium reads from descriptor 3 and writes to 4; ours are above, which bash can redirect."""


class Chromium:
    """A running browser."""

    def __init__(self, process: subprocess.Popen[bytes], reading: int, writing: int) -> None:
        self._process = process
        self._reading, self._writing = os.fdopen(reading, "rb"), os.fdopen(writing, "wb")
        self._numbers = itertools.count(1)
        self._rest = b""
        self.pages: dict[str, Page] = {}

    def call(self, method: str, session: str = "", **parameters: Any) -> dict[str, Any]:
        """What the browser answers. What it tells meanwhile goes to the pages."""
        number = next(self._numbers)
        message = {"id": number, "method": method, "params": parameters}
        if session:
            message["sessionId"] = session
        self._writing.write(json.dumps(message).encode() + b"\0")
        self._writing.flush()
        while True:
            said = self._next()
            if said.get("id") == number:
                assert "error" not in said, (method, said["error"])
                return dict(said["result"])
            if page := self.pages.get(said.get("sessionId", "")):
                page.told(said)

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            more = os.read(self._reading.fileno(), 1 << 16)
            assert more, "Chromium has ended"
            self._rest += more
        text, _, self._rest = self._rest.partition(b"\0")
        return dict(json.loads(text))

    def page(
        self, width: int = 1440, height: int = 900, *, dark: bool = False, context: str = ""
    ) -> Page:
        """A page that shares no cookies with others; or a tab in front of those of a `context`."""
        context = context or self.call("Target.createBrowserContext")["browserContextId"]
        target = self.call("Target.createTarget", url="about:blank", browserContextId=context)
        found = self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        page = self.pages[found["sessionId"]] = Page(self, found["sessionId"], context)
        for domain in ("Page", "Runtime", "Log"):
            page.call(f"{domain}.enable")
        page.resize(width, height)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        page.call("Emulation.setEmulatedMedia", features=[scheme])
        return page

    def close(self) -> None:
        """End it."""
        self.call("Browser.close")
        self._process.wait()
        self._reading.close()
        self._writing.close()


_CLICK = """(() => {
  const element = document.querySelector(SELECTOR);
  element.scrollIntoView({block: "center", behavior: "instant"});
  const box = element.getBoundingClientRect();
  const above = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
  if (element.disabled || !element.contains(above)) return false;
  element.focus();
  element.click();
  return true;
})()"""


@dataclass
class Page:
    """One page. `errors` are what its scripts did wrong, and what its policy forbade."""

    browser: Chromium
    session: str
    context: str
    errors: list[str] = field(default_factory=list)

    def told(self, event: dict[str, Any]) -> None:
        """Keep errors."""
        if event["method"] == "Runtime.exceptionThrown":
            self.errors.append(str(event["params"]["exceptionDetails"]))
        if event["method"] == "Log.entryAdded" and event["params"]["entry"]["level"] == "error":
            self.errors.append(event["params"]["entry"]["text"])

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Ask the browser about this page."""
        return self.browser.call(method, self.session, **parameters)

    def resize(self, width: int, height: int, *, scale: float = 1.0) -> None:
        """Give the window another size."""
        size = {"width": width, "height": height, "deviceScaleFactor": scale, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)

    def open(self, url: str) -> None:
        """Go there, and wait for the style: the text is there before it."""
        assert "errorText" not in self.call("Page.navigate", url=url)
        wait(
            lambda: self.ask("document.readyState") == "complete",
            deadline=SECONDS,
            what="the page to load",
        )

    def ask(self, expression: str) -> Any:
        """The value of an expression in JavaScript; None where it fails."""
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        return answer["result"].get("value") if "exceptionDetails" not in answer else None

    def text(self, selector: str) -> str:
        """What an element shows; empty if it is not there."""
        return " ".join((self.ask(f"document.querySelector({selector!r}).innerText") or "").split())

    def shows(self, selector: str, words: str, seconds: float = SECONDS) -> None:
        """Wait until an element shows these words."""
        wait(
            lambda: words in self.text(selector),
            deadline=seconds,
            what=f"{selector} to show {words!r}",
            error=lambda: self.text(selector),
        )

    def click(self, selector: str) -> None:
        """Click on an element, once it is shown and enabled, and nothing lies above it.

        The check and the click are one step, since an update of the page may move the element.
        """
        click = _CLICK.replace("SELECTOR", repr(selector))
        wait(lambda: self.ask(click), deadline=SECONDS, what=f"{selector} to take a click")

    def picture(self, file: Path, *, whole: bool = False) -> None:
        """Write what it looks like, as PNG; with `whole`, also what one would have to scroll to."""
        taken = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=whole)
        file.write_bytes(base64.b64decode(taken["data"]))


@contextmanager
def chromium() -> Iterator[Chromium]:
    """A browser that is gone at the end, with all that it kept."""
    assert PROGRAM, MISSING
    theirs, writing = os.pipe()
    reading, answers = os.pipe()
    high = [fcntl.fcntl(one, fcntl.F_DUPFD, HIGH) for one in (theirs, answers)]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        options = [*OPTIONS, f"--user-data-dir={folder}", *(["--no-sandbox"] * (not os.geteuid()))]
        process = subprocess.Popen(
            ["bash", "-c", f'exec "$@" 3<&{high[0]} 4>&{high[1]}', "bash", PROGRAM, *options],
            pass_fds=high,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for one in (theirs, answers, *high):
            os.close(one)
        browser = Chromium(process, reading, writing)
        try:
            yield browser
        finally:
            browser.close()
