"""A member gets the tested Patroni, or its cluster's; a running one keeps what it has."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from pgstead.clients.patroni import NodeStatus
from pgstead.clusters.upgrades import versions
from pgstead.errors import PlatformError
from pgstead.membership import PatroniMember
from pgstead.modules.patroni_server.release import TESTED, UNNAMED
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import patroni_release, plan
from pgstead.operations.session import Session, open_session
from pgstead.operations.state.adopt import Source, adopt
from pgstead.platforms import memory, software
from pgstead.platforms.guests.attributes import inside
from support.asking import ASKING

pytestmark = pytest.mark.slow

STACK = """
name: shop
platform: {{kind: memory}}
state: {{shared: false}}
backup: {{repository: {{folder: /srv/backups}}}}
cluster: {{postgres: {{members: {members}, patroni_version: {version}}}, etcd: {{members: 1}}}}
"""


@dataclass
class Cluster:
    """A simulated stack. Its members say that they run these versions; the others are down."""

    file: Path
    runs: dict[str, str] = field(default_factory=dict)
    leader: str = "postgres-1"

    def write(self, members: int = 2, version: str = "null") -> None:
        self.file.write_text(STACK.format(members=members, version=version))

    def status_of(self, member: PatroniMember) -> NodeStatus | None:
        role = "primary" if member.name == self.leader else "replica"
        version = self.runs.get(member.name)
        return None if version is None else NodeStatus("running", role, version)

    def programs(self, *_: object) -> dict[str, tuple[versions.Program, ...]]:
        return {
            name: (versions.Program(versions.PATRONI, None, version),)
            for name, version in self.runs.items()
        }

    def installs(self, machine: str) -> tuple[str, str]:
        """The version and the folder that a plan has for the machine."""
        with open_session(self.file) as session:
            plan.make(session)
            (pip,) = (c for c in session.machine(machine).software.setup if c.name == "patroni")
        return pip.argv[-1].partition("==")[2], pip.creates.removesuffix("/bin/patroni")

    def pending(self) -> list[str]:
        with open_session(self.file) as session:
            return [change.address for change in plan.make(session).pending]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    def with_setup(machine: Any, digest: Any) -> Any:
        return software.attributes(machine, digest) | software.installed(machine)

    cluster = Cluster(tmp_path / "stack.yaml")
    cluster.write()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(memory, "attributes", with_setup)
    monkeypatch.setattr("pgstead.spec.settings.MemoryPlatform.is_remote", True)
    monkeypatch.setattr(patroni_release, "status_of", cluster.status_of)
    monkeypatch.setattr(versions, "look", cluster.programs)
    return cluster


def test_the_tested_version_is_the_locked_one_and_the_documented_one() -> None:
    project = Path(__file__).parents[3]
    assert f"patroni=={TESTED}" in (project / "requirements.lock").read_text().split()
    assert f"tested with ({TESTED})" in (project / "docs/upgrades.md").read_text()


def test_a_new_cluster_gets_the_tested_version(cluster: Cluster) -> None:
    assert cluster.installs("postgres-1") == (TESTED, UNNAMED)


def test_a_cluster_with_a_faulty_patroni_is_offered_the_tested_one(cluster: Cluster) -> None:
    def offer(running: str, wanted: str = "null") -> str:
        cluster.runs = {"postgres-1": running}
        cluster.write(version=wanted)
        with open_session(cluster.file) as session:
            plan.make(session)
            return "".join(warning for warning in session.warnings if "has Patroni" in warning)

    up(cluster.file, ASKING)
    assert f"`pgstead upgrade --packages` installs {TESTED}" in offer("4.1.5")
    assert f"set patroni_version to {TESTED}" in offer("4.1.5", wanted="4.1.5")
    assert offer("4.1.5", wanted=TESTED) == offer(TESTED) == offer("4.1.10") == ""


@pytest.mark.parametrize("version", ["4.0.7", "9.0.0"])
def test_a_cluster_keeps_its_version_and_passes_it_on(cluster: Cluster, version: str) -> None:
    def sealed() -> Any:
        """What replaces a virtual machine that cannot be reached."""
        with open_session(cluster.file) as session:
            plan.make(session)
            return inside(session.machine("postgres-1"), str, sees_inside=False)

    up(cluster.file, ASKING)
    before = sealed()
    cluster.runs = {"postgres-1": version, "postgres-2": version}
    assert cluster.pending() == []
    assert sealed() == before
    cluster.write(members=3)
    assert cluster.installs("postgres-3") == cluster.installs("postgres-2") == (version, UNNAMED)


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ({"postgres-1": "4.1.0", "postgres-2": "4.0.9"}, "4.0.9"),
        ({"postgres-1": "4.0.9", "postgres-3": "4.0.10"}, "4.0.10"),
        ({"postgres-2": "4.1 --pre"}, "4.0.7"),
        ({}, "4.0.7"),
    ],
    ids=["the leader's", "the newest without a leader", "no version", "the last one seen"],
)
def test_where_members_differ_or_are_down(
    cluster: Cluster, runs: dict[str, str], expected: str
) -> None:
    cluster.write(members=3)
    up(cluster.file, ASKING)
    cluster.leader, cluster.runs = "postgres-2", {"postgres-2": "4.0.7"}
    up(cluster.file, ASKING)
    cluster.runs = runs
    assert cluster.installs("postgres-3") == (expected, UNNAMED)


def test_a_version_that_an_interrupted_up_gave_to_some_members_is_named(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.write(members=3)
    up(cluster.file, ASKING)
    cluster.write(members=3, version="4.0.7")
    change = memory.MemoryProvider._change

    def on_the_first(provider: Any, resource: Any, key: str) -> None:
        if resource.address == "machine.postgres-2":
            raise PlatformError("it does not answer")
        change(provider, resource, key)

    monkeypatch.setattr(memory.MemoryProvider, "_change", on_the_first)
    with pytest.raises(PlatformError, match="does not answer"):
        up(cluster.file, ASKING)
    cluster.write(members=3)
    with open_session(cluster.file) as session:
        plan.make(session)
        assert "only some members have Patroni 4.0.7" in str(session.blueprint.warnings)


def test_a_named_version_is_installed_and_stays_when_its_name_is_removed(cluster: Cluster) -> None:
    up(cluster.file, ASKING)
    cluster.write(version="4.0.7")
    assert cluster.pending() == ["machine.postgres-1", "machine.postgres-2"]
    up(cluster.file, ASKING)
    cluster.write()
    assert cluster.pending() == []
    with open_session(cluster.file) as session:
        assert any(f"set patroni_version to {TESTED}" in line for line in session.warnings)
    cluster.write(members=3)
    assert cluster.installs("postgres-3") == ("4.0.7", "/opt/patroni/4.0.7")


def test_a_named_version_that_could_not_be_installed_is_not_kept(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise PlatformError("no such version")

    cluster.write(members=1, version="4.0.7")
    up(cluster.file, ASKING)
    cluster.write(members=1, version="4.0.77")
    monkeypatch.setattr(memory.MemoryProvider, "_change", fail)
    with pytest.raises(PlatformError, match="no such version"):
        up(cluster.file, ASKING)
    cluster.write(members=1)
    assert cluster.installs("postgres-1") == ("4.0.7", "/opt/patroni/4.0.7")


@pytest.mark.parametrize("folder", [UNNAMED, "/opt/patroni/4.0.7"])
def test_a_state_that_is_rebuilt_has_the_version_and_its_folder(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    cluster.write(version="null" if folder == UNNAMED else "4.0.7")
    up(cluster.file, ASKING)
    cluster.write()
    cluster.runs = {"postgres-1": "4.0.7"}
    files = {f"{folder}/pyvenv.cfg": "home = /usr/bin"}
    monkeypatch.setattr(Session, "read", lambda _session, _machine, path: files.get(path))
    monkeypatch.setattr("pgstead.operations.state.adopt._check_replaceable", lambda _lost: None)
    (cluster.file.parent / ".pgstead/shop.db").unlink()
    assert adopt(cluster.file, Source(), lambda _: True).written
    cluster.runs = {}
    cluster.write(members=3)
    assert cluster.installs("postgres-3") == ("4.0.7", folder)


def test_a_stack_whose_data_was_deleted_begins_with_the_tested_version(cluster: Cluster) -> None:
    cluster.write(version="4.0.7")
    up(cluster.file, ASKING)
    cluster.runs = {"postgres-1": "4.0.7"}
    up(cluster.file, ASKING)
    destroy(cluster.file, ASKING, delete_data=True)
    cluster.write()
    cluster.runs = {}
    assert cluster.installs("postgres-1") == (TESTED, UNNAMED)
