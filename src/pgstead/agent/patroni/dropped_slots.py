"""The agent's task that gives up each guarded slot that is dropped on the primary.

Patroni may be quicker to recreate it, so a slot is known by its folder, which is held open. The new
one is then dropped by Patroni, or reported by `status` if its subscriber has come back.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.patroni.lost_slots import BY_DROP, give_up_slots

_HELD_SLOTS: dict[str, int] = {}
"""The open folders of the slots, by name. After a failure of the task, it closes them."""


@task("lost-slots")
def run_lost_slots(agent: Agent, _settings: Mapping[str, Any]) -> None:
    member, held = agent.member, _HELD_SLOTS
    api = map(str, (member.api, member.tls.ca, member.tls.certificate, member.tls.key))
    way, slots, server = list(api), f"{member.data}/pg_replslot", ""
    while True:
        before, server = server, _primary_postmaster(member.data)
        dropped = {name for name, folder in held.items() if not os.fstat(folder).st_nlink}
        try:
            same = dropped and server and server == before
            if same and (said := give_up_slots(dropped.__contains__, BY_DROP, *way)):
                agent.event("seen", said)
        except (OSError, ValueError) as error:
            agent.log(f"cannot tell Patroni of a dropped slot: {error}")
            agent.pause(2)
            continue
        for name in dropped if server == before else list(held):
            os.close(held.pop(name))
        with suppress(OSError):
            for name in set(os.listdir(slots)) - held.keys() if server else ():
                if not name.endswith(".tmp"):
                    held[name] = os.open(f"{slots}/{name}", os.O_RDONLY)
        agent.pause(1.0 if agent.is_settled_standby else 0.25)


def _primary_postmaster(data: str) -> str:
    """The process and the start time of the server, if it is a primary."""
    postmaster = read_postmaster(data)
    is_primary = postmaster.pid and not os.path.exists(f"{data}/standby.signal")
    return f"{postmaster.pid} {postmaster.started}" if is_primary else ""
