"""`pgstead-host`: what machines get of it, what it makes of answers, and how it calls tools."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import zlib
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from pgstead import agent
from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.survey import Survey
from pgstead.agent.backups.timelines import Stanza, TakenBackup
from pgstead.agent.health.facts import BalancerAnswer
from pgstead.agent.health.limits import A_DAY, USUAL_BACKUPS
from pgstead.agent.on_call import tools
from pgstead.agent.on_call.cards import CARDS, COMMAND, Card, is_on_call, load_cards
from pgstead.agent.on_call.main import USAGE, parse, programs_here
from pgstead.agent.on_call.probes import EtcdState
from pgstead.agent.on_call.status import backups_section, balancer_state, members_section
from pgstead.machine import Machine, OnChange
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from pgstead.platforms.cloud_init.first_boot import Access, whole_user_data
from pgstead.platforms.hosts.deployment import MachineReach
from pgstead.platforms.hosts.places import Places
from pgstead.platforms.openstack import resources, user_data
from pgstead.reach.base import real_path
from pgstead.spec import from_tree
from support.materials import FakeMaterials

HOSTS = {"kind": "hosts", "hosts": {f"db{n}": f"10.0.0.{n}" for n in (1, 2, 3)}}
CLOUD = {"kind": "openstack", "network": "n", "image": "i", "flavor": "f", "delivery": "user_data"}


def stack_of(platform: dict[str, Any], **more: Any) -> Any:
    tree = {"name": "shop", "platform": platform, "cluster": {}, **more}
    return from_tree(tree, folder=Path("/nowhere"), environ={})


def machines(stack: Any) -> dict[str, Machine]:
    backups = Backups(stack.backup, "/backups") if stack.backup else None
    context = Context(Facts(stack.platform.kind), FakeMaterials(), backups=backups)
    return {one.name: one for one in build(stack, context).machines}


@pytest.fixture(scope="module")
def on_hosts() -> dict[str, Machine]:
    found = machines(stack_of(HOSTS)).items()
    return {name: Places("shop", name, "/srv").machine_there(one) for name, one in found}


@pytest.fixture
def cards(on_hosts: dict[str, Machine], tmp_path: Path) -> dict[str, Card]:
    for file in (file for one in on_hosts.values() for file in one.software.files):
        if file.path.startswith(CARDS):
            place = tmp_path / Path(file.path).relative_to(CARDS)
            place.parent.mkdir(parents=True, exist_ok=True)
            place.write_text(file.content)
    assert list(programs_here(str(tmp_path))) == ["shop"]
    return {one.own.name: one for one in load_cards("shop", str(tmp_path))}


def test_a_card_names_paths_and_units_as_they_are_on_the_host(
    on_hosts: dict[str, Machine], cards: dict[str, Card]
) -> None:
    for name, card in cards.items():
        software = on_hosts[name].software
        assert list(card.units.values()) == [f"{one.name}.service" for one in software.services]
        known = {one.path for one in (*software.files, *software.directories)}
        made_later = {"events", "socket"}
        assert {one for key, one in card.files.items() if key not in made_later} <= known
    assert cards["postgres-1"].folders == ["/srv/shop/postgres-1/var/lib/postgresql/data"]


def test_messages_name_a_path_as_it_is_on_the_host() -> None:
    way: Any = object()
    on_a_host = MachineReach(way, Places("shop", "etcd-1", "/srv"))
    assert real_path(on_a_host, "/var/lib/etcd") == "/srv/shop/etcd-1/var/lib/etcd"
    assert real_path(way, "/var/lib/etcd") == "/var/lib/etcd"


def test_what_everybody_can_read_has_no_secret_and_restarts_nothing(
    on_hosts: dict[str, Machine],
) -> None:
    files = [f for one in on_hosts.values() for f in one.software.files if is_on_call(f.path)]
    assert len(files) == 4 * len(on_hosts)
    assert not [one.path for one in files if "<password" in one.content]
    assert {(one.on_change, one.service) for one in files} == {(OnChange.RELOAD, None)}


def test_the_shared_file_never_changes(on_hosts: dict[str, Machine]) -> None:
    """Stacks of two releases on one host would each put their own back, again and again."""
    (text,) = {f.content for m in on_hosts.values() for f in m.software.files if f.path == COMMAND}
    assert zlib.crc32(text.encode()) == 2509330115


@pytest.mark.slow
@pytest.mark.parametrize("backup", [False, True])
def test_no_machine_in_user_data_is_replaced_or_too_large_for_it(*, backup: bool) -> None:
    stack = stack_of(CLOUD, **({"backup": {"repository": {"folder": "/b"}}} if backup else {}))
    built = machines(stack)
    for name in ("etcd-1", "postgres-1"):
        software = built[name].software
        new = [one for one in software.files if is_on_call(one.path) or "on-call" in one.path]
        new += [one for one in software.files if one.path.endswith(("/log.yml", "/api.yml"))]
        assert {one.on_change for one in new} == {OnChange.CREATE_ONLY}
        assert not [one for one in software.directories if is_on_call(one.path)]
        machine = resources.complete(built[name], stack.platform)
        data = user_data.whole(machine, Access(), {}, ("data",))
        assert data.excess <= 0
        complete = user_data._archive(machine, ("data",))
        assert COMMAND in complete.paths
        text = whole_user_data(machine, Access(), data_ids=("data",), archive=complete)
        plain = whole_user_data(machine, Access(), data_ids=("data",))
        assert data.text in (plain, text) or name == "postgres-1"


def test_the_program_runs_without_its_comments_too(tmp_path: Path) -> None:
    """As it is in user data."""
    (tmp_path / "main.py").write_text(agent.joined("on_call/main.py"))
    words = [sys.executable, "-IS", str(tmp_path / "main.py"), "--help"]
    assert subprocess.run(words, capture_output=True, text=True, check=True).stdout == USAGE


def leader(*standbys: tuple[str, str]) -> dict[str, Any]:
    streams = [{"application_name": name, "sync_state": state} for name, state in standbys]
    return {
        "role": "primary",
        "state": "running",
        "xlog": {"location": 9000},
        "replication": streams,
    }


STANDBY = {
    "role": "replica",
    "state": "running",
    "replication_state": "streaming",
    "xlog": {"replayed_location": 6952},
}
BOTH = (("postgres-2", "quorum"), ("postgres-3", "async"))


def test_members_show_their_roles_and_lag(cards: dict[str, Card]) -> None:
    found = members_section(cards["postgres-2"], [leader(*BOTH), STANDBY, STANDBY])
    assert [(row[2], row[5]) for row in found.rows] == [
        ("leader", ""),
        ("quorum standby", "lag 2 kB"),
        ("replica", "lag 2 kB"),
    ]
    assert found.problems == []


@pytest.mark.parametrize(
    ("answers", "problem"),
    [
        ([OSError("timed out"), STANDBY, STANDBY], "Patroni has no leader"),
        (
            [OSError("timed out"), STANDBY | {"watchdog_failed": True}, STANDBY],
            "no leader: the watchdog does not work on postgres-2",
        ),
        (
            [{"role": "primary", "state": "stopped"}, STANDBY, STANDBY],
            "postgres-1: stopped",
        ),
        ([leader(), leader(), STANDBY], "several members take writes: postgres-1, postgres-2"),
        ([leader(BOTH[1]), STANDBY, STANDBY], "there is no synchronous standby"),
        (
            [leader(BOTH[0]), STANDBY, STANDBY | {"replication_state": None}],
            "postgres-3: running (it does not stream)",
        ),
        (
            [leader(BOTH[0]), STANDBY, STANDBY | {"patroni": {"name": "postgres-3"}}],
            "postgres-3: it says that it streams, but the leader does not send it any WAL",
        ),
        ([leader(*BOTH) | {"pause": True}, STANDBY, STANDBY], "Patroni is paused"),
    ],
)
def test_problems_of_members(cards: dict[str, Card], answers: list[Any], problem: str) -> None:
    assert problem in "\n".join(members_section(cards["postgres-1"], answers).problems)


def test_a_load_balancer_without_a_leader_is_a_problem() -> None:
    rows = [
        {"pxname": "primary", "svname": name, "status": "DOWN", "scur": "0"}
        for name in ("postgres-1", "BACKEND")
    ]
    assert balancer_state(rows) == ("writes to no server (0 open)", BalancerAnswer(0))


def stanza(age: float, *, damaged: bool = False) -> Stanza:
    end = time.time() - age
    return Stanza("1", (TakenBackup("F", "full", end - 9, end, 9, 9, 1, 9, 1, damaged),))


@pytest.mark.parametrize(
    ("change", "check", "on_a_standby"),
    [
        ({"waiting": 7, "waiting_seconds": 900}, "archive", False),
        ({"dropped": True}, "hole", False),
        ({"schedule_idle": A_DAY}, "schedule", False),
        ({"backup_idle": A_DAY}, "stalled", False),
        ({"stanza": None}, "none-yet", True),
        ({"stanza": stanza(90 * A_DAY)}, "late", True),
        ({"stanza": stanza(60, damaged=True)}, "damaged", True),
        ({"check": {"ok": True, "at": 1, "said": ""}}, "unchecked", True),
        ({"failed": {"said": "no space", "at": 1}}, "failed", True),
    ],
)
def test_backups_have_the_problems_that_the_alerts_send(
    change: dict[str, Any], check: str, *, on_a_standby: bool
) -> None:
    """A standby has no schedule, and keeps WAL until the leader has archived it."""
    good = Survey(0, 0, False, 0, 0, {"ok": True, "at": time.time(), "said": ""}, stanza=stanza(60))
    assert backups_section(asdict(good), leads=True).problems == []
    survey = asdict(replace(good, **change))
    assert [problem.key for problem in backups_section(survey, leads=True).problems] == [
        f"backups {check}"
    ]
    assert bool(backups_section(survey, leads=False).problems) is on_a_standby


def test_a_card_has_the_limits_of_the_stacks_backups() -> None:
    built = machines(stack_of(HOSTS, backup={"repository": {"folder": "/b"}, "incremental": "1h"}))
    (card,) = (
        file for file in built["postgres-1"].software.files if file.path.endswith("card.json")
    )
    assert json.loads(card.content)["backup_limits"] == {"first": USUAL_BACKUPS | {"every": 3600}}


@pytest.mark.parametrize("quorum", [True, False])
def test_etcdctl_logs_in_by_a_variable_and_only_with_a_quorum(
    cards: dict[str, Card], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, *, quorum: bool
) -> None:
    (tmp_path / "login").write_text("root:secret\n")
    card = cards["etcd-2"]
    card = replace(card, files=card.files | {"login": str(tmp_path / "login")})
    monkeypatch.setattr(tools, "etcd_state", lambda *_: EtcdState(False, quorum, 0, 0))
    users: list[str] = []
    monkeypatch.setattr(tools, "become", users.append)
    call = tools.etcdctl([card], ["member", "list"])
    assert users == ["etcd"]
    assert call.words == ["etcdctl", "member", "list"]
    assert call.environment.get("ETCDCTL_USER") == ("root:secret" if quorum else None)
    assert call.environment["ETCDCTL_ENDPOINTS"].count("https://") == 3
    own = tools.etcdctl([card], ["snapshot", "save", "x"]).environment["ETCDCTL_ENDPOINTS"]
    assert own == f"https://{card.own.place}"
    given = tools.etcdctl([card], ["--endpoints=x", "--user", "me"]).environment
    assert not {"ETCDCTL_ENDPOINTS", "ETCDCTL_USER"} & given.keys()


def test_a_host_without_postgresql_says_where_to_go(cards: dict[str, Card]) -> None:
    with pytest.raises(Failure, match="this host has no PostgreSQL of shop") as raised:
        tools.psql([cards["etcd-1"]], [])
    assert f"postgres-2 ({cards['postgres-2'].own.address})" in str(raised.value.hint)


def test_logs_are_of_the_named_services(cards: dict[str, Card]) -> None:
    here = [cards["etcd-1"], cards["postgres-1"]]
    words = tools.logs(here, ["postgres", "--since", "today"]).words
    assert words[-3:] == ["--unit=pgstead_shop_postgres-1_patroni.service", "--since", "today"]
    assert tools.logs(here, []).words[-1] == "--lines=100"
    assert "--lines=100" not in tools.logs(here, ["--grep", "FATAL"]).words
    with pytest.raises(Failure, match="no service haproxy"):
        tools.logs(here, ["haproxy"])


def test_everything_after_the_command_is_the_tools() -> None:
    assert parse([]) == (None, "status", [])
    assert parse(["--stack=a", "psql", "--stack", "-h"]) == ("a", "psql", ["--stack", "-h"])
    for words in (["--stack"], ["psq"], ["status", "--stack", "a"]):
        with pytest.raises(Failure):
            parse(words)


@pytest.mark.slow
def test_a_section_that_hangs_is_a_problem_and_holds_neither_the_command_nor_its_output(
    tmp_path: Path,
) -> None:
    """Like a wait for a hanging disk, this one outlives SIGKILL: a child of the section does."""
    os.mkfifo(disk := tmp_path / "disk")
    script = f"""
import os, types
from pgstead.agent.on_call import status
def hang():
    os.fork()
    open({str(disk)!r}).read()
status.STATUS_SECONDS = 3
status._looks = lambda _: [("Disks", hang), ("etcd", lambda: status.Section([("leader",)]))]
card = types.SimpleNamespace(stack="shop", backup_limits={{}})
os._exit(print(status.show_status([card]), flush=True) or 0)
"""
    try:
        words = [sys.executable, "-c", script]
        output = subprocess.run(
            words, capture_output=True, text=True, check=True, timeout=60
        ).stdout
    finally:
        os.close(os.open(disk, os.O_RDWR))
    assert output.endswith("etcd\n  leader\n\nProblems\n  Disks: no answer within 3 s\n1\n")
