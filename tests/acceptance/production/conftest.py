"""The stack file of docs/production.md on three hosts, with everything on and default timings.

Each test is a step in its life, and ends with `Production.assert_nothing_is_lost`.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from support import lived_in
from support.agent_steps.alerts import alerts_to
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, THREE, Lab
from support.hosts.stacks import VIRTUAL_IP, own_sockets
from support.ledger import writing
from support.production import (
    EARLY,
    LATE,
    Production,
    contents_at_rest,
    page_commands,
    page_stack_file,
)
from support.s3 import WEED, Bucket, s3
from support.shared_cluster import shared_cluster
from support.stack import Stack
from support.webhook import webhook


@shared_cluster()
def production(folder: Path) -> Iterator[Production]:
    """It is not destroyed: its servers end with the hosts."""
    if WEED is None:
        pytest.skip("weed (SeaweedFS) is not installed")
    document = page_stack_file()
    with (
        hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as lab,
        lab.inside(),
        s3(folder / "s3", GATEWAY, document["backup"]["repository"]["s3"]["bucket"]) as bucket,
        webhook(GATEWAY) as hook,
    ):
        _move_into_lab(document, lab, bucket)
        _turn_everything_on(document)
        variables = {
            "S3_KEY": bucket.settings["key"],
            "S3_SECRET": bucket.settings["secret"],
            **{f"ALERTS_{kind.upper()}": url for kind, url in alerts_to(hook).items()},
        }
        (folder / "home").mkdir()
        environment = variables | own_sockets(lab)
        stack = Stack(folder, document["name"], environment=environment, deadline=900)
        stack.file.write_text(yaml.safe_dump(document, sort_keys=False))
        printed = {
            command: stack.run(command, *arguments, *(["--yes"] if command == "up" else [])).stdout
            for command, *arguments in page_commands(3)
        }
        for host in lab.hosts.values():
            host.run("install", "-d", "-o", "postgres", "-g", "postgres", "-m", "700", EARLY, LATE)
        admin = stack.dsn("--admin", "--with-password")
        lived_in.before_backup(admin, tablespace=EARLY, slot=False)
        expected = contents_at_rest(admin)
        with writing(stack.dsn("--for", "libpq", "--with-password")) as ledger:
            yield Production(lab, stack, hook, admin, ledger, expected, printed, list(hook.posted))


def _move_into_lab(document: dict[str, Any], lab: Lab, bucket: Bucket) -> None:
    platform = document["platform"]
    platform["hosts"] = {name: lab.hosts[name].address for name in platform["hosts"]}
    platform["http_proxy"] = PROXY
    for key in ("endpoint", "ca_certificate"):
        document["backup"]["repository"]["s3"][key] = bucket.settings[key]


def _turn_everything_on(document: dict[str, Any]) -> None:
    document["alerts"]["heartbeat"] = "${env:ALERTS_HEARTBEAT}"
    document["cluster"]["load_balancer"] |= {"virtual_ip": VIRTUAL_IP, "pooler": {}}
    document["cluster"]["postgres"] |= {
        "roles": {"analyst": {}, "worker": {}, "stranger": {}},
        "databases": {"app": {"grants": {"analyst": "read", "worker": "write"}}},
    }
