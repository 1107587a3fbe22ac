"""snapshot_alerts SETTINGS: sends the alerts about the snapshots of a standalone etcd cluster.

No agent can log in to such an etcd, and its stack may have none. So each member runs this. The one
that leads begins alerts, as all do while none leads, and each sends the end of its own.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.alerts.delivery import Recipient
from pgstead.agent.alerts.machine_checks import Seldom
from pgstead.agent.alerts.notifier import Teller
from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import log_line, run_program, time_limited
from pgstead.agent.daemon.keys import ALERT_NOTES, ALERT_TEST
from pgstead.agent.health.backups import backup_finding
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.snapshots import (
    SnapshotFacts,
    last_failure,
    script_reason,
    snapshot_findings,
    taken_at,
    unlisted_words,
)

_LOOK_PAUSE, _SCRIPT_SECONDS = 5.0, 120


class SnapshotAlerts:
    """`settings` have the `script` and the `interval` of each of the `repositories`."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.settings = settings
        recipient, notes = Recipient(**settings["recipient"]), f"{settings['folder']}/{ALERT_NOTES}"
        self.teller = Teller(settings["stack"], recipient, notes)

    def problems(self) -> list[Finding]:
        """Those that this member has to tell."""
        repositories, follows = self.settings["repositories"], False
        with suppress(OSError):  # a script that does not run is reported below
            follows = self._ask(next(iter(repositories.values()))["script"], "follows") == "yes"
        told = {subject for subject, known in self.teller.notes.known.items() if known.told}
        if follows and not told:
            return []
        found = (each for name in repositories for each in self._of(name, **repositories[name]))
        return [problem for problem in found if not follows or problem.subject in told]

    def tell(self, problems: Sequence[Finding] | None) -> None:
        """`problems` is None before the first look has ended."""
        if problems is not None:
            self.teller.tell(problems, sees_all=False)
        request = read_text(f"{self.settings['folder']}/{ALERT_TEST}") or ""
        self.teller.test(request, self.settings["machine"], leads=False)

    def _of(self, repository: str, script: str, interval: int) -> Iterator[Finding]:
        cluster = self.settings["cluster"]
        try:
            newest = max(map(taken_at, self._ask(script, "names").splitlines()), default=0.0)
            failed = last_failure([self._ask(script, "failed")], newest)
            age = 0 if newest else int(self._ask(script, "age") or 0)
        except (OSError, ValueError) as error:
            why = f"{self.settings['machine']}: {error}"
            yield backup_finding(cluster, repository, unlisted_words(cluster, repository, why))
        else:
            facts = SnapshotFacts(cluster, repository, newest, failed, age)
            yield from snapshot_findings(facts, interval, self.teller.clock())

    def _ask(self, script: str, verb: str) -> str:
        done = run_program(time_limited(["/bin/sh", script, verb], _SCRIPT_SECONDS))
        if done.returncode:
            raise OSError(script_reason(done.stderr) or f"exit {done.returncode}")
        return done.stdout.strip()


def send_snapshot_alerts(file: str) -> None:
    alerts = SnapshotAlerts(json.loads(Path(file).read_bytes()))
    problems = Seldom(alerts.problems, log_line)
    while True:
        alerts.tell(problems.latest())
        time.sleep(_LOOK_PAUSE)


if __name__ == "__main__":
    send_snapshot_alerts(sys.argv[1])
