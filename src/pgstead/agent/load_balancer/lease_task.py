"""The task `lease`: tells the load balancers for how long the leader is sure to lead.

They then keep it while its Patroni's API does not answer (`grace.lua`). The end of the lease is
given by each load balancer's own clock, which is read first. So no delay can make it longer. The
standbys' agents do that too, since that of a busy leader may be as slow as its Patroni.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import LEADING_ROLES
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import WebLink
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import etcd_view

_ROUND_SECONDS = 3.0
_ANSWER_SECONDS = 2.0


@task("lease")
def run_lease(agent: Agent, settings: Mapping[str, Any]) -> None:
    balancers = [WebLink(endpoint, agent.member.tls) for endpoint in settings["balancers"]]
    with closing(agent.etcd(patient=True)) as etcd:
        while True:
            for balancer in () if agent.is_settled_standby else balancers:
                with suppress(OSError):  # `status` and the alerts name what is down
                    _prove(balancer, etcd)
            agent.pause(_ROUND_SECONDS)


def _prove(balancer: WebLink, etcd: Etcd) -> None:
    """A load balancer tells its clock only while no member passes its checks."""
    _, clock = balancer.request("GET", "/lease", timeout=_ANSWER_SECONDS)
    if not isinstance(clock, int):
        return
    view = etcd_view(etcd.read())
    key, told = view.cluster.leader, stored_json(view.keys, f"members/{view.leader}") or {}
    if key and told.get("role") in LEADING_ROLES and told.get("state") == "running":
        end = clock + etcd.seconds_left(key.lease)
        balancer.request("POST", f"/lease?{view.address},{end}", timeout=_ANSWER_SECONDS)
