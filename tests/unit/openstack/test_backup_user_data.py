"""Backups and the agent fit into the user data of a machine that pgstead cannot reach."""

from __future__ import annotations

import base64
import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

pytest.importorskip("openstack")

from pgstead import agent
from pgstead.machine import Machine
from pgstead.modules.agent.software import SETTINGS
from pgstead.modules.agent.upkeep import FORMER_SERVICES
from pgstead.modules.backups.pgbackrest import CHECKS, OWN_VERBS, SOURCE
from pgstead.modules.build import Blueprint
from pgstead.modules.patroni_server.machine import HOOKS
from pgstead.operations.session import open_session
from pgstead.platforms.cloud_init.first_boot import Access
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.script import FAILED, SCRIPT
from pgstead.platforms.openstack import user_data
from pgstead.spec.settings import MemoryPlatform
from pgstead.timings.fast_failover import obstacle
from support.agent_package import joined_files, undefined_names
from support.dummy_guest import cloud_configs

pytestmark = pytest.mark.slow

S3 = {"bucket": "shop", "endpoint": "https://s3.example.org", "key": "a", "secret": "b"}
BACKUP = {"repository": {"s3": S3}}


@pytest.fixture
def built(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Blueprint]:
    """A cluster with all that adds to a member's user data, and those further sections."""
    monkeypatch.setattr(MemoryPlatform, "delivery", "user_data", raising=False)

    def build(upgrade: object = None, **sections: object) -> Blueprint:
        postgres = {"version": 17, "slots": {"cdc": {"database": "app"}}, "upgrade": upgrade or {}}
        cluster = {"postgres": postgres, "load_balancer": {"metrics": {}}}
        tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": cluster}
        tree["alerts"] = {"webhook": "https://alerts.example.org/shop"}
        (tmp_path / "stack.yaml").write_text(json.dumps(tree | sections))
        with open_session(tmp_path / "stack.yaml") as session:
            return session.blueprint

    return build


def member_of(blueprint: Blueprint) -> Machine:
    return conventional(next(one for one in blueprint.machines if one.name == "postgres-1"))


def tasks_of(machine: Machine) -> set[str]:
    (settings,) = (one for one in machine.software.files if one.path == SETTINGS)
    return set(json.loads(settings.content)["tasks"])


def data_of(machine: Machine) -> user_data.UserData:
    access = Access(authorized_keys=(), host_key=("private", "public"))
    return user_data.whole(machine, access, {}, ())


def assert_fits_with_its_guard(member: Machine) -> None:
    """Sixteen items of metadata are 8 kB, which are left for the user's own files."""
    data = data_of(member)
    assert data.excess <= 0
    assert len(data.metadata) <= user_data.MOST_ITEMS - 16
    assert set(HOOKS) <= {file.path for file in member.software.files}
    assert {"succession", "readiness"} <= tasks_of(member)


def test_a_member_without_backups_fits_with_fast_failover(built: Callable[..., Blueprint]) -> None:
    blueprint = built()
    member = member_of(blueprint)
    assert_fits_with_its_guard(member)
    assert {"failover", "alerts"} <= tasks_of(member)
    (warning,) = (one for one in blueprint.warnings if "no room" in one)
    assert "runs without checks and collations:" in warning
    assert not obstacle(blueprint.timings[0].settings)


@pytest.mark.parametrize(
    "more", [{"backup": BACKUP}, {"upgrade": {"fallback": "1d"}}], ids=["backup", "fallback"]
)
def test_beside_large_programs_tasks_are_left_out_with_a_warning(
    built: Callable[..., Blueprint], more: dict[str, object]
) -> None:
    blueprint = built(**more)
    member = member_of(blueprint)
    assert_fits_with_its_guard(member)
    always = {"succession", "readiness", "lease", "idle-clients", "subscribers"}
    assert tasks_of(member) | {"backup"} == {*FORMER_SERVICES, *always}
    assert ("backup" in tasks_of(member)) == ("backup" in more)
    assert [one for one in blueprint.warnings if "runs without failover" in one]
    assert "user data has no room" in obstacle(blueprint.timings[0].settings)


def test_the_first_boot_unpacks_every_program_before_it_starts_any(
    built: Callable[..., Blueprint], tmp_path: Path
) -> None:
    member = member_of(built(backup=BACKUP))
    data = data_of(member)
    parts = cloud_configs(data.text)
    written = {one["path"]: one for part in parts for one in part.get("write_files", ())}
    commands = (command for part in parts for command in part.get("runcmd", ()))
    (*complete, _, _), (*unpack, archive, root), script = commands
    assert (root, script, written[archive]["encoding"]) == ("/", [SCRIPT], "b64")
    (tmp_path / "archive").write_bytes(base64.b64decode(written[archive]["content"]))

    def completed(metadata: Iterable[tuple[str, str]]) -> subprocess.CompletedProcess[str]:
        meta = {"pgstead_stack": "shop", **dict(metadata)}
        (tmp_path / "instance").write_text(json.dumps({"ds": {"meta_data": {"meta": meta}}}))
        argv = [*complete, tmp_path / "instance", tmp_path / "archive"]
        return subprocess.run(argv, capture_output=True, text=True, check=False)

    items = list(data.metadata.items())
    assert completed(items[1:]).stderr.startswith(f"{FAILED}: the files in the server's metadata")
    assert completed(reversed(items)).returncode == 0
    subprocess.run([*unpack, tmp_path / "archive", tmp_path / "root"], check=True)
    for file in member.software.files:
        if file.path not in written:
            there = tmp_path / "root" / file.path.lstrip("/")
            assert not file.secret
            assert there.stat().st_mode & 0o777 == file.mode
            assert there.read_text() == user_data.shortened(file).content


def test_the_backup_program_has_all_that_a_machine_calls_by_itself() -> None:
    text = agent.joined(SOURCE, verbs=(*OWN_VERBS, "relay"), never=CHECKS)
    assert not undefined_names(text)
    assert "pgstead.agent.backups.time_of_day" in joined_files(text)
    assert "next_turn" not in text
    script = (Path(agent.__file__).parent / "backups/pgbackrest.sh.j2").read_text()
    code = re.sub(r"(?m)^\s*#.*", "", script)
    called = {*re.findall(r"\b(?:program|hand_over) (\w+)", code)}
    called |= {"look", "strays", *re.findall(r'verb="(\w+)', text)}
    table = joined_files(text)["pgstead.agent.backups.main"].partition("VERBS")[2].partition("}")[0]
    called -= {"verify", "tidy"}  # user data has no room for checks
    assert called == {*OWN_VERBS, "relay"} == set(re.findall(r'"([\w-]+)":', table))


_DESCRIBE_NAMES = """
import json
print(json.dumps({
    f"{module} {name}": [str(getattr(value, key, "")) for key in ("__module__", "__name__")]
    + [value] * isinstance(value, (str, int, float))
    for module in list(sys.modules) if module.startswith("pgstead")
    for name, value in vars(sys.modules[module]).items() if name[0] != "_"
}))"""


def test_a_program_that_inherits_names_gets_those_that_it_would_import() -> None:
    def names(*, inherits: bool) -> dict[str, object]:
        sources = ("failover/watch.py", "alerts/task.py", "backups/jobs.py", SOURCE)
        text = agent.joined(*sources, inherits=inherits).removesuffix(", True)\n") + ")"
        argv = [sys.executable, "-IS"]
        return json.loads(subprocess.check_output(argv, input=text + _DESCRIBE_NAMES, text=True))

    imported, inherited = names(inherits=False), names(inherits=True)
    assert len(imported) > 500
    assert {name: inherited.get(name) for name in imported} == imported
