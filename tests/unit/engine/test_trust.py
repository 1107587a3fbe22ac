"""One authority in place of another: whatever happens meanwhile, everybody believes everybody."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from pgstead.engine.secrets.trust import (
    RotationAction,
    RotationStep,
    Trust,
    after,
    before,
    next_rotation_step,
)

MACHINES = 3


@dataclass
class Server:
    """Whom it trusts, and who signed its certificate."""

    bundle: tuple[str, ...] = ("A",)
    signer: str = "A"

    def change(self, step: RotationStep) -> None:
        self.bundle = step.bundle
        if self.signer not in step.signers:
            self.signer = step.signers[0]


@dataclass(frozen=True)
class Run:
    """An `up` that wants an authority, and changes servers in an order until it is cut off."""

    wanted: str
    order: tuple[int, ...]
    reached: int


runs = st.builds(
    Run, st.sampled_from("ABC"), st.permutations(range(MACHINES)).map(tuple), st.integers(0, 4)
)


def believe_each_other(servers: list[Server]) -> bool:
    return all(one.signer in other.bundle for one, other in product(servers, repeat=2))


@given(st.lists(runs, max_size=12))
def test_nobody_is_ever_rejected_whatever_is_cut_short_and_changed(given: list[Run]) -> None:
    servers, now = [Server() for _ in range(MACHINES)], Trust.only("A")
    for run in given:
        step = next_rotation_step(now, run.wanted)
        now = step.begun
        for number in run.order[: run.reached]:
            servers[number].change(step)
            assert believe_each_other(servers)
        if run.reached > MACHINES:
            now = step.done
        assert set(now.signers) <= set(now.trusted)
    for _ in range(3):
        step = next_rotation_step(now, "C")
        for server in servers:
            server.change(step)
            assert believe_each_other(servers)
        now = step.done
    assert now == Trust.only("C")
    assert servers == [Server(("C",), "C")] * MACHINES


def test_three_steps_in_words() -> None:
    now, steps = Trust.only("A"), []
    for _ in range(4):
        step = next_rotation_step(now, "B")
        steps.append(step.action)
        now = step.done
    assert steps == [
        RotationAction.TRUST,
        RotationAction.SIGN,
        RotationAction.DROP,
        RotationAction.NONE,
    ]
    assert [before("x", one) is None for one in steps] == [False, False, False, True]
    assert [after("x", one) is None for one in steps] == [False, False, True, True]
    assert "3 of 3" in str(before("x", RotationAction.DROP))
    assert "new ca.crt" in str(after("x", RotationAction.TRUST))


def test_it_is_kept_as_a_row() -> None:
    trust = Trust(("A", "B"), ("A",))
    assert Trust.parse(trust.row()) == trust
