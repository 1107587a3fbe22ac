"""A running cluster is changed and used from a computer without Linux's calls and programs."""

from __future__ import annotations

import pytest

from support.hosts.stacks import editing
from support.macos import answer, on_macos
from support.stack import Stack
from support.strict_clients import unnoticed

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_a_change_is_planned_confirmed_and_applied(stack: Stack) -> None:
    with editing(stack) as document:
        document["cluster"]["postgres"].setdefault("parameters", {})["geqo_effort"] = 6
    with on_macos(stack) as mac:
        with unnoticed(stack) as clients:
            assert "geqo_effort" in answer(mac, "yes", "up")
        assert clients.seen["writer"].errors == ()
        assert mac.status(code=0)["whole"]
        assert mac.run("psql", "--", "-XAtc", "SHOW geqo_effort").stdout == "6\n"
