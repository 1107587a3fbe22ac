"""Failovers on the fewest virtual machines that can have one: Patroni's own, and the agents'."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.clusters.groups import group
from pgstead.drills.agents import DrilledAgents
from pgstead.drills.cluster import scope_of
from pgstead.image.cache import usual_image
from pgstead.waiting import wait
from support.ledger import writing
from support.members import session_of
from support.stack import QUICKSTART
from support.virtual import (
    LATE,
    PATIENT,
    Lab,
    goes_on,
    ground,
    lab,
    platform,
    small_cluster,
    why_not,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.timeout(5400),
]

BOOT_SECONDS = 2400
KEEPALIVES = "tcp_user_timeout=20000&keepalives_idle=10&keepalives_interval=5"


@pytest.fixture
def hypervisor(folder: Path) -> Iterator[Lab]:
    with ground() as daemon, lab(daemon, folder, "vmf") as made:
        made.stack.deadline = 2 * BOOT_SECONDS
        yield made


def started(hypervisor: Lab, *, load_balancers: int, **postgres: Any) -> Lab:
    cluster = small_cluster()
    cluster["postgres"] |= postgres
    cluster["etcd"]["members"] = 1
    cluster["load_balancer"]["members"] = load_balancers
    cluster["timings"] |= {"ttl": 90, "retry_timeout": 30}
    settings = platform(usual_image(say=print).image)
    settings |= {"boot_deadline": BOOT_SECONDS, "cloud_init_deadline": BOOT_SECONDS}
    hypervisor.write({"name": hypervisor.stack.name, "platform": settings, "cluster": cluster})
    hypervisor.stack.up()
    return hypervisor


def test_the_smallest_cluster_takes_writes_before_and_after_its_leader_is_powered_off(
    hypervisor: Lab,
) -> None:
    up = started(hypervisor, load_balancers=1, members=2, synchronous={"strict": False})
    dsn = f"{up.stack.dsn()}&{KEEPALIVES}"
    assert psycopg.conninfo.conninfo_to_dict(dsn)["host"] == up.address("load-balancer-1")
    lost = next(machine for machine, role in up.roles().items() if role == "leader")
    with up.daemon.network(), writing(dsn, PATIENT) as ledger:
        goes_on(ledger)
        up.virsh("destroy", lost)
        goes_on(ledger)
    assert up.virsh("domstate", lost).strip() == "shut off"


def test_the_agents_fail_over_from_a_lost_machine_and_no_row_is_lost(hypervisor: Lab) -> None:
    up = started(hypervisor, load_balancers=0)
    wait(lambda: _agents_are_ready(up), deadline=LATE, what="the agents", interval=(5, 10))
    dsn = f"{up.stack.dsn()}&{KEEPALIVES}"
    lost = next(machine for machine, role in up.roles().items() if role == "leader")
    with up.daemon.network(), writing(dsn, PATIENT) as ledger:
        goes_on(ledger)
        up.virsh("destroy", lost)
        goes_on(ledger)
        assert up.virsh("domstate", lost).strip() == "shut off"
        deposed = f"deposed the leader {lost}"
        wait(lambda: deposed in str(_agents_did(up)), deadline=LATE, what=deposed, interval=(5, 10))
        up.stack.up()
        goes_on(ledger)
    assert up.plan() == {}
    roles = up.roles()
    assert len(roles) == QUICKSTART["postgres"]["members"]
    assert roles[lost] != "leader"


def _agents_are_ready(up: Lab) -> bool:
    members = up.stack.status("--wait", str(LATE))["members"]
    agents = [member["agent"] for member in members if member["agent"]]
    return [one["fast_failover"] for one in agents] == [True] * QUICKSTART["postgres"]["members"]


def _agents_did(up: Lab) -> list[str]:
    with session_of(up.stack) as session:
        groups = group(session.machines)
        agents = DrilledAgents(groups, scope_of(groups))
        return [text for _, text in agents.events(datetime.min.replace(tzinfo=UTC))]
