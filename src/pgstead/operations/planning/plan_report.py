"""A plan with everything else that `pgstead plan` reports."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pgstead.clusters.losses import Loss
from pgstead.engine.plan import Plan
from pgstead.modules.tuning.servers import Tuned
from pgstead.operations.availability.agents import obstacles
from pgstead.operations.common.results import Footprint
from pgstead.operations.etcd import recreation as etcd_recreation
from pgstead.operations.planning.plan import footprint, host_losses, requests
from pgstead.operations.planning.tuning import offers, tunings
from pgstead.operations.rotation import with_rotation
from pgstead.operations.session import Session
from pgstead.operations.sites.other_site import with_other_site
from pgstead.operations.status import older_versions


@dataclass(frozen=True, slots=True)
class PlanReport:
    """`requests` counts the calls of a cloud's API. The last three fields hold sentences."""

    plan: Plan
    uses: Footprint | None
    requests: int | None
    losses: Sequence[Loss]
    tunings: Sequence[Tuned]
    older_versions: Sequence[str]
    fast_failover_obstacles: Sequence[str]
    tuning_offers: Sequence[str]


def as_shown(session: Session, plan: Plan) -> Plan:
    """The plan with the changes that `up` makes beside those of the stack's own resources."""
    own = with_rotation(session, etcd_recreation.with_restarts(session, plan))
    return with_other_site(session, own)


def report(session: Session, plan: Plan) -> PlanReport:
    return PlanReport(
        plan,
        footprint(session),
        requests(session),
        host_losses(session),
        tunings(session),
        older_versions(session),
        obstacles(session),
        tuple(offers(session)),
    )
