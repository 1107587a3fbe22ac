"""Which etcd clusters get snapshots, and what their members know for it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from pgstead.machine import Machine, OnChange
from pgstead.modules.agent.snapshot_alerts import sends_snapshot_alerts, unwatched_warnings
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from pgstead.modules.etcd_server.backup import SERVICE
from pgstead.spec import Stack, from_tree
from support.materials import FakeMaterials

Tree = dict[str, Any]

S3 = {
    "bucket": "shop",
    "endpoint": "s3.example.org:9000",
    "region": "eu-1",
    "key": "access",
    "secret": 'quoted " \\',
}


def stack_of(modules: Tree, backup: Tree | None, **others: Tree) -> Stack:
    tree = {
        "name": "unit",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"ca": {}},
        "modules": modules,
        **({} if backup is None else {"backup": backup}),
        **others,
    }
    return from_tree(tree, folder=Path("/nowhere"), environ={})


def machines(modules: Tree, backup: Tree | None, **others: Tree) -> dict[str, Machine]:
    stack = stack_of(modules, backup, **others)
    backups = None if stack.backup is None else Backups(stack.backup, "/backups/unit")
    context = Context(Facts("memory"), FakeMaterials(), backups=backups)
    return {one.name: one for one in build(stack, context).machines}


def files(machine: Machine) -> dict[str, str]:
    return {
        one.path.rpartition("/")[2]: one.content
        for one in machine.software.files
        if "backup" in one.path
    }


def takes_snapshots(machine: Machine) -> bool:
    return SERVICE in [one.name for one in machine.software.services]


def standalone(etcd: Tree) -> Tree:
    return {
        **etcd,
        "name": "keys-1",
        "ip": "10.1.0.9",
        "cluster": {
            "initial_token": "keys",
            "initial_members": [{"name": "keys-1", "ip": "10.1.0.9"}],
        },
    }


def test_its_members_send_alerts_about_snapshots_and_plan_tells_of_the_rest(
    etcd: Tree, patroni: Tree
) -> None:
    def planned(modules: Tree, backup: Tree | None, **alerts: Tree) -> tuple[list[str], list[str]]:
        made = list(machines(modules, backup, **alerts).values())
        warnings = unwatched_warnings(stack_of(modules, backup, **alerts), made, Path("FILE"))
        return [one.name for one in made if sends_snapshot_alerts(one)], list(warnings)

    cluster, keys = {"etcd": etcd, "postgres": patroni}, {"keys": standalone(etcd)}
    backup, alerts = {"repository": {"folder": "/srv/backups"}}, {"webhook": "https://example.org"}
    words = "no agent watches keys-1: alerts about that are sent only while `pgstead sentinel FILE`"
    for modules in (keys, cluster | keys):
        senders, warnings = planned(modules, backup, alerts=alerts)
        assert (senders, warnings) == (["keys-1"], [f"{words} runs, except for snapshots"])
    assert planned(keys, None, alerts=alerts) == ([], [f"{words} runs"])
    assert planned(cluster, backup, alerts=alerts) == planned(keys, backup) == ([], [])


def test_only_a_cluster_that_no_patroni_uses_has_snapshots(etcd: Tree, patroni: Tree) -> None:
    other = standalone(etcd)
    modules = {"etcd": etcd, "keys": other, "postgres": patroni}
    made = machines(modules, {"repository": {"folder": "/srv/backups"}})
    assert not takes_snapshots(made["etcd-1"])
    assert takes_snapshots(made["keys-1"])
    assert not any(map(takes_snapshots, machines({"keys": other}, None).values()))


def test_every_member_knows_who_may_take_one_and_nothing_restarts_etcd(etcd: Tree) -> None:
    addresses = [{"name": "etcd-1", "ip": "10.1.0.1"}, {"name": "etcd-2", "ip": "10.1.0.2"}]
    cluster = {"initial_token": "keys", "initial_members": addresses}
    first = {
        **etcd,
        "cluster": cluster,
        "authentication_bootstrap": {"bootstrap": True, "root_password": "secret"},
    }
    second = {**etcd, "name": "etcd-2", "ip": "10.1.0.2", "cluster": cluster}
    made = machines({"one": first, "two": second}, {"repository": {"folder": "/srv/backups"}})
    for machine in made.values():
        assert files(machine)["login"] == "root:secret\n"
        assert files(machine)["passphrase"] == "<password backup>\n"
        assert "place=/backups/unit-etcd/keys\n" in files(machine)["etcd-backup"]
        added = [one for one in machine.software.files if "backup" in one.path]
        assert {one.on_change for one in added} == {OnChange.RELOAD}
        assert {one.service for one in added} == {None}


def test_a_bucket_is_reached_by_curl_whose_secrets_are_in_a_file(etcd: Tree) -> None:
    machine = machines({"one": etcd}, {"repository": {"s3": S3}})["etcd-1"]
    found = files(machine)
    assert 'user = "access:quoted \\" \\\\"' in found["s3"]
    assert 'aws-sigv4 = "aws:amz:eu-1:s3"' in found["s3"]
    assert (
        "place=https://s3.example.org:9000/shop/backups/unit/token/etcd\n" in found["etcd-backup"]
    )
    assert "prefix=backups%2Funit%2Ftoken%2Fetcd%2F&start-after=" in found["etcd-backup"]
    assert "access" not in found["etcd-backup"]
    (secret,) = (one for one in machine.software.files if one.path.endswith("/s3"))
    assert (secret.secret, secret.mode) == (True, 0o600)
