"""The etcd member of OpenStack, as processes here: its root has a certificate and no password."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.etcd_root import etcdctl, keep
from support.members import mains
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

MEMBERS = ("etcd-1", "etcd-2")


def module(name: str, members: tuple[str, ...] = MEMBERS) -> dict[str, Any]:
    return {
        "source": "openstack-etcd-server",
        "name": name,
        "namespace": "dev",
        "image_id": "ubuntu",
        "flavor_id": "micro",
        "network_port": {"network_id": "internal"},
        "keypair_name": "mine",
        "key_length": None,
        "initial_cluster": [{"name": each, "ip": f"${{modules.{each}.ip}}"} for each in members],
        "ca": "etcd",
        "bootstrap_authentication": name == MEMBERS[0],
    }


def modules(*names: str) -> dict[str, Any]:
    made = {name: module(name, names) for name in names}
    return {"certificate_authorities": {"etcd": {}}, "modules": made}


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-openstack-etcd") as made:
        made.write(**modules(*MEMBERS))
        made.up()
        keep(made, MEMBERS[0])
        yield made


def test_members_backup_and_restore_work_with_roots_certificate(stack: Stack) -> None:
    root_is_reached_by_its_certificate_and_nobody_else_is_root(stack)
    members_come_and_go_although_root_has_no_password(stack)
    a_deleted_key_comes_back_although_root_has_no_password(stack)


def root_is_reached_by_its_certificate_and_nobody_else_is_root(stack: Stack) -> None:
    users = etcdctl(stack, "user", "list")
    assert users.stdout.split() == ["pgstead-operator", "root"], users.stderr
    assert etcdctl(stack, "put", "/a", "b").returncode == 0
    members = stack.machine("etcd-2-dev") / "etc/etcd/tls/server.crt"
    refused = etcdctl(stack, "put", "/a", "c", cert=members)
    assert "permission denied" in refused.stderr
    assert stack.plan() == {}


def members_come_and_go_although_root_has_no_password(stack: Stack) -> None:
    stack.write(**modules(*MEMBERS, "etcd-3"))
    stack.up()
    members = etcdctl(stack, "member", "list").stdout
    assert "etcd-3-dev" in members
    assert "true" not in members.replace("started", "")  # none is a learner any more
    stack.write(**modules(*MEMBERS))
    stack.up()
    members = etcdctl(stack, "member", "list").stdout
    assert "etcd-3-dev" not in members
    assert "etcd-2-dev" in members
    assert stack.plan() == {}


def a_deleted_key_comes_back_although_root_has_no_password(stack: Stack) -> None:
    before = {name: mains(stack, f"{name}-dev", "etcd") for name in MEMBERS}
    stack.write(**modules(*MEMBERS), backup={})
    stack.up()
    assert {name: mains(stack, f"{name}-dev", "etcd") for name in MEMBERS} == before
    assert etcdctl(stack, "put", "/kept", "here").returncode == 0
    stack.run("backup", str(stack.file))
    assert etcdctl(stack, "del", "/kept").returncode == 0
    stack.run("etcd", "restore", str(stack.file), "--latest", "--yes")
    assert etcdctl(stack, "get", "/kept").stdout.split() == ["/kept", "here"]
    assert stack.plan() == {}
