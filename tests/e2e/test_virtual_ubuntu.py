"""Two members on virtual machines that have Debian with Ubuntu's known traits."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.image.cache import usual_image
from pgstead.waiting import wait
from support.changed_image import changed_image
from support.ledger import writing
from support.ubuntu import ADMIN, LIKE_UBUNTU
from support.virtual import PATIENT, Lab, goes_on, ground, lab, platform, small_cluster, why_not

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.timeout(5400),
]

BOOT_SECONDS = 2400
MEMBERS = ("postgres-1", "postgres-2")

WATCHDOG_STATE = ("cat", "/sys/class/watchdog/watchdog0/state")

MISSING = "its watchdog does not work: /dev/watchdog is missing"

AS_AFTER_A_BOOT_WITHOUT_THE_DROP_IN = """
set -eu
rm /etc/systemd/system/patroni.service.d/pgstead-watchdog.conf
systemctl daemon-reload
systemctl stop patroni
modprobe --remove softdog
systemctl start patroni
"""


@pytest.fixture
def up(folder: Path) -> Iterator[Lab]:
    cluster = small_cluster()
    cluster["postgres"] |= {"members": len(MEMBERS), "synchronous": {"strict": False}}
    cluster["etcd"]["members"] = 1
    cluster["load_balancer"] = {"members": 0}
    cluster["timings"] |= {"ttl": 90, "retry_timeout": 30}
    where = platform(changed_image(usual_image(say=print).image, folder, LIKE_UBUNTU))
    where |= {"boot_deadline": BOOT_SECONDS, "cloud_init_deadline": BOOT_SECONDS}
    where["admin"] = {"user": ADMIN}
    with ground() as daemon, lab(daemon, folder, "vmu") as made:
        made.user, made.stack.deadline = ADMIN, 2 * BOOT_SECONDS
        made.write({"name": made.stack.name, "platform": where, "cluster": cluster})
        made.stack.up()
        yield made


def test_members_with_the_traits_of_ubuntu(up: Lab) -> None:
    the_first_user_has_the_group_of_the_image(up)
    leader, standby = leader_and_standby(up)
    assert up.says(leader, *WATCHDOG_STATE) == "active"
    assert up.says(standby, *WATCHDOG_STATE) == "inactive"
    reboot(up, standby)
    assert leader_and_standby(up) == (leader, standby)
    a_failover_goes_to_the_rebooted_member(up, leader, standby)
    a_member_without_a_watchdog_is_named(up, standby)
    up_repairs_it_without_a_restart(up, standby)


def leader_and_standby(up: Lab) -> tuple[str, str]:
    up.stack.becomes_whole(BOOT_SECONDS)
    roles = up.roles()
    leader, standby = sorted(MEMBERS, key=lambda machine: roles[machine] != "leader")
    return leader, standby


def the_first_user_has_the_group_of_the_image(up: Lab) -> None:
    assert up.says("etcd-1", "id", "--group", ADMIN) == "800"


def reboot(up: Lab, machine: str) -> None:
    up.says(machine, "sync")
    up.virsh("destroy", machine)
    up.virsh("start", machine)


def a_failover_goes_to_the_rebooted_member(up: Lab, leader: str, standby: str) -> None:
    refused = up.says(standby, "journalctl", "--boot", "--identifier=systemd-modules-load")
    assert "'softdog' is deny-listed" in refused
    dsn = f"{up.stack.dsn()}&tcp_user_timeout=20000&keepalives_idle=10&keepalives_interval=5"
    with up.daemon.network(), writing(dsn, PATIENT) as ledger:
        goes_on(ledger)
        up.virsh("destroy", leader)
        goes_on(ledger)
    assert up.says(standby, *WATCHDOG_STATE) == "active"


def await_problem(up: Lab, words: str) -> None:
    problems: list[str] = []

    def is_reported() -> bool:
        problems[:] = up.stack.status()["problems"]
        return any(words in problem for problem in problems)

    wait(is_reported, deadline=600, what=words, error=lambda: str(problems), interval=(5, 10))


def a_member_without_a_watchdog_is_named(up: Lab, member: str) -> None:
    up.says(member, "sh", "-c", AS_AFTER_A_BOOT_WITHOUT_THE_DROP_IN)
    named = f"{member} could not take over as the leader: {MISSING}"
    await_problem(up, named)
    assert named in " ".join(up.says(member, "sh", "-c", "pgstead-host || true").split())


def up_repairs_it_without_a_restart(up: Lab, member: str) -> None:
    def of_patroni(name: str) -> str:
        return up.says(member, "systemctl", "show", f"--property={name}", "patroni")

    before = of_patroni("InvocationID")
    up.stack.up()
    up.stack.becomes_whole(600)
    assert of_patroni("InvocationID") == before
    assert "pgstead/watchdog" in of_patroni("ExecStartPre")
    assert up.plan() == {}
