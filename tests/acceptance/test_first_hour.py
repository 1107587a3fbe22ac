"""What a new user pastes works: what `make demo` and `up` print, and what the README shows."""

import hashlib
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from pgstead.platforms.local.interpreter import COPIES
from support.stack import UNTUNED, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

ROOT = Path(__file__).parents[2]
PROGRAMS = Path(sys.prefix) / "bin"
ANSWERS = {"psql": "\\q\n"}
"""What is typed into a program; anything else is told yes."""


def environment(folder: Path, path: str) -> dict[str, str]:
    return {**os.environ, "HOME": str(folder / "home"), "PATH": f"{path}{os.environ['PATH']}"}


def paste(line: str, folder: Path, path: str = "") -> str:
    """Run a line as a shell on a terminal does, in that folder; it must succeed."""
    keyboard, terminal = pty.openpty()
    typed = next((text for word, text in ANSWERS.items() if word in line), "yes\n")
    os.write(keyboard, typed.encode())
    try:
        done = subprocess.run(
            ["bash", "-c", line],
            check=False,
            stdin=terminal,
            capture_output=True,
            text=True,
            cwd=folder,
            env=environment(folder, path),
            timeout=240,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert done.returncode == 0, f"{line}\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture
def folder(open_folder: Path) -> Iterator[Path]:
    """A folder whose stacks are gone at the end."""
    (open_folder / "home").mkdir()
    yield open_folder
    for file in open_folder.glob("**/*.yaml"):
        paste(f"pgstead destroy '{file}' --yes --delete-data", open_folder, f"{PROGRAMS}:")


def pasted(lines: Sequence[str], folder: Path, path: str = "") -> None:
    for line in lines:
        if "switchover" in line:  # a standby has to be there
            paste(line.replace("switchover", "status --wait 60"), folder, path)
        if line == "pgstead console":
            serve(line, folder, path)
        else:
            paste(line, folder, path)


def serve(line: str, folder: Path, path: str) -> None:
    """Run a line that serves until Ctrl-C, and press that once it has answered a request."""
    with subprocess.Popen(
        ["bash", "-c", f"exec {line}"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=folder,
        env=environment(folder, path),
    ) as process:
        try:
            assert process.stdout
            url = process.stdout.readline().strip()
            assert url, process.communicate()[1]
            with closing(HTTPConnection(urlsplit(url).netloc, timeout=60)) as connection:
                connection.request("GET", "/")
                connection.getresponse().read()
            process.send_signal(signal.SIGINT)
            _, errors = process.communicate(timeout=60)
        finally:
            process.kill()
    assert process.returncode == 0, errors


def test_what_the_demo_prints(folder: Path) -> None:
    home = folder / "my clone"
    for place in ("scripts", "examples"):
        (home / place).mkdir(parents=True)
    shutil.copy(ROOT / "scripts/demo.sh", home / "scripts")
    installed = home / "scripts/setup.sh"
    installed.write_text(f'#!/bin/sh\n[ "$1" = run ] || echo "{home}/.venv"\n')
    installed.chmod(0o755)
    (home / ".venv").symlink_to(sys.prefix)
    stack = {"name": f"t-demo-{os.getpid()}", "platform": {"kind": "local"}, "cluster": UNTUNED}
    (home / "examples/quickstart.yaml").write_text(yaml.safe_dump(stack))

    printed = paste("scripts/demo.sh", home)
    lines = re.findall(r"^  (\.venv/bin/pgstead .*)", printed, re.MULTILINE)
    commands = [line.split()[1] for line in lines]
    assert commands == ["status", "psql", "switchover", "plan", "destroy"], printed
    pasted(lines, home)


def test_what_the_readme_shows(folder: Path) -> None:
    readme = (ROOT / "README.md").read_text()
    blocks = re.findall(r"^```(\w*)\n(.*?)^```$", readme, re.MULTILINE | re.DOTALL)
    shell = "".join(text for language, text in blocks if language in ("", "sh", "bash"))
    lines = [line.partition("  #")[0].strip() for line in shell.splitlines()]
    commands = [line for line in lines if line.startswith(("pgstead ", "psql "))]
    assert commands
    paste("pgstead init", folder, f"{PROGRAMS}:")
    file = folder / "pgstead.yaml"
    written = yaml.safe_load(file.read_text())
    file.write_text(yaml.safe_dump({**written, "cluster": UNTUNED}))  # fewer servers show the same
    first = [] if any(line.startswith("pgstead up") for line in commands) else ["pgstead up"]
    pasted([*first, *(line for line in commands if line != "pgstead init")], folder, f"{PROGRAMS}:")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root starts servers as another user")
def test_installed_where_only_root_can_read(own_folder: Path) -> None:
    """As `pipx` and `uv tool` install it for root: below /root."""
    home = own_folder / "closed"
    home.mkdir(mode=0o700)
    python = install(home / "venv")
    copy = COPIES / hashlib.sha256(str(home / "venv").encode()).hexdigest()[:16]
    with stack_in(own_folder, "t-closed") as stack:
        stack.write(UNTUNED)
        try:
            command = (str(python), "-m", "pgstead")
            stack.run("up", str(stack.file), "--yes", command=command)
            stack.run("status", str(stack.file), "--wait", "60", command=command)
            assert "Nothing to do" in stack.run("up", str(stack.file), command=command).stdout
            words = [" ".join(one.cmdline()) for one in stack.processes()]
            for program in ("bin/patroni", "supervise.py", "pgstead.sentinel"):
                assert any(str(copy) in word and program in word for word in words), words
            stack.run("destroy", str(stack.file), "--yes", "--delete-data", command=command)
        finally:
            for left in copy.parent.glob(f"{copy.name}*"):
                shutil.rmtree(left) if left.is_dir() else left.unlink()


def install(place: Path) -> Path:
    """An environment with pgstead and what it needs, from the files of this one; its Python."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    (modules,) = place.glob("lib/*/site-packages")
    theirs = sysconfig.get_path("purelib")
    shutil.copytree(theirs, modules, copy_function=os.link, dirs_exist_ok=True)
    for editable in modules.glob("*pgstead*.pth"):
        editable.unlink()
    shutil.copytree(ROOT / "src/pgstead", modules / "pgstead")
    for name in ("patroni", "patronictl"):
        script = (PROGRAMS / name).read_text().partition("\n")[2]
        (place / "bin" / name).write_text(f"#!{place}/bin/python3\n{script}")
        (place / "bin" / name).chmod(0o755)
    return place / "bin/python"
