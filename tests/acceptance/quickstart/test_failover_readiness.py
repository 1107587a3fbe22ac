"""What is said of a member that could not take over, and of a cluster that waits for members."""

from __future__ import annotations

import json
import shutil
import sys
import venv
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.alerts.news import LEADERLESS, SUCCESSION
from pgstead.agent.alerts.succession import read_view
from pgstead.agent.daemon.member import member_from
from pgstead.agent.failover.readiness import trial_problems
from pgstead.agent.health.finding import about
from pgstead.alerts.service import watched
from pgstead.modules.patroni_server.machine import FOLDER, HOOK_SETTINGS
from pgstead.operations.alerting import View, of_members
from support.members import eventually, members, session_of
from support.processes import suspended, those
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


@pytest.mark.exhaustive
def test_the_trial_finds_a_patroni_that_could_not_start_or_ask_the_others(
    stack: Stack, tmp_path: Path
) -> None:
    """A new environment lacks Patroni, as the old one does after an upgrade of Python."""
    machine = stack.machine("postgres-1")
    hooks = json.loads(Path(f"{machine}{HOOK_SETTINGS}").read_text())
    member, folder = member_from(hooks["member"]), f"{machine}{FOLDER}"
    view = read_view(member)
    assert view is not None

    def problems(**changes: Any) -> dict[str, str]:
        settings = {
            "patroni": f"{sys.prefix}/bin/patroni",
            "configuration": folder,
            "roster": hooks["roster"],
        }
        return dict(trial_problems(member, view, settings | changes))

    assert problems() == {}
    venv.create(tmp_path / "empty", symlinks=True)
    assert problems(patroni=f"{tmp_path}/empty/bin/patroni") == {
        "start": "its Patroni could not start again: ModuleNotFoundError: No module named 'patroni'"
    }
    shutil.copy(f"{folder}/patroni.yml", tmp_path)
    (tmp_path / "without_authority.yml").write_text("ctl: {cacert: null}\nrestapi: {cafile: null}")
    refused = problems(configuration=str(tmp_path))
    assert list(refused) == ["Patroni postgres-2", "Patroni postgres-3"]
    assert "CERTIFICATE_VERIFY_FAILED" in refused["Patroni postgres-2"]


@pytest.mark.exhaustive
def test_status_and_alerts_name_the_members_that_the_holder_of_the_leader_key_waits_for(
    stack: Stack,
) -> None:
    leader, servers, file = stack.leader(), members(stack), str(stack.file)
    holder, standby = (name for name in servers.postgres if name != leader)
    (scope,) = servers.groups.patroni.values()

    def stored(key: str) -> str:
        return "".join(entry.value for entry in servers.etcd.range(scope.prefix + key)[:1])

    # The sentinel would start the leader again.
    sentinels = those(stack.processes(), lambda process: "pgstead.sentinel" in process.cmdline())
    with session_of(stack) as session, suspended([process.pid for process in sentinels]):
        session.platform.stop(standby)
        eventually(lambda: json.loads(stored("sync"))["sync_standby"] == holder, 60)
        session.platform.stop(leader)
        eventually(lambda: stored("leader") == holder, 60)

        status, awaited = stack.status(code=1), sorted((leader, standby))
        (shown,) = (member for member in status["members"] if member["machine"] == holder)
        assert (status["awaited"], shown["healthy"]) == (awaited, False)
        view = View(watched(session.stack, session.file, session.machines), session.platform)
        alerts = {about(problem): problem for problem in of_members(view)}
        assert f"{' or '.join(awaited)} may have acknowledged commits" in alerts[SUCCESSION]
        assert {alerts[LEADERLESS], alerts[SUCCESSION]} <= set(status["problems"])
        assert "there is no leader" in stack.run("switchover", file, "--yes", code=1).stderr

        session.platform.start(standby)
        eventually(lambda: any(servers.api(name).leads() for name in (holder, standby)), 120)
        session.platform.start(leader)
    stack.becomes_whole(120)
