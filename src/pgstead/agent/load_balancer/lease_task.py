"""The task `lease`: tells the load balancers for how long this member is sure to lead.

They then keep it while its Patroni's API does not answer (`grace.lua`). The end of the lease is
given by each load balancer's own clock, which is read first. So no delay can make it longer.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import WebLink
from pgstead.agent.failover.cluster import stored_json

_ROUND_SECONDS = 3.0
_ANSWER_SECONDS = 2.0
_LEADING = ("primary", "standby_leader")


@task("lease")
def run_lease(agent: Agent, settings: Mapping[str, Any]) -> None:
    member = agent.member
    balancers = [WebLink(endpoint, member.tls) for endpoint in settings["balancers"]]
    with closing(agent.etcd(patient=True)) as etcd:
        while True:
            with suppress(OSError):  # `status` and the alerts name what is down
                for balancer in balancers if _may_lead(agent, etcd) else ():
                    with suppress(OSError):
                        _prove(balancer, etcd, member)
            agent.pause(_ROUND_SECONDS)


def _may_lead(agent: Agent, etcd: Etcd) -> bool:
    if agent.is_settled:
        return not agent.is_settled_standby
    return bool(_own_lease(etcd, agent.member))


def _own_lease(etcd: Etcd, member: LocalMember) -> int:
    """The lease of the leader key if this member has it; else 0."""
    leader = etcd.read("leader").get("leader")
    return leader.lease if leader and leader.value == member.name else 0


def _prove(balancer: WebLink, etcd: Etcd, member: LocalMember) -> None:
    """A load balancer tells its clock only while no member passes its checks."""
    _, clock = balancer.request("GET", "/lease", timeout=_ANSWER_SECONDS)
    if not isinstance(clock, int) or not (lease := _own_lease(etcd, member)):
        return
    key = f"members/{member.name}"
    told = stored_json(etcd.read(key), key) or {}
    if told.get("role") in _LEADING and told.get("state") == "running":
        end = clock + etcd.seconds_left(lease)
        balancer.request("POST", f"/lease?{member.address},{end}", timeout=_ANSWER_SECONDS)
