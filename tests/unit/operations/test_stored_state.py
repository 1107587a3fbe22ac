"""Which stored state a lost stack comes back with."""

from pathlib import Path

import pytest

from pgstead.errors import SpecError, StateError
from pgstead.operations.state.stored_state import fetch
from pgstead.spec import from_tree

SHOP = {"name": "shop", "platform": {"kind": "memory"}, "cluster": {}}


def test_the_state_of_a_stack_with_a_longer_name_is_not_taken(tmp_path: Path) -> None:
    stack = from_tree(SHOP, folder=tmp_path, environ={})
    for name in ("shop-0a1b2c3d", "shop-yesterday-4e5f6a7b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "state").write_text(name)
    assert fetch(stack, str(tmp_path), tmp_path / "fetched") == tmp_path / "shop-0a1b2c3d"
    (tmp_path / "shop-0a1b2c3d/state").unlink()
    with pytest.raises(StateError, match="no state of a stack called shop"):
        fetch(stack, str(tmp_path), tmp_path / "fetched")


def test_only_the_stack_files_server_is_asked(tmp_path: Path) -> None:
    stack = from_tree(SHOP, folder=tmp_path, environ={})
    with pytest.raises(SpecError, match="is not the stack file's SFTP server"):
        fetch(stack, "sftp://backups.invalid", tmp_path / "fetched")
