"""A folder that was copied, moved or whose stack was renamed: whose machines are meant."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from pgstead.connection import Target
from pgstead.engine.state.home import Home, is_copy
from pgstead.errors import StateError
from pgstead.operations.connect.strings import dsn
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import open_session
from pgstead.operations.state.transfer import begin_anew, export, moved
from pgstead.operations.status import status
from support.asking import ASKING

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}, load_balancer: {members: 1}}
"""


@pytest.fixture
def production(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    folder = tmp_path / "production"
    folder.mkdir()
    file = folder / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    return file


@pytest.fixture
def copied(production: Path, tmp_path: Path) -> Path:
    shutil.copytree(production.parent, tmp_path / "test")
    return tmp_path / "test" / "stack.yaml"


def recorded(file: Path) -> list[str]:
    with open_session(file) as session:
        return list(session.state.recorded())


def warnings(file: Path) -> str:
    with open_session(file) as session:
        return "\n".join(session.warnings)


def test_a_copy_changes_nothing_before_the_user_says_whose_it_is(
    production: Path, copied: Path, tmp_path: Path
) -> None:
    before = recorded(production)
    for change in (
        lambda: up(copied, ASKING),
        lambda: destroy(copied, ASKING, delete_data=True),
        lambda: dsn(copied, Target.PRIMARY, admin=False, with_password=False),
    ):
        with pytest.raises(StateError, match=f"is a copy of {production}") as caught:
            change()
        assert "pgstead state moved" in str(caught.value.hint)
        assert "pgstead state new" in str(caught.value.hint)
    assert f"a copy of {production}" in warnings(copied)
    with open_session(copied) as session:
        assert f"a copy of {production}" in status(session).problems[0]
    assert recorded(copied) == recorded(production) == before
    assert "a copy of" not in warnings(production)
    up(production, ASKING)
    (tmp_path / "passphrase").write_text("correct horse battery")
    export(copied, tmp_path / "export", tmp_path / "passphrase")


def test_a_new_state_in_the_copy_leaves_the_original_its_machines(
    production: Path, copied: Path
) -> None:
    kept = begin_anew(copied)
    assert kept is not None
    assert kept.stat().st_mode & 0o077 == 0
    assert recorded(copied) == []
    with open_session(production) as one, open_session(copied) as other:
        assert one.state.stack_id != other.state.stack_id
    up(copied, ASKING)
    destroy(copied, ASKING, delete_data=True)
    assert len(recorded(production)) == 7
    with pytest.raises(StateError, match="belongs here"):
        begin_anew(production)


def test_a_stack_that_was_copied_to_stay_is_taken_over(production: Path, copied: Path) -> None:
    before = recorded(production)
    shutil.rmtree(production.parent)
    moved(copied)
    up(copied, ASKING)
    assert recorded(copied) == before


def test_a_folder_that_was_moved_goes_on(production: Path, tmp_path: Path) -> None:
    production.parent.rename(tmp_path / "elsewhere")
    file = tmp_path / "elsewhere" / "stack.yaml"
    assert "a copy of" not in warnings(file)
    up(file, ASKING)
    with open_session(file) as session:
        home = session.state.home()
    assert home is not None
    assert home.stack_file == str(file.resolve())


def test_a_state_put_back_from_a_backup_is_at_home(production: Path, tmp_path: Path) -> None:
    state = production.parent / ".pgstead" / "shop.db"
    shutil.copy2(state, tmp_path / "backup.db")
    state.unlink()
    shutil.copy2(tmp_path / "backup.db", state)
    assert up(production, ASKING).accepted


def test_what_was_made_under_another_name_is_told_and_can_be_removed(production: Path) -> None:
    production.write_text(STACK.replace("name: shop", "name: store"))
    told = warnings(production)
    assert "this file was called shop before: that stack still has 4 machines" in told
    assert f"pgstead destroy {production} --former shop" in told
    up(production, ASKING)
    assert destroy(production, ASKING, delete_data=True, former="shop").removed
    assert "shop" not in warnings(production)
    assert len(recorded(production)) == 7
    with pytest.raises(StateError, match="the stack shop is not up"):
        destroy(production, ASKING, delete_data=True, former="shop")


def test_a_stack_that_has_a_file_of_its_own_is_no_former_one(production: Path) -> None:
    own = production.with_name("shop.yaml")
    own.write_text(STACK)
    production.write_text(STACK.replace("name: shop", "name: store"))
    up(own, ASKING)
    assert "shop" not in warnings(production)


def test_a_file_that_takes_its_name_from_outside_stands_for_several_stacks(
    production: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STAGE", "store")
    production.write_text(STACK.replace("name: shop", 'name: "${env:STAGE}"'))
    assert "shop" not in warnings(production)


def home(tmp_path: Path, name: str, *, host: str = "here", inode: int | None = None) -> Home:
    file = tmp_path / name
    return Home(host, str(file), file.stat().st_ino if inode is None else inode, "stack.yaml")


def test_what_counts_as_a_copy(tmp_path: Path) -> None:
    (tmp_path / "a.db").touch()
    (tmp_path / "b.db").touch()
    (tmp_path / "link.db").hardlink_to(tmp_path / "a.db")
    a = home(tmp_path, "a.db")
    assert is_copy(a, home(tmp_path, "b.db"))
    assert is_copy(a, home(tmp_path, "a.db", host="there", inode=1))
    assert not is_copy(a, home(tmp_path, "a.db", inode=1))  # put back from a backup
    assert not is_copy(a, home(tmp_path, "a.db", host="a-container"))
    assert not is_copy(a, home(tmp_path, "link.db"))  # the same file by another path
    assert is_copy(Home("here", str(tmp_path / "b.db"), a.inode, "stack.yaml"), a)
