"""What `rotation` replaces, and what it names, on a platform without servers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.clusters.resources import passwords
from pgstead.engine.secrets.rotation import replaces
from pgstead.errors import StateError
from support.leavers import follow, recipe
from support.members import session_of
from support.stack import Stack, stack_in
from support.stack_edits import edit

pytestmark = pytest.mark.slow


@pytest.fixture
def stack(tmp_path: Path) -> Iterator[Stack]:
    roles = {"carl": {}, "warehouse": {"replication": True}}
    cluster = {"postgres": {"roles": roles}, "load_balancer": {"metrics": {}, "pooler": {}}}
    with stack_in(tmp_path, "t-rotation", environment={"PGSTEAD_PASSPHRASE": "x" * 24}) as made:
        document = {"name": made.name, "platform": {"kind": "memory"}, "cluster": cluster}
        made.file.write_text(json.dumps(document))
        made.up()
        yield made


def secrets(stack: Stack) -> dict[str, str]:
    with session_of(stack) as session:
        found = {key.rpartition(":")[2]: one for key, one in passwords(session.machines).items()}
        return found | {"metrics": session.materials.password("metrics")}


def test_it_spares_applications_and_names_them_until_they_are_renewed(stack: Stack) -> None:
    before = secrets(stack)
    edit(stack, postgres={"roles": {"carl": None}})
    said = follow(stack, {"rotation": 2})
    after = secrets(stack)
    assert {name for name in after if after[name] == before[name]} == {"app", "warehouse"}
    assert "role app still has its password from before rotation 2: add a role with" in said
    assert "role carl is no longer in the stack file, and keeps its password" in said
    assert "has had rotation 2" in follow(stack, {"rotation": 1})
    assert secrets(stack) == after


def test_the_manuals_recipe_leaves_nothing_to_do(stack: Stack) -> None:
    first, second = recipe()
    said = follow(stack, first)
    assert "move its clients to app-2" in said
    assert "Prometheus needs a new metrics password" in said
    assert "former metrics password stops working" in follow(stack, second)
    done = stack.run("up", "--yes", "--format", "json")
    assert "before rotation" not in done.stderr
    assert (json.loads(done.stdout)["left_to_do"], stack.plan()) == ([], {})


def test_a_given_password_is_named_and_stays(stack: Stack) -> None:
    given: dict[str, Any] = {name: {"value": f"own {name}"} for name in ("superuser", "etcd-root")}
    follow(stack, {"passwords": given})
    said = follow(stack, {"rotation": 2})
    assert "role postgres still has its password" in said
    assert f"user root of etcd.{stack.name} still has its password" in said


def test_a_given_passphrase_is_named_until_it_is_replaced(stack: Stack) -> None:
    def giving(passphrase: str, **others: Any) -> str:
        return follow(stack, {"passwords": {"recovery": {"value": passphrase}}, **others})

    edit(stack, backup={"repository": {"folder": "/mnt/backups"}})
    giving("known to the one who left")
    assert "the passphrase is from before" in giving("known to the one who left", rotation=2)
    assert "the passphrase is from before" not in giving("known only to those who stay")
    with session_of(stack) as session:
        session.materials.rotation.check_passphrase("known only to those who stay")
        with pytest.raises(StateError, match="from before rotation 2, and was replaced"):
            session.materials.rotation.check_passphrase("known to the one who left")


def test_a_listed_role_is_never_taken_for_one_of_pgsteads_own() -> None:
    names = ("single/postgres", "postgres.shop/operator", "backup", "recovery", "application")
    assert [name for name in names if replaces(name)] == ["single/postgres"]
