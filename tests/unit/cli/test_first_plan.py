"""The first plan says which version, ports and folders the stack will use."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from pgstead.cli.app import app
from pgstead.modules.build import Blueprint
from pgstead.operations.planning.plan import footprint
from pgstead.operations.session import open_session
from pgstead.operations.state.location import Machines

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 2, version: 16}, load_balancer: {members: 1}}
"""

pytestmark = pytest.mark.usefixtures("folder")


def run(*words: str) -> Result:
    return CliRunner().invoke(app, words, catch_exceptions=False)


def test_only_the_first_plan_says_what_the_stack_will_use() -> None:
    Path("pgstead.yaml").write_text(STACK)
    assert "PostgreSQL  16\n" in run("plan").stdout
    uses = json.loads(run("plan", "--format", "json").stdout)["uses"]
    assert uses["postgresql"] == ["16"]
    assert {2379, 2380} <= set(uses["ports"]["etcd"])
    assert {5432, 5433} <= set(uses["ports"]["load-balancer"])
    assert "on each postgres machine" in [one["where"] for one in uses["folders"]]
    first = run("up", "--yes", "--format", "json")
    assert "The stack will use" in first.stderr
    assert json.loads(first.stdout)["uses"] == uses
    assert json.loads(run("plan", "--format", "json").stdout)["uses"] is None
    assert "will use" not in run("plan").output + run("up").output


def test_a_local_folder_has_no_made_up_id(folder: Path, open_folder: Path) -> None:
    file = folder / "pgstead.yaml"
    platform = {"kind": "local", "folder": str(open_folder / "data")}
    file.write_text(json.dumps({"name": "shop", "platform": platform, "cluster": {}}))
    with open_session(file) as session:
        uses = footprint(session)
    assert uses
    assert uses.folders[0].path == f"{open_folder}/data/shop-<id>"
    with open_session(file, command="up") as session:
        uses = footprint(session)
        assert uses
        assert uses.folders[0].path == str(session.local_platform.places.root)


def test_a_version_that_the_image_decides_is_not_guessed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pgstead.platforms.memory.VERSIONS", {})
    Path("pgstead.yaml").write_text(STACK.replace(", version: 16", ""))
    assert "the version in the machines' image" in run("plan").stdout


def test_on_hosts_the_folder_is_that_of_the_stack_file(folder: Path) -> None:
    file = folder / "pgstead.yaml"
    platform = {"kind": "hosts", "folder": "/srv/pg", "hosts": {"db1": "192.0.2.1"}}
    cluster = {"postgres": {"members": 1}, "etcd": {"members": 1}, "load_balancer": {"members": 1}}
    file.write_text(json.dumps({"name": "shop", "platform": platform, "cluster": cluster}))
    with open_session(file, machines=Machines.UNASKED) as session:
        session.desired = ()  # or the platform would ask the hosts
        session.blueprint = Blueprint((), {}, ())
        uses = footprint(session)
    assert uses
    assert (uses.folders[0].path, uses.folders[0].where) == ("/srv/pg/shop", "on each host")
