"""Settings with which PostgreSQL would not start are refused before anything changes."""

import os
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.caches import cache_folder
from pgstead.clusters.postgres.trial import Settings, try_out
from pgstead.errors import SpecError
from pgstead.machine import replace_tokens
from pgstead.operations.planning import plan
from pgstead.operations.session import Session, open_session
from pgstead.platforms.local import LocalPlatform
from pgstead.platforms.local.binaries import Binaries
from pgstead.reach.guest import GuestReach
from pgstead.run import identity
from pgstead.waiting import wait
from support import cell
from support.cell import CellTransport

pytestmark = pytest.mark.real

STACK = """\
name: trial
platform: {{kind: local, folder: {folder}}}
cluster:
  postgres:
    {settings}
"""


@pytest.fixture
def file(open_folder: Path) -> Path:
    return open_folder / "stack.yaml"


def made(file: Path, settings: str) -> Iterator[Session]:
    file.write_text(STACK.format(folder=file.parent / "servers", settings=settings))
    with open_session(file) as session:
        plan.make(session)
        yield session


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (
            "parameters: {timezone: Europe/Berln, lc_messages: xx_XX}",
            (
                'parameters.lc_messages: PostgreSQL refuses it: invalid value for parameter "lc_m',
                'parameters.timezone: PostgreSQL refuses it: invalid value for parameter "TimeZo',
                "did you mean Europe/Berlin?",
            ),
        ),
        (
            "parameters: {shared_preload_libraries: no_such}",
            ('shared_preload_libraries: PostgreSQL refuses it: could not access file "no_such"',),
        ),
        (
            "parameters: {huge_pages: on, shared_buffers: 8000GB}",
            ("and the machine has", "huge_pages: on needs"),
        ),
        (
            "parameters: {session_preload_libraries: auto_explain, auto_explain.log_format: jsn}",
            ("log_format: PostgreSQL refuses it: invalid value", "Available values: text, xml"),
        ),
        (
            "pg_hba: [hostssl all all 10.0.0.0/8 scram-sha-256, hots all all all md5]",
            ('pg_hba[1]: PostgreSQL refuses it: invalid connection type "hots"',),
        ),
    ],
)
def test_postgresql_itself_refuses(file: Path, settings: str, words: tuple[str, ...]) -> None:
    with pytest.raises(SpecError) as caught:
        next(made(file, settings))

    assert all(each in caught.value.message for each in words), caught.value.message
    assert caught.value.message.startswith(f"{file}:5: cluster.postgres.")
    assert not (file.parent / "servers").exists()


def test_this_computer_judges_pg_hba_for_guests_that_are_yet_to_be_made(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And no library, which may be installed there."""
    monkeypatch.setattr(LocalPlatform, "kind", "openstack")
    libraries = "parameters: {shared_preload_libraries: no_such}"

    next(made(file, libraries))
    with pytest.raises(SpecError) as caught:
        next(made(file, f"{libraries}\n    pg_hba: [hots all all all md5]"))

    (line,) = caught.value.message.splitlines()
    assert line.endswith('pg_hba[0]: PostgreSQL refuses it: invalid connection type "hots"')


def test_what_it_starts_with_is_taken_and_not_tried_again(file: Path) -> None:
    settings = "parameters: {shared_preload_libraries: auto_explain, archive_mode: on}"

    for session in made(file, settings):
        assert list(session.tried.values()) == [""]
        plan.make(session)
        assert len(session.tried) == 1


def test_without_parameters_of_its_own_a_new_cluster_is_not_tried(file: Path) -> None:
    for session in made(file, "members: 3"):
        assert not session.tried


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_trial_leaves_nothing_behind(open_folder: Path, stop: int) -> None:
    """Killed is timeout(1), as by pgstead when it is interrupted itself."""
    open_folder.chmod(0o777)
    script = agent.source("postgres/trial.sh")
    user = "postgres" if os.geteuid() == 0 else None
    folder = Binaries({}, cache_folder(), user).folder("postgresql")
    trial = subprocess.Popen(
        ["timeout", "60", "sh", "-c", script, "sh", folder, "start"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        env={"PATH": os.defpath, "TMPDIR": str(open_folder)},
        start_new_session=True,
        **identity(user),
    )
    assert trial.stdin
    trial.stdin.write(b"#pg_hba.conf\nlocal all all reject\n")
    trial.stdin.close()
    wait(lambda: any(open_folder.glob("*/data/PG_VERSION")), deadline=60, what="initdb")

    trial.send_signal(stop)
    trial.wait()

    wait(lambda: not any(open_folder.iterdir()), deadline=60, what="the scratch folder to go")
    assert str(open_folder) not in subprocess.check_output(["ps", "-eo", "args"], text=True)


def usual(_: str, name: str) -> str:
    """Where things are on a machine of their own."""
    return name


@pytest.mark.skipif(cell.why_not() is not None, reason=str(cell.why_not()))
def test_a_guest_is_asked_as_its_user_postgres(open_folder: Path) -> None:
    folder = Binaries({}, cache_folder(), "postgres").folder("postgresql")
    settings = Settings(("archive_mode = 'on'", "shared_preload_libraries = 'no_such'"))
    with cell.cell(open_folder) as place:
        guest = GuestReach(CellTransport(place), partial(replace_tokens, place=usual))

        def trials() -> set[str]:
            return {name for name in place.run("ls", "/tmp").stdout.split() if "trial" in name}

        earlier = trials()
        (complaint,) = try_out(guest, str(folder), settings)

        assert complaint.words == 'could not access file "no_such": No such file or directory'
        assert "trial" not in place.run("ls", "/run").stdout
        # /tmp is this machine's, where other tests try settings at the same time.
        new = trials() - earlier
        wait(lambda: not new & trials(), deadline=60, what="no folder")
