"""`status` over several stacks, one of which is real."""

from datetime import UTC, datetime
from typing import Any

import pytest

from pgstead.waiting import wait
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.harmless, pytest.mark.timeout(600)]


def test_the_summary_has_the_leader_and_the_newest_backup(stack: Stack) -> None:
    def complete() -> list[dict[str, Any]]:
        """A machine that is slow to answer leaves the patches unchecked."""
        seen = stack.status("missing.yaml", "--wait", "60", code=2)["stacks"]
        return seen if seen[0]["patches_checked"] else []

    real, missing = wait(complete, deadline=120, what="all versions")
    assert (real["health"], real["patches"], missing["health"]) == ("healthy", [], "unknown")
    assert len(real["postgresql"]) == 1
    (cluster,) = real["clusters"]
    assert (cluster["leader"], cluster["backups"]) == (stack.leader(), "taken")
    assert datetime.fromisoformat(cluster["newest_backup"]) <= datetime.now(UTC)
