"""Which queues for locks stand still."""

from __future__ import annotations

import pytest

from pgstead.agent.pooler.lock_queues import LockQueues


@pytest.mark.parametrize(
    ("lengths", "oldest", "standing"),
    [
        pytest.param([20] * 5, "aaaaa", 20, id="a locked table"),
        pytest.param([20] * 5, "aabbb", 20, id="a cancelled statement"),
        pytest.param([20] * 5, "abcdd", 0, id="jobs that take turns"),
        pytest.param([2, 2, 2, 2, 20], "abcde", 20, id="a locked table after a busy row"),
        pytest.param([20, 20, 20, 20, 0, 20], "abcdef", 20, id="a locked table after jobs"),
    ],
)
def test_a_queue_stands_until_its_head_has_changed_several_times(
    lengths: list[int], oldest: str, standing: int
) -> None:
    queues = LockQueues()
    answers = [
        queues.standing([["shop", "app", str(length), since]] if length else [])
        for length, since in zip(lengths, oldest, strict=True)
    ]
    assert answers[-1] == ({("shop", "app"): standing} if standing else {})
