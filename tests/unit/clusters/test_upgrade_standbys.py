"""When a standby may copy all data after a major upgrade."""

import pytest

from pgstead.clusters.upgrades.standbys import Layout, refusals

LEADER = Layout(("/fast",), wal_disk=True)


def refused(standbys: str, unlinked: str, confirming: int, layout: Layout) -> list[str]:
    layouts, why = dict.fromkeys(standbys, layout), dict.fromkeys(unlinked, "damaged")
    return list(refusals(why, standbys, confirming=confirming, leader=LEADER, layouts=layouts))


@pytest.mark.parametrize(
    ("standbys", "unlinked", "confirming", "allowed"),
    [
        ("a", "", 1, True),
        ("a", "a", 0, False),
        ("ab", "a", 0, True),
        ("ab", "a", 1, True),
        ("ab", "ab", 1, False),
        ("ab", "a", 2, False),
        ("abc", "c", 2, True),
    ],
)
def test_one_standby_is_always_linked_and_as_many_as_confirm_a_write(
    standbys: str, unlinked: str, confirming: int, *, allowed: bool
) -> None:
    found = refused(standbys, unlinked, confirming, Layout(LEADER.tablespaces))
    assert "".join(one[0] for one in found) == ("" if allowed else unlinked)


@pytest.mark.parametrize("layout", [LEADER, Layout(("/elsewhere",))])
def test_no_copy_is_made_that_would_move_data_to_other_disks(layout: Layout) -> None:
    (why,) = refused("ab", "a", 1, layout)
    assert "a cannot link its files (damaged), and a new copy would not keep the layout" in why
