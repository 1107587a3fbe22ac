"""`destroy` names what will go before it asks, and what went afterwards."""

import json
import os
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from pgstead.cli.app import app
from pgstead.errors import SpecError
from pgstead.operations.session import open_session
from pgstead.platforms.memory import MemoryPlatform

STACK = (
    "{name: shop, platform: {kind: memory}, cluster: {postgres: {members: 2}, etcd: {members: 1}}}"
)

pytestmark = pytest.mark.usefixtures("folder")


def destroy(*words: str) -> Result:
    return CliRunner().invoke(app, ["destroy", *words], catch_exceptions=False)


@pytest.fixture
def running(folder: Path) -> None:
    (folder / "pgstead.yaml").write_text(STACK)
    assert CliRunner().invoke(app, ["up", "--yes"]).exit_code == 0


@pytest.fixture
def root(folder: Path, open_folder: Path) -> Path:
    """The folder of a local stack as a plain `destroy` leaves it: with data and backups."""
    platform = {"kind": "local", "folder": str(open_folder / "data")}
    file = folder / "pgstead.yaml"
    file.write_text(json.dumps({"name": "shop", "platform": platform, "cluster": {}, "backup": {}}))
    with open_session(file, command="up") as session:
        made, account = session.local_platform.places.root, session.local_platform.account
    made.mkdir(parents=True)
    os.chown(made, account.uid, -1)
    with account.acting():
        for place in ("machines/postgres-1/var", "backups/archive"):
            (made / place).mkdir(parents=True)
    return made


@pytest.mark.usefixtures("running")
def test_the_data_of_machines_is_named() -> None:
    names = "etcd-1, postgres-1, postgres-2"
    with pytest.raises(SpecError, match=f"delete the data of {names} for good"):
        destroy("--delete-data")
    assert f"Deleted the data of {names}." in destroy("--delete-data", "--yes").stdout
    assert destroy("--delete-data", "--yes").stdout == "The stack has no machines and no data.\n"


@pytest.mark.usefixtures("running")
def test_nothing_is_called_deleted_that_was_not(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SpecError, match="only where pgstead chose their place"):
        destroy("--delete-backups", "--yes")
    with monkeypatch.context() as patch:
        patch.setattr("pgstead.cli.destroy.confirm", lambda *_, **__: False)
        assert destroy("--delete-data").stdout == "Nothing was changed.\n"
    assert "Deleted" not in destroy("--yes").stdout
    monkeypatch.setattr(MemoryPlatform, "kept", lambda _: (Path("/gone"), Path("/stays")))
    monkeypatch.setattr(MemoryPlatform, "dispose", lambda *_, **__: (Path("/stays"),))
    said = destroy("--delete-data", "--yes").stdout
    assert said == "Deleted the data kept in /gone\nData kept in /stays\n"


def test_kept_data_and_backups_are_named(root: Path) -> None:
    data, backups = root / "machines/postgres-1", root / "backups"
    assert destroy().stdout.startswith(f"The stack has no machines.\nData kept in {data}\n")
    with pytest.raises(SpecError, match="Delete the kept data listed above and the backups"):
        destroy("--delete-data", "--delete-backups")
    done = destroy("--delete-data", "--yes")
    assert f"- the data kept in {data}" in done.stderr
    assert done.stdout.splitlines()[:3] == [
        f"Deleted the data kept in {data}",
        f"Backups kept in {backups}; `--delete-backups` deletes them",
        (
            "`pgstead restore pgstead.yaml --latest` brings the stack back with its data;"
            " `up` starts an empty one."
        ),
    ]
    said = json.loads(destroy("--delete-backups", "--yes", "--format", "json").stdout)
    assert said["deleted"] == {"machines": [], "old_data": [], "backups": str(backups)}
    assert (said["removed"], said["kept"], root.exists()) == ([], [], False)
    assert "no machines and no data" in destroy("--delete-backups", "--yes").stdout
