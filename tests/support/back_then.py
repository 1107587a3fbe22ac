"""Programs for `Stack.run` that do what pgstead did years ago."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

from pgstead.cli import main
from pgstead.engine.secrets import trust
from pgstead.engine.secrets.authorities import Authorities
from pgstead.machine import OnChange
from pgstead.operations.session import open_session
from pgstead.platforms.local.services import Services
from support.stack import Stack

YEAR = timedelta(days=365.25)


def run(stack: Stack, ago: timedelta, program: Callable[[], None], *words: str) -> None:
    """Run one of the programs below with a clock that is so far behind."""
    with patch.dict(stack.environment, BEHIND=str(ago.total_seconds())):
        stack.run(*words, program=program)


@contextmanager
def clock_behind() -> Iterator[None]:
    """Authorities and certificates are made with a clock that is `BEHIND` seconds behind."""
    then = datetime.now(UTC) - timedelta(seconds=float(os.environ["BEHIND"]))
    with patch(
        "pgstead.engine.secrets.materials.Authorities",
        lambda rows, _, *more: Authorities(rows, then, *more),
    ):
        yield


def authority() -> None:
    """Create only the stack's authority."""
    with clock_behind(), open_session(Path("stack.yaml"), command="up") as session:
        session.materials.authority(session.stack.name)
        session.materials.save()


def certificates() -> None:
    """Give state and servers the certificates that an `up` would have left there at that time."""
    with (
        clock_behind(),
        patch("pgstead.engine.secrets.authorities._fits", return_value=False),
        open_session(Path("stack.yaml"), command="up") as session,
    ):
        machines = [one for one in session.desired if one.kind == "machine"]
        session.materials.save()
        for one in machines:
            files = (key for key in one.attributes if key.endswith((".crt", ".key", ".pem")))
            for step in session.platform.update(one, dict.fromkeys(files, OnChange.RELOAD)):
                step.run()


def other_authority() -> None:
    """As `certificates`, and as if the stack had always had the authority that its file names."""

    def at_once(_: trust.Trust, wanted: str) -> trust.RotationStep:
        return step(trust.Trust.only(wanted), wanted)

    step = trust.next_rotation_step
    with patch.object(trust, "next_rotation_step", at_once):
        certificates()


def one_authority() -> None:
    """The command as it was in 0.2.0: one authority signs for everybody."""
    with patch("pgstead.modules.build.with_internal", lambda *_: frozenset()):
        main()


def power_cut() -> None:
    """Restart etcd. One Patroni keeps running, one is off, and one starts and waits for etcd."""
    with (
        open_session(Path("stack.yaml"), command="start") as session,
        patch.object(Services, "wait_ready"),  # as systemd, which does not wait either
    ):
        restarted = [one.name for one in session.machines if one.name.startswith("etcd-")]
        restarted.append("postgres-3")
        for name in ("postgres-2", *reversed(restarted)):
            session.platform.stop(name)
        for name in restarted:
            session.platform.start(name)


def cut_short() -> None:
    """The command, interrupted when etcd has its new files and is about to be restarted."""
    with patch.object(Services, "restart", side_effect=KeyboardInterrupt):
        main()
