"""What works and what is refused on a computer without Linux's calls, paths and programs."""

from __future__ import annotations

import os
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead import deadline, pem_files, spec
from pgstead.agent.alerts import delivery
from pgstead.agent.alerts.news import trial_alert
from pgstead.agent.common.process import TIMED_OUT, time_limited
from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.certificates.verification import rejection
from pgstead.errors import MissingSoftware, PlatformError
from pgstead.operations.availability.sentinel import unit
from pgstead.operations.common.platforms import require_computer
from pgstead.operations.connect import endpoints, psql_client
from pgstead.operations.lifecycle.doctor import doctor, require
from pgstead.operations.lifecycle.image import build_image
from pgstead.operations.lifecycle.init import init
from pgstead.operations.session import open_session
from pgstead.reach.ssh import SOCKET_BYTES, control_socket, sockets_folder
from support.macos import on_macos
from support.stack import Stack

PROBE = """
import pkgutil, resource, sys, time
from importlib import import_module
import pgstead
from pgstead.computer import allow_open_files

for one in pkgutil.walk_packages(pgstead.__path__, "pgstead."):
    if not one.name.startswith("pgstead.agent.") and not one.name.endswith("__main__"):
        import_module(one.name)
assert sys.platform == "darwin" and not hasattr(time, "CLOCK_BOOTTIME")
allow_open_files()
assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 1024
"""

SWALLOWED = """
import contextlib, subprocess
for attempt in (lambda: open("/proc/loadavg"), lambda: subprocess.run(["timeout", "1", "true"])):
    with contextlib.suppress(FileNotFoundError):
        attempt()
"""


@pytest.fixture
def darwin(monkeypatch: pytest.MonkeyPatch) -> None:
    """For this process, only the name of the system changes."""
    monkeypatch.setattr(sys, "platform", "darwin")


@pytest.fixture
def mac(tmp_path: Path) -> Iterator[Stack]:
    with on_macos(Stack(tmp_path, "mac")) as stack:
        yield stack


def test_the_simulation_notices_what_a_program_swallows(tmp_path: Path) -> None:
    stack = Stack(tmp_path, "mac")
    with pytest.raises(AssertionError, match=r"(?s)/proc/loadavg.*timeout"), on_macos(stack) as mac:
        mac.run(command=(sys.executable, "-c", SWALLOWED))


@pytest.mark.exhaustive
def test_every_module_can_be_imported(mac: Stack) -> None:
    mac.run(command=(sys.executable, "-c", PROBE))


def test_doctor_and_init_lead_to_hosts(mac: Stack) -> None:
    findings = {one["name"]: one for one in mac.json("doctor")}
    assert findings.keys() == {"system", "ssh", "psql"}
    assert findings["system"]["found"] == "macOS"
    mac.run("init")
    assert spec.load(mac.folder / "pgstead.yaml").platform.kind == "hosts"


REMOTE = "qemu+ssh://root@kvm.example.org/system"


@pytest.mark.usefixtures("darwin")
@pytest.mark.parametrize(
    ("platform", "words"),
    [
        ("{kind: local}", "platform.kind: the platform local"),
        ("{kind: libvirt}", r"libvirt on this computer \(qemu:///system\)"),
        (
            f"{{kind: libvirt, hosts: {{a: {{uri: '{REMOTE}'}}, b: {{uri: 'qemu:///system'}}}}}}",
            "platform.hosts.b.uri: libvirt on this computer",
        ),
        (
            "{kind: hosts, packages: push, hosts: {a: 127.9.0.1, b: 127.9.0.2, c: 127.9.0.3}}",
            "platform.packages: push",
        ),
    ],
)
def test_up_refuses_a_stack_that_needs_linux(folder: Path, platform: str, words: str) -> None:
    file = folder / "stack.yaml"
    file.write_text(f"name: mac\nplatform: {platform}\ncluster: {{}}\n")
    with pytest.raises(PlatformError, match=f"{words}.* needs Linux, and this is macOS$"):
        require(spec.load(file))


@pytest.mark.usefixtures("darwin")
def test_every_command_refuses_a_local_stack_before_it_writes(folder: Path) -> None:
    file = folder / "stack.yaml"
    file.write_text("name: mac\nplatform: {kind: local}\ncluster: {}\n")
    with pytest.raises(PlatformError, match="needs Linux"), open_session(file, command="destroy"):
        pass
    with pytest.raises(PlatformError, match="needs Linux"):
        doctor(None, file, fix=False, say=print)
    assert list(folder.iterdir()) == [file]


@pytest.mark.usefixtures("darwin")
@pytest.mark.parametrize(
    "command",
    [
        lambda: init(Path("stack.yaml"), "local"),
        lambda: build_image(Path("a.qcow2"), say=print),
        lambda: doctor("local", None, fix=False, say=print),
        lambda: doctor("image", None, fix=False, say=print),
        lambda: unit(None),
    ],
)
def test_what_only_linux_can_do_is_refused(folder: Path, command: Callable[[], object]) -> None:
    with pytest.raises(PlatformError, match=r"needs Linux, and this is macOS$"):
        command()
    assert not list(folder.iterdir())


@pytest.mark.usefixtures("darwin")
def test_init_names_a_remote_libvirt(folder: Path) -> None:
    init(folder / "stack.yaml", "libvirt")
    require_computer(spec.load(folder / "stack.yaml"))


@pytest.mark.usefixtures("darwin")
def test_a_key_is_never_on_the_disk_unencrypted(monkeypatch: pytest.MonkeyPatch) -> None:
    now, written, pem_file = datetime.now(UTC), [], pem_files.pem_file
    signer = make_authority("a", "a", validity_hours=9, now=now)
    pair = issue(CertificateRequest("a", "a", "a", "a", ("127.9.0.1",)), signer, now=now)

    def watched(text: str) -> AbstractContextManager[str]:
        written.append(text)
        return pem_file(text)

    monkeypatch.setattr(pem_files, "pem_file", watched)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    pem_files.load_key_pair(context, pair.certificate, pair.key)
    assert rejection(pair, strict=False) == ""
    assert len(written) == 3
    for text in written:
        assert text.count("PRIVATE KEY") == text.count("ENCRYPTED PRIVATE KEY") == 2
    for wrong in ("the-secret", signer.key):
        with pytest.raises(ssl.SSLError):
            pem_files.load_key_pair(context, pair.certificate, wrong)


@pytest.mark.usefixtures("darwin")
def test_passfiles_differ_in_more_than_case_and_accents() -> None:
    session: Any = SimpleNamespace(client_folder=Path("x"))
    roles: list[Any] = [
        SimpleNamespace(name=one) for one in ("app", "App", "%41pp", "é", "e\u0301")
    ]
    names = [endpoints._passfile(session, role).stem for role in roles]
    assert names == ["app", "%41pp", "%2541pp", "%C3%A9", "e%CC%81"]


@pytest.mark.usefixtures("darwin")
def test_psql_is_found_outside_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    patterns, hint = psql_client._PSQL_ON_MACOS
    below = tuple(f"{tmp_path.relative_to('/')}/{one}" for one in patterns)
    monkeypatch.setattr(psql_client, "_PSQL_ON_MACOS", (below, hint))
    with pytest.raises(MissingSoftware) as raised:
        psql_client.find_psql()
    assert raised.value.hint == "brew install libpq"
    psql = tmp_path / "opt/homebrew/opt/libpq/bin/psql"
    psql.parent.mkdir(parents=True)
    psql.touch()
    assert psql_client.find_psql() == str(psql)


@pytest.mark.parametrize(("uid", "is_in_it"), [(501, True), (1_234_567_890, False)])
def test_ssh_connections_are_shared_despite_a_long_temporary_folder(
    monkeypatch: pytest.MonkeyPatch, uid: int, *, is_in_it: bool
) -> None:
    usual = f"/var/folders/zz/{'x' * 30}/T"
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", usual)
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert sockets_folder().is_relative_to(usual) is is_in_it
    assert len(str(control_socket(sockets_folder(), "a host"))) <= SOCKET_BYTES


@pytest.mark.usefixtures("darwin")
def test_an_alerts_command_gets_its_text_and_gives_its_exit_code() -> None:
    message = trial_alert("mac", time.time())
    assert delivery.deliver(delivery.Recipient("cat"), "mac", message) in message.text
    with pytest.raises(delivery.Undelivered, match="exit code 3: no"):
        delivery.deliver(delivery.Recipient("echo no; exit 3"), "mac", message)


@pytest.mark.slow
@pytest.mark.usefixtures("darwin")
@pytest.mark.parametrize(("trap", "code"), [("", TIMED_OUT), ("trap '' TERM;", -signal.SIGKILL)])
def test_a_time_limit_ends_what_the_command_has_started(trap: str, code: int) -> None:
    argv = time_limited(["sh", "-c", f"{trap} sleep 600 & echo $!; wait"], 1, grace=1)
    assert argv[0] == sys.executable
    done = subprocess.run(argv, capture_output=True, check=False, timeout=120)
    assert done.returncode == code  # and `sleep` has closed the pipe


@pytest.mark.usefixtures("darwin")
def test_deadlines_last_longer_on_a_busy_computer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    monkeypatch.setattr(os, "getloadavg", lambda: (8.0, 0.0, 0.0))
    assert deadline.real_seconds(10) == 20


def test_no_two_files_of_the_project_differ_only_in_case() -> None:
    project = Path(__file__).parents[3]
    files = [one for top in ("docs", "src", "tests") for one in (project / top).rglob("*")]
    assert len({str(one).casefold() for one in files}) == len(files)
