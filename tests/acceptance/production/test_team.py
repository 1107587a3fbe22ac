"""Somebody else takes over, with the stack file, its variables, ssh and the passphrase."""

from __future__ import annotations

import pytest

from support.colleagues import a_colleague_needs_only_the_passphrase
from support.production import Production
from support.strict_clients import unnoticed

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def test_a_second_operator_with_an_empty_home_switches_over(production: Production) -> None:
    first = production.stack
    second = a_colleague_needs_only_the_passphrase(first)
    del second.environment["PGSTEAD_PASSPHRASE"]  # it is needed only once on a computer
    leader = second.leader()
    with unnoticed(first):
        second.run("switchover", "--yes")
        second.becomes_whole(120)
    assert first.leader() != leader
    assert first.json("history") == second.json("history")
    production.assert_nothing_is_lost()
