"""Draw a terminal session, from a real run, as docs/terminal.svg.

    picture.py [options] [--] 'pgstead up stack.yaml --yes' 'pgstead status stack.yaml'

Each command runs under a pseudo-terminal, so that it shows what a person would see. With --console
it starts a cluster and takes the pictures of docs/console.md and docs/monitoring.md.
"""

from __future__ import annotations

import argparse
import errno
import fcntl
import os
import re
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import termios
from collections.abc import Iterator
from pathlib import Path

from rich.console import Console
from rich.text import Text

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "tests"))
QUICKSTART = "examples/quickstart.yaml"
COMMANDS = (f"pgstead up {QUICKSTART} --yes", f"pgstead status {QUICKSTART}")
_CONTROL = re.compile(r"\r|\n|\x1b\[(?P<number>\d*)(?P<action>[AK])|\x1b\[\?\d+[hl]|\x1b[()]B")


class Screen:
    """The few movements that live progress makes: up a line, clear a line, back to its start.

    Colours stay in the lines as they came. A screen without end: nothing scrolls away.
    """

    def __init__(self) -> None:
        self.lines = [""]
        self.row = 0
        self._rewrite = False

    def feed(self, output: str) -> None:
        """Take everything that a program wrote."""
        place = 0
        for control in _CONTROL.finditer(output):
            self._write(output[place : control.start()])
            self._move(control)
            place = control.end()
        self._write(output[place:])

    def _write(self, text: str) -> None:
        if not text:
            return
        kept = "" if self._rewrite else self.lines[self.row]
        self.lines[self.row] = kept + text
        self._rewrite = False

    def _move(self, control: re.Match[str]) -> None:
        if control[0] == "\r":
            self._rewrite = True
        elif control[0] == "\n":
            self.row += 1
            self._rewrite = False
            if self.row == len(self.lines):
                self.lines.append("")
        elif control["action"] == "A":
            self.row = max(0, self.row - int(control["number"] or 1))
        elif control["action"] == "K":
            self.lines[self.row] = ""


def run(command: str, *, folder: Path, width: int, until: str = "") -> str:
    """What a shell's command writes to a terminal of that width; raises CalledProcessError.

    It gets Ctrl-C once it has written `until`.
    """
    ours, theirs = os.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 50, width, 0, 0))
    search = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    without = ("NO_COLOR", "CI", "COLUMNS")
    environment = {key: value for key, value in os.environ.items() if key not in without}
    environment |= {"PATH": search, "TERM": "xterm-256color", "COLORTERM": "truecolor"}
    argv = ["bash", "-o", "pipefail", "-c", command]
    with subprocess.Popen(
        argv, stdin=theirs, stdout=theirs, stderr=theirs, cwd=folder, env=environment
    ) as process:
        os.close(theirs)
        written = b""
        for chunk in _read(ours):
            written += chunk
            if until and until.encode() in written:
                process.send_signal(signal.SIGINT)
                until = ""
    os.close(ours)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, argv, output=written.decode())
    return written.decode()


def _read(terminal: int) -> Iterator[bytes]:
    while True:
        try:
            chunk = os.read(terminal, 65536)
        except OSError as error:
            if error.errno == errno.EIO:  # Linux: every process has closed its end
                return
            raise
        if not chunk:
            return
        yield chunk


def session(commands: list[str], *, folder: Path, width: int, until: str = "") -> list[str]:
    """The lines of a terminal in which those commands were typed, one after another."""
    lines: list[str] = []
    for command in commands:
        screen = Screen()
        screen.feed(run(command, folder=folder, width=width, until=until))
        lines += [f"\x1b[1;32m$\x1b[0m {command}", *screen.lines]
    while lines and not lines[-1].strip():
        lines.pop()
    return lines


def quickstart(width: int) -> list[str]:
    """The README's session, in a folder of its own; its cluster is removed at the end."""
    with tempfile.TemporaryDirectory() as name:
        file = Path(name, QUICKSTART)
        file.parent.mkdir()
        shutil.copy(ROOT / QUICKSTART, file)
        try:
            lines = session(list(COMMANDS), folder=Path(name), width=width)
        finally:
            _pgstead("destroy", file, "--yes", "--delete-data")
    return [line.replace(name, "/home/you") for line in lines]


def draw(lines: list[str], *, title: str, width: int) -> str:
    """The picture of those lines."""
    with Path(os.devnull).open("w", encoding="utf-8") as nowhere:
        console = Console(
            record=True, width=width, file=nowhere, force_terminal=True, color_system="truecolor"
        )
        for line in lines:
            console.print(Text.from_ansi(line), soft_wrap=False, highlight=False)
        return console.export_svg(title=title, unique_id="pgstead")


STACK = """\
name: shop
platform: {kind: local}
cluster:
  postgres: {members: 3, synchronous: {strict: true, node_count: 1}}
  etcd: {members: 3}
  load_balancer: {members: 1, metrics: {}}
backup: {}
"""
BY_HAND = "ALTER SYSTEM SET work_mem = '64MB'"

PAGES = {
    "console.png": (1280, 1370, False),
    "console-dark.png": (1280, 1370, True),
    "console-phone.png": (390, 844, False),
}
"""The pictures of the console: width, height, and whether it is dark."""

WIDE = 120
"""Columns of the terminal in which the cluster is watched."""


def draw_console(folder: Path) -> None:
    """Take pictures of a cluster in the console: after a drill, a switchover and a change by hand.

    Then some of it in a terminal. The cluster is made for this, and removed at the end.
    """
    with tempfile.TemporaryDirectory() as name:
        file = Path(name, "shop.yaml")
        file.write_text(STACK, encoding="utf-8")
        try:
            _pgstead("up", file, "--yes")
            _pgstead("drill", file, "--fault", "leader-dead", "--yes")
            command = ["console", file.name, "--port", "0", "--allow-changes", "--measure-writes"]
            with subprocess.Popen(
                [sys.executable, "-m", "pgstead", *command], cwd=name, stdout=subprocess.PIPE
            ) as console:
                try:
                    url = (console.stdout or sys.stdin.buffer).readline().decode().strip()
                    _take_pictures(url, file, folder)
                finally:
                    console.terminate()
            _draw_monitoring(file, folder)
        finally:
            _pgstead("destroy", file, "--yes", "--delete-data", "--delete-backups")


def _pgstead(*words: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pgstead", *words], check=True)


def _take_pictures(url: str, stack: Path, folder: Path) -> None:
    from support.chromium import chromium  # noqa: PLC0415 - only the console needs a browser

    with chromium() as browser:
        pages = {
            name: browser.page(width, height, dark=dark)
            for name, (width, height, dark) in PAGES.items()
        }
        for page in pages.values():
            page.open(url)
        first = next(iter(pages.values()))
        first.shows("#backups", "restored and checked", 300)
        first.click("[data-ask=ask-switchover]")
        first.click("[data-start=switchover]")
        first.shows(".chip", "switchover done")
        first.click("#log [data-close]")
        first.click("[data-ask=ask-backup]")
        first.click("[data-start=backup]")
        first.shows(".chip", "backup done", 300)
        first.click("#log [data-close]")
        _pgstead("psql", stack, "--admin", "--", "-qc", BY_HAND)
        for name, page in pages.items():
            page.shows("h1", "Everything works")
            page.shows("#picture", "changed by hand")
            page.shows(".outages", "switchover")
            page.ask("document.activeElement.blur(), scrollTo(0, 0)")
            page.picture(folder / name)
            print(folder / name)


def _draw_monitoring(stack: Path, folder: Path) -> None:
    def write(name: str, command: str, until: str = "") -> None:
        lines = session([command], folder=stack.parent, width=WIDE, until=until)
        (folder / name).write_text(draw(lines, title="pgstead", width=WIDE), encoding="utf-8")
        print(folder / name)

    write("metrics.svg", "pgstead metrics | grep -E '^(up|patroni_primary|pg_wal_size_bytes)\\{'")
    write("logs.svg", "pgstead logs --grep 'Demoting|promoted self|Server primary/' -n 4")
    _pgstead("stop", stack, "etcd-3", "--yes")
    write("watch.svg", "pgstead status --watch", until="backups of")


def main() -> None:
    """Run, draw, write."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("commands", nargs="*", help="by default, the quickstart")
    parser.add_argument("--output", "-o", type=Path, default=ROOT / "docs" / "terminal.svg")
    parser.add_argument("--folder", type=Path, default=ROOT, help="where the commands run")
    parser.add_argument("--title", default="pgstead")
    parser.add_argument("--width", type=int, default=100)
    parser.add_argument(
        "--replace", nargs=2, action="append", default=[], metavar=("TEXT", "BY"),
        help="what a reader should see instead, such as a shorter path",
    )  # fmt: skip
    parser.add_argument("--console", action="store_true", help="draw the console instead")
    given = parser.parse_args()
    if given.console:
        draw_console(given.output.parent)
        return
    try:
        if given.commands:
            lines = session(given.commands, folder=given.folder, width=given.width)
        else:
            lines = quickstart(given.width)
    except subprocess.CalledProcessError as error:
        sys.exit(f"{shlex.join(error.cmd)} ended with {error.returncode}:\n{error.output}")
    for text, by in given.replace:
        lines = [line.replace(text, by) for line in lines]
    given.output.write_text(draw(lines, title=given.title, width=given.width), encoding="utf-8")
    print(given.output)


if __name__ == "__main__":
    main()
