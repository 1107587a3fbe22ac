"""`pgstead etcd recover` drops members only if most are known to have lost their data."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.engine.resource import Unknown
from pgstead.errors import Refused
from pgstead.operations.etcd_recovery import Recovery, plan_recovery

SEEN: dict[str, Any] = {"+": {}, "-": None, "?": Unknown("its host is off", down=True)}


def planned(members: str) -> Recovery:
    """Each member has its data (+), has lost it (-), or cannot be reached (?)."""
    seen = dict(zip("abcde", members, strict=False))
    cluster: Any = SimpleNamespace(name="shop", address="etcd.shop", members=seen)
    return plan_recovery({"shop": cluster}, {f"machine.{n}": SEEN[s] for n, s in seen.items()})


def test_one_member_goes_on_and_others_with_data_join_anew() -> None:
    assert planned("-+-") == Recovery("shop", "b", ("a", "c"), ())
    assert planned("--+-+") == Recovery("shop", "c", ("a", "b", "d"), ("e",))


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ("+++", "no etcd cluster of this stack has lost most"),
        ("+-+", "no etcd cluster of this stack has lost most"),
        ("+--++", "no etcd cluster of this stack has lost most"),
        ("+??", "b, c cannot be reached"),
        ("+-?", "c cannot be reached"),
        ("---", "no member of etcd cluster shop has data"),
    ],
)
def test_it_is_refused_otherwise(members: str, message: str) -> None:
    with pytest.raises(Refused, match=message):
        planned(members)
