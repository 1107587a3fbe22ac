"""Keep every acknowledged commit on a standby while another standby's data goes.

One standby's acknowledgement is enough for a commit, so the others may lag by any amount.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from types import MappingProxyType

from pgstead.agent.common.units import format_size
from pgstead.agent.failover.cluster import switch_text
from pgstead.agent.rebuild.standby_copies import FLUSHED_QUERY, STALLED_SECONDS, CatchUp
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.engine.resource import EVERY_SERVICE, Step, Steps
from pgstead.errors import ClientError, NotReady
from pgstead.membership import PatroniMember, is_following
from pgstead.reach.work import LONGEST
from pgstead.waiting import wait


class StandbyCopies:
    """Waits until a standby that stays has what the member `leaving` may have acknowledged.

    `former` are the members that have left the stack file, by name; one of them may still lead.
    A member that stays in the file is being replaced, which may be the repair that the cluster
    needs. So that waits only if there is a leader, and another standby streams from it.
    """

    def __init__(
        self,
        scope: PatroniScope,
        leaving: str,
        former: Mapping[str, PatroniMember] = MappingProxyType({}),
    ) -> None:
        self._staying = {scope.members[machine].name for machine in scope.may_lead} - {leaving}
        self._scope = replace(scope, members={**scope.members, **former})
        self._leaving, self._returns = leaving, scope.machine_of(leaving) is not None
        self._what = f"another standby to have all commits that {leaving} has acknowledged"
        self._reason = ""

    def around(self, removal: Steps) -> Steps:
        """The steps that remove its machine, with a wait before its stop and another after it.

        The first keeps commits from stalling. The second covers what it has acknowledged since.
        """
        yield from self.steps()
        for step in removal:
            yield step
            if step.stops == EVERY_SERVICE:
                yield from self.steps()

    def steps(self) -> Steps:
        """Until another standby that may lead has flushed all WAL that the leader has now."""
        if len(self._staying) < 2 or not self._is_strict():  # noqa: PLR2004 - a leader and a standby
            return
        catch_up = CatchUp(self._staying)
        missing = self._missing(catch_up)
        if missing and not (self._returns and missing == math.inf):
            yield Step(f"wait for {self._what}", lambda: self._wait(catch_up))

    def _is_strict(self) -> bool:
        config = patroni_view.config(self._scope) or self._scope.first.settings
        switches = (config.get("synchronous_mode"), config.get("synchronous_mode_strict"))
        return "off" not in map(switch_text, switches) and not is_following(config)

    def _wait(self, catch_up: CatchUp) -> None:
        """Raises `NotReady` once there is no progress."""
        least, progress_at = math.inf, time.monotonic()

        def has_caught_up() -> bool:
            nonlocal least, progress_at
            missing, now = self._missing(catch_up), time.monotonic()
            if missing < least:
                least, progress_at = missing, now
            elif now - progress_at > STALLED_SECONDS:
                raise NotReady(
                    f"no progress in {STALLED_SECONDS:g} s waiting for {self._what}:"
                    f" {self._reason}",
                    hint=f"the data of {self._leaving} is unchanged; see `pgstead status`, and run"
                    " the command again when a standby has caught up",
                )
            return not missing

        wait(
            has_caught_up,
            deadline=LONGEST,
            what=self._what,
            error=lambda: self._reason,
            interval=(0.1, 1.0),
        )

    def _missing(self, catch_up: CatchUp) -> float:
        """Bytes to wait for; infinite without a leader, or without a standby that streams."""
        scope, missing, self._reason = self._scope, None, "no leader answers"
        if machine := scope.machine_of(patroni_view.leader(scope) or ""):
            leader = scope.members[machine]
            with suppress(ClientError, NotReady), as_superuser(scope, leader) as server:
                missing = catch_up.missing(server.rows(FLUSHED_QUERY))
                self._reason = "no other standby streams"
        if missing is None:
            return math.inf
        self._reason = f"the furthest lacks {format_size(missing)} of WAL"
        return missing
