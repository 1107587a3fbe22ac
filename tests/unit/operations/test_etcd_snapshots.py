"""What a repository's file names tell, and which snapshot leads back to a moment."""

import pytest

from pgstead.clusters.backups.etcd_snapshots import parse
from pgstead.errors import Refused
from pgstead.operations.backups.etcd_restore import _choose

LISTED = "20261218T140307Z-12 4096\n20261219T140307Z-345 8192\n"
FIRST, SECOND = 1797602587.0, 1797688987.0


def test_names_tell_time_and_revision() -> None:
    first, second = parse(LISTED)
    assert (first.end, first.revision, first.stored) == (FIRST, 12, 4096)
    assert (second.end, second.revision, second.stored) == (SECOND, 345, 8192)
    assert parse("") == ()


def test_the_last_one_before_a_moment_is_chosen() -> None:
    taken = parse(LISTED)
    assert _choose(taken, None, "keys") == taken[1]
    assert _choose(taken, SECOND, "keys") == taken[1]
    assert _choose(taken, SECOND - 1, "keys") == taken[0]
    with pytest.raises(Refused, match="keys has no snapshot from before"):
        _choose(taken, FIRST - 1, "keys")
