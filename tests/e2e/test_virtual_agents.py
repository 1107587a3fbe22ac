"""The agents' failover on the fewest virtual machines that can have one."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.clusters.groups import group
from pgstead.drills.agents import DrilledAgents
from pgstead.drills.cluster import scope_of
from pgstead.image.cache import usual_image
from pgstead.waiting import wait
from support.changed_image import PATRONI_FIRST, changed_image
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


@pytest.fixture
def up(folder: Path) -> Iterator[Lab]:
    cluster = small_cluster()
    cluster["etcd"]["members"] = 1
    cluster["load_balancer"] = {"members": 0}
    cluster["timings"] |= {"ttl": 90, "retry_timeout": 30}
    waits = {"boot_deadline": BOOT_SECONDS, "cloud_init_deadline": BOOT_SECONDS}
    with ground() as daemon, lab(daemon, folder, "vma") as made:
        made.stack.deadline = 2 * BOOT_SECONDS
        where = platform(changed_image(usual_image(say=print).image, folder, PATRONI_FIRST)) | waits
        made.write({"name": made.stack.name, "platform": where, "cluster": cluster})
        made.stack.up()
        yield made


def test_the_agents_fail_over_from_a_lost_machine_and_no_row_is_lost(up: Lab) -> None:
    wait(lambda: _agents_are_ready(up), deadline=LATE, what="the agents", interval=(5, 10))
    dsn = f"{up.stack.dsn()}&tcp_user_timeout=20000&keepalives_idle=10&keepalives_interval=5"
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
