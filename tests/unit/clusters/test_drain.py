"""Which steps drain a standby's readers first."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pgstead.clusters import drain
from pgstead.clusters.groups import PatroniScope
from pgstead.engine.resource import EVERY_SERVICE, Step


@pytest.mark.parametrize(
    ("stops", "drains"),
    [
        ("patroni", True),
        ("pgstead_shop_postgres-2_patroni", True),
        (EVERY_SERVICE, True),
        ("pgstead_shop_postgres-2_agent", False),
        (None, False),
    ],
)
def test_only_a_step_that_stops_postgresql_drains(
    monkeypatch: pytest.MonkeyPatch, stops: str | None, *, drains: bool
) -> None:
    events: list[str] = []

    @contextmanager
    def drained(*_: object) -> Iterator[None]:
        events.append("drain")
        yield
        events.append("release")

    monkeypatch.setattr(drain, "drained", drained)
    step = Step("a step", lambda: events.append("step"), stops)
    drain.after_draining(PatroniScope("shop", {}), "postgres-2", step).run()
    assert events == (["drain", "step", "release"] if drains else ["step"])
