"""What the members' schedules tell each other about checks, through etcd (`turns.py`)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.daemon.keys import BACKUP_CHECK_KEYS
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.patroni.skipped_timelines import taken_timeline


class PeerExchange:
    """For one repository. While etcd does not answer, the others are as they were last seen."""

    def __init__(self, agent: Agent, repository: str) -> None:
        self.agent, self.prefix = agent, f"{BACKUP_CHECK_KEYS}{repository}/"
        self.etcd = agent.etcd() if agent.member.etcd else None
        self.seen: dict[str, Any] = {}

    def read(self) -> dict[str, Any]:
        """For a look's request, which is a command line: so with the newest records only."""
        with suppress(OSError, ValueError):
            keys = self.etcd.read(self.prefix) if self.etcd else {}
            self.seen = {key[len(self.prefix) :]: json.loads(keys[key].value) for key in keys}
        member = self.agent.member.name
        peers = {name: dict(facts) for name, facts in self.seen.items() if name != member and facts}
        records = [item for peer in peers.values() for item in peer.pop("records").items()]
        records.sort(key=lambda item: item[1].get("at", 0))
        return {"member": member, "peers": peers, "records": dict(records)}

    def have_news(self) -> bool:
        """Whether anything has changed since the last `read`."""
        before = self.seen
        self.read()
        return self.seen != before

    def share(self, facts: Mapping[str, Any]) -> None:
        """They last as long as the agent's lease."""
        member, lease = self.agent.member.name, self.agent.lease
        if self.etcd and lease and facts != self.seen.get(member, {}):
            key = self.prefix + member
            with suppress(OSError):
                self.etcd.write({key: json.dumps(facts)}, leases={key: lease})

    def reserve_timelines(self, last: int) -> bool:
        """Keep promotions from taking a number up to `last`. Returns whether this member leads."""
        if not self.etcd:
            return True
        with suppress(OSError, KeyError):
            keys = self.etcd.read()
            key, taken = taken_timeline(keys)
            if taken < last:
                revision = keys[key].revision if taken else 0
                self.etcd.write({key: str(last)}, unchanged={key: revision})
            return keys["leader"].value == self.agent.member.name
        return False
