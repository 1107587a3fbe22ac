"""Three hosts send their own alerts, with no process of pgstead outside them.

with webhook(GATEWAY) as hook:  # inside the lab
    cluster.write(wanted, platform=platform, alerts=alerts_to(hook))
"""

from __future__ import annotations

from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.stack import Stack
from support.webhook import Hook


def alerts_to(hook: Hook) -> dict[str, str]:
    """The stack file's key."""
    return {"webhook": f"{hook.url}/a-secret-token", "heartbeat": f"{hook.url}/still-alive"}


def lost_hosts_are_told_once(lab: Lab, cluster: Stack, hook: Hook) -> None:
    """The leader's host loses its power, then the new leader's. Both are back at the end.

    It takes two minutes, and the time of the hosts' return.
    """
    old = cluster.leader()
    first, number = lab.hosts[f"db{old[-1]}"], old[-1]
    hook.posted.clear()

    def lines(kind: str) -> list[str]:
        texts = (one["text"] for one in list(hook.posted) if one["alert"] == kind)
        return [line for text in texts for line in text.splitlines()]

    def count(kind: str, words: str) -> int:
        return sum(words in one for one in lines(kind))

    def arrives(kind: str, words: str) -> None:
        wait(
            lambda: count(kind, words) > 0,
            deadline=300,
            what=f"an alert with {words!r}",
            error=lambda: str(hook.posted),
            interval=(1, 1),
        )

    lost = f"{old}, etcd-{number}, load-balancer-{number}: host db{number} does not answer"
    first.power_off()
    arrives("event", f"deposed the leader {old}")
    hook.called.clear()
    arrives("problem", lost)
    wait(lambda: bool(hook.called), deadline=120, what="a heartbeat", interval=(1, 1))
    second = lab.hosts[f"db{cluster.leader()[-1]}"]
    second.power_off()
    arrives("problem", "etcd has no quorum")
    for host in (first, second):
        host.power_on()
    arrives("over", "etcd has no quorum")
    cluster.becomes_whole(400)
    for words in (lost, f"etcd-{number}", "etcd has no quorum"):
        assert count("problem", words) == 1, hook.posted
    assert count("over", "etcd has no quorum") == 1, hook.posted
    assert count("event", f"deposed the leader {old}") == 1, hook.posted
