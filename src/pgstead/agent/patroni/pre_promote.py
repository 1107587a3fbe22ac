"""pre_promote.py SETTINGS: what Patroni runs before it promotes its server.

It waits for the promotion guard, skips the timelines that are taken, and gives up the guarded slots
of which it has no copy. Patroni promotes only after exit code 0.

Where something is left to do after the promotion, it starts itself again with `TIMELINE [reload]`.
"""

from __future__ import annotations

import json
import math
import os
import sys
import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from pgstead.agent.common.process import start_program
from pgstead.agent.common.wait import ask_all, wait_for_zero, wait_until
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import LocalMember, member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.etcd_loss import run_while_etcd_answers
from pgstead.agent.failover.guard import PromotionGuard, PromotionRefused, require_a_standby
from pgstead.agent.failover.proof import Roster, roster_from
from pgstead.agent.failover.wal_reports import END_READERS, read_wal_report, wal_session
from pgstead.agent.patroni.lost_slots import BY_FAILOVER, give_up_slots, guarded
from pgstead.agent.patroni.skipped_timelines import newest_history, skip_timelines, stop_streaming

_STALLED_SECONDS = 60
"""`after_promotion` leaves a member alone once its replay has not advanced for so long."""


def before_promotion(
    member: LocalMember,
    roster: Roster,
    guard: PromotionGuard | None = None,
    program: Sequence[str] = (),
) -> None:
    """`program` are this one's file and its settings. Raises `PromotionRefused` and `OSError`."""
    guard = guard or PromotionGuard(member, roster)
    run_while_etcd_answers(member, guard.wait_for_proof)
    patched = bool(guard.timeline) and require_a_standby(member, roster)
    try:
        _give_up_missing_slots(member)
    except Exception as error:  # noqa: BLE001 - no reason to prevent the promotion
        print(f"cannot check the replication slots: {error}", file=sys.stderr)
    if patched or guard.backlog:
        argv = [
            sys.executable,
            "-IS",
            *(program or sys.argv),
            str(guard.timeline),
            *["reload"] * patched,
        ]
        start_program(argv, stdout=None, stderr=None)
    try:
        stop_streaming(member.data)
        skip_timelines(member.data, guard.number - 1)
    except Exception as error:  # noqa: BLE001 - as above
        print(f"cannot skip timelines: {error}", file=sys.stderr)
    if newest_history(member.data) >= guard.number:
        raise PromotionRefused("another member was promoted meanwhile")


def _give_up_missing_slots(member: LocalMember) -> None:
    def lacks(name: str) -> bool:
        return not os.path.isdir(f"{member.data}/pg_replslot/{name}")

    with open(f"{member.data}/patroni.dynamic.json", encoding="utf-8") as file:
        slots = guarded(json.load(file))
    api = (str(member.api), member.tls.ca, member.tls.certificate or "", member.tls.key or "")
    if any(map(lacks, slots)) and (outcome := give_up_slots(lacks, BY_FAILOVER, *api)):
        print(outcome, file=sys.stderr)


def after_promotion(member: LocalMember, roster: Roster, timeline: int, *, reload: bool) -> None:
    """End the readers that hold up a member, until it is promoted or on the new timeline.

    With `reload`, Patroni then adopts the setting that `require_a_standby` has added.
    """

    def clear_the_way(name: str) -> None:
        address = None if name == member.name else roster.addresses[name]
        with suppress(SqlError), closing(wal_session(member, address)) as session:

            def unreplayed() -> int:
                session.rows(END_READERS)
                report = read_wal_report(session)
                is_done = report.primary or (address and report.end.timeline >= timeline)
                return 0 if is_done else report.backlog + 1

            wait_for_zero(unreplayed, _STALLED_SECONDS)
        if reload and address is None:
            web_request(f"{member.api}/reload", member.tls, "POST", {})

    ask_all(clear_the_way, list({*roster.addresses, member.name}), 24 * 3600)


def _start_over_on_change(file: str, content: bytes) -> None:
    """The guard may wait for long, and `up` may bring it new passwords or members meanwhile."""
    if wait_until(lambda: Path(file).read_bytes() != content, math.inf, 1.0):
        os.execv(sys.executable, [sys.executable, "-IS", *sys.argv])  # noqa: S606 - this program


def run_pre_promote(file: str, *argv: str) -> int:
    content = Path(file).read_bytes()
    settings = json.loads(content)
    member, roster = member_from(settings["member"]), roster_from(settings["roster"])
    if argv:
        after_promotion(member, roster, int(argv[0]), reload="reload" in argv)
        return 0
    threading.Thread(target=_start_over_on_change, args=(file, content), daemon=True).start()
    try:
        before_promotion(member, roster)
    except (PromotionRefused, OSError) as error:
        print(f"promotion guard: {member.name} is not promoted: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    os._exit(run_pre_promote(*sys.argv[1:]))  # threads may be waiting in libpq
