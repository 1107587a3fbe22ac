"""Three of five etcd members lose their data, and the two that are left have no quorum."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgstead.engine.resource import Data
from support.members import members, session_of
from support.stack import stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]


def layout(etcd: int) -> dict[str, object]:
    return {"etcd": {"members": etcd}, "postgres": {"members": 1}, "load_balancer": {"members": 0}}


def test_one_member_goes_on_with_the_keys_and_the_others_join_anew(own_folder: Path) -> None:
    with stack_in(own_folder, "t-quorum") as stack:
        file = str(stack.file)
        stack.write(layout(5))
        stack.up()
        members(stack).etcd.put("/kept", "yes")
        with session_of(stack) as session:
            for name in ("etcd-1", "etcd-3", "etcd-5"):
                recorded = session.state.recorded()[f"machine.{name}"]
                for step in session.platform.delete(recorded, data=Data.DELETE):
                    step.run()

        done = stack.json("etcd", "recover", file, "--yes")
        assert (done["survivor"], done["others"]) == ("etcd-2", ["etcd-4"])
        stack.up()
        stack.becomes_whole(180)
        assert stack.plan() == {}
        etcd = members(stack).etcd
        assert (len(etcd.members()), [key.value for key in etcd.range("/kept")]) == (5, ["yes"])
