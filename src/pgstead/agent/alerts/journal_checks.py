"""The checks of a server that need its journal, for programs on its own machine."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime, timezone

from pgstead.agent.alerts.checks import CheckedServer
from pgstead.agent.alerts.finding import Finding
from pgstead.agent.alerts.problems import missing_slots
from pgstead.agent.postgres.log_lines import refused_slots
from pgstead.agent.services.states import journal_of


def journal_findings(
    server: CheckedServer, unit: str | None, lost: Collection[str] = ()
) -> Iterator[Finding]:
    """`unit` writes the server's log. The `lost` slots are reported elsewhere."""
    if unit and not server.facts["standby"]:
        refused = refused_slots(journal_of(unit), datetime.now(timezone.utc))
        missing = refused.difference(lost, (slot["name"] for slot in server.facts["slots"]))
        yield from (finding.on(server.machine) for finding in missing_slots(missing))
