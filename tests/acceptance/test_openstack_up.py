"""Whole stacks by the command line on the real services.

Load balancers: nothing outside of them has to be reached, and guests are told all by their user
data, so that what does not run in the lab is not missed.
"""

from __future__ import annotations

import base64
import gzip
import io
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from pgstead.errors import Refused
from support.dummy_guest import cloud_configs
from support.macos import answer, on_macos
from support.openstack.faults import Fault
from support.openstack.lab import Lab
from support.openstack.project import NAME, Project, project_in
from support.openstack.services import PASSWORD
from support.stack import Stack, assert_no_crash, stack_in

pytest.importorskip("openstack")
pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(900),  # the cloud may have to be installed first
]

PLATFORM = {
    "kind": "openstack",
    "cloud": "member",
    "image": NAME,
    "flavor": NAME,
    "delivery": "user_data",
    "boot_from_volume": True,
}


@pytest.fixture(scope="module")
def project(openstack_lab: Lab) -> Iterator[Project]:
    with project_in(openstack_lab) as made:
        yield made


@pytest.fixture
def stack(project: Project, own_folder: Path) -> Iterator[Stack]:
    told = {"OS_CLIENT_CONFIG_FILE": str(project.lab.clouds_file)}
    with stack_in(own_folder, "t-openstack-up", environment=told) as made:
        yield made
    assert project.left() == {}


def balancers(count: int) -> dict[str, Any]:
    """What a stack file says of that many load balancers."""
    haproxy = {"members": [{"name": "postgres-1", "ip": "10.7.0.200"}]}
    names = [f"lb-{number + 1}" for number in range(count)]
    module = {"source": "postgres-load-balancer", "ca": "lb", "haproxy": haproxy}
    return {
        "platform": PLATFORM,
        "certificate_authorities": {"lb": {}},
        "modules": {name: {**module, "name": name} for name in names},
    }


def assert_whole(stack: Stack, project: Project, count: int) -> None:
    """Each machine is there once, with all that it has, and there is nothing else."""
    assert stack.plan() == {}
    left = project.left()
    expected = {"servers", "ports", "volumes"}
    assert {kind: len(left[kind]) for kind in expected} == dict.fromkeys(expected, count), left
    assert len(project.lab.guests) == count
    assert all(guest.is_on and guest.volumes for guest in project.lab.guests.values())


def paths_in(user_data: str) -> Iterator[str]:
    """Of the files that it writes, by themselves or from an archive."""
    for file in (one for part in cloud_configs(user_data) for one in part.get("write_files", ())):
        yield file["path"]
        if file["path"].endswith(".xz"):
            with tarfile.open(fileobj=io.BytesIO(base64.b64decode(file["content"]))) as archive:
                yield from (f"/{name}" for name in archive.getnames())


@contextmanager
def room_for(project: Project, machines: int) -> Iterator[None]:
    """Give the project quotas that so many machines fill exactly."""
    admin, owner = project.admin, project.member.current_project_id
    nova = {"instances": 1, "cores": 1, "ram": project.flavor.ram, "server_group_members": 1}
    services = (
        (admin.compute, f"/os-quota-sets/{owner}", "quota_set", nova),
        (
            admin.block_storage,
            f"/os-quota-sets/{owner}",
            "quota_set",
            {"volumes": 1, "gigabytes": 1},
        ),
        (admin.network, f"/quotas/{owner}", "quota", {"port": 1}),
    )
    with ExitStack() as restoring:
        for service, path, root, of_one in services:
            limits = {key: amount * machines for key, amount in of_one.items()}
            service.put(path, json={root: limits}).raise_for_status()
            restoring.callback(service.delete, path)
        yield


@pytest.mark.exhaustive
def test_a_stack_goes_up_is_seen_and_goes_without_a_trace(stack: Stack, project: Project) -> None:
    stack.write(**balancers(3))
    with room_for(project, 2):
        refusal = stack.run("up", str(stack.file), "--yes", code=Refused.exit_code).stderr
    assert refusal.count("3 needed, 2 of 2 free") == 6, refusal
    assert "memory in MiB: 192 needed, 128 of 128 free" in refusal
    assert project.left() == {}
    with room_for(project, 3):
        with project.lab.watching() as first:
            stack.up()
        assert_whole(stack, project, 3)
        stack.write(**balancers(4))
        report = stack.run("doctor", str(stack.file), code=1).stdout
    assert report.count("1 needed, 0 of 3 free") == 5, report
    assert "4 needed, 3 of 3 free" in report
    assert "security group" not in report, "what exists is not needed again"
    stack.write(**balancers(3))
    for guest in project.lab.guests.values():
        assert "/etc/haproxy/haproxy.cfg" in paths_in(gzip.decompress(guest.user_data).decode())
    assert any(one.method == "POST" and "/servers" in one.path for one in first)
    files = [file for file in stack.folder.rglob("*") if file.is_file()]
    assert files
    assert not [file for file in files if PASSWORD.encode() in file.read_bytes()]


@pytest.mark.exhaustive
def test_a_stack_goes_up_and_away_from_macos(stack: Stack, project: Project) -> None:
    stack.write(**balancers(2))
    with on_macos(stack) as mac:
        mac.run("doctor")
        answer(mac, "yes", "up")
        assert_whole(mac, project, 2)
        told = mac.run("status", code=None)  # nothing runs in the lab's guests
        assert "lb-2" in told.stdout, told.stderr
        answer(mac, "yes", "destroy", "--delete-data")
    stack.file.unlink()


DEATHS = {
    "cinder": Fault(method="POST", path="/volumes$", die=True),
    "nova": Fault(method="POST", path="/servers$", die=True),
}
"""Services that die while `up` asks them for something; each at each change: see `_killed`."""


@pytest.mark.exhaustive
def test_services_die_during_an_up_and_a_rerun_ends_it(stack: Stack, project: Project) -> None:
    lab = project.lab
    try:
        for count, (service, fault) in enumerate(DEATHS.items(), 1):
            stack.write(**balancers(count))  # one more, for which it is needed
            with lab.failing(service, fault):
                told = stack.run("up", str(stack.file), "--yes", code=1).stderr
            assert_no_crash(told)
            assert "hint" in told
            assert not lab.is_up(service), told
            lab.start(service)
    finally:
        for service in DEATHS:
            if not lab.is_up(service):
                lab.start(service)
    stack.up()
    assert_whole(stack, project, len(DEATHS))
