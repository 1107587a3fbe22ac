"""The quickstart's cluster, in its short form, on seven virtual machines that really boot.

Emulation only. One `up` brings it up; then a member's machine is replaced around its data.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.image.cache import usual_image
from support.ledger import writing
from support.virtual import (
    LATE,
    PASSWORD,
    PATIENT,
    Lab,
    goes_on,
    ground,
    lab,
    platform,
    small_cluster,
    why_not,
)

PROCESSORS = 4
"""On two of a slow host its machines took half an hour, and answered later than any deadline."""

FEW = len(os.sched_getaffinity(0)) < PROCESSORS

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.skipif(FEW, reason=f"seven emulated machines take {PROCESSORS} processors"),
    pytest.mark.timeout(3600),  # of which the first test has `up`: seven machines boot at once
]

BOOT_SECONDS = 2400

MACHINES = {
    *(f"etcd-{number}" for number in (1, 2, 3)),
    *(f"postgres-{number}" for number in (1, 2, 3)),
    "load-balancer-1",
}
REPLACED = "etcd-2"
MAC = "52:54:00:99:00:23"


def document(made: Lab, image: Path) -> dict[str, Any]:
    """The stack file; authority and one password are given, so that tests have them, too."""
    pair = {"certificate": made.authority.certificate, "key": made.authority.key}
    waits = {"boot_deadline": BOOT_SECONDS, "cloud_init_deadline": BOOT_SECONDS}
    return {
        "name": made.stack.name,
        "platform": {**platform(image), **waits},
        "certificate_authorities": {made.stack.name: pair},
        "passwords": {"etcd-root": {"value": f"{PASSWORD}-root"}},
        "cluster": small_cluster(),
    }


@pytest.fixture(scope="module")
def up(folder: Path) -> Iterator[Lab]:
    """The cluster, up."""
    with ground() as daemon, lab(daemon, folder, "vmc") as made:
        made.stack.deadline = BOOT_SECONDS
        made.write(document(made, usual_image(say=print).image))
        made.stack.up()
        yield made


def test_one_up_brings_up_seven_machines_and_leaves_nothing_to_do(up: Lab) -> None:
    assert set(up.virsh("list", "--name").split()) == MACHINES
    assert up.plan() == {}
    assert list(up.roles().values()).count("leader") == 1


def test_a_replaced_member_keeps_its_data_and_its_seat(up: Lab) -> None:
    """One machine alone is changed, in the modules that `expand` says the cluster stands for."""
    seats, disks = _seats(up), _data_disks(up)
    up.says(REPLACED, "touch", "/var/lib/etcd/of-the-kept-disk", "/root/of-the-old-system")
    network = {"network_name": "lab", "ip": up.address(REPLACED), "mac": MAC}
    up.write(yaml.safe_load(up.stack.run("expand", str(up.stack.file)).stdout))
    up.change(REPLACED, libvirt_network=network)
    pending = {address: change["action"] for address, change in up.plan().items()}
    assert pending == {f"machine.{REPLACED}": "replace"}
    with up.daemon.network(), writing(up.stack.dsn(), PATIENT) as ledger:
        up.stack.up()
        goes_on(ledger)
    assert up.plan() == {}
    up.stack.becomes_whole(LATE)
    assert MAC in up.virsh("dumpxml", REPLACED)
    assert "of-the-old-system" not in up.says(REPLACED, "ls", "/root")
    assert "of-the-kept-disk" in up.says(REPLACED, "ls", "/var/lib/etcd")
    assert _seats(up) == seats
    assert _data_disks(up) == disks
    assert not [name for name in up.volumes() if name.endswith(".iso")]


def _seats(up: Lab) -> str:
    """The members of etcd, with their ids."""
    own = up.stack.json("certificate", str(up.stack.file), "--operator", "--overwrite")
    words = (f"--cert={own['certificate']}", f"--key={own['key']}", f"--user=root:{PASSWORD}-root")
    listed = up.etcdctl(*words, "member", "list", ca=Path(own["ca"]))
    assert listed.returncode == 0, listed.stderr
    return "\n".join(sorted(listed.stdout.splitlines()))


def _data_disks(up: Lab) -> set[str]:
    return {name for name in up.volumes() if "-data-" in name}


def test_destroy_with_data_leaves_nothing(up: Lab) -> None:
    up.stack.run("destroy", str(up.stack.file), "--yes", "--delete-data")
    assert up.volumes() == set()
    assert up.virsh("list", "--all", "--name").split() == []
    assert up.virsh("net-list", "--all", "--name").split() == []
