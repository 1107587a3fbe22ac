"""From nothing to the application's first write: `pgstead up`, and a script that does the same.

Both count from the start of their process, and write through HAProxy.
"""

from __future__ import annotations

import json
import os
import secrets
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import yaml
from common import PARENT, Effort, pgstead, quickstart, require_hosts, scratch_folder, timed
from figures import OURS, PEER, Sample

from support.hosts.lab import PROXY, THREE, Lab, running

HERE = Path(__file__).parent
PASSWORDS = {
    "ROOT_PASSWORD": "etcd-root",
    "PATRONI_PASSWORD": "etcd-patroni",
    "APP_PASSWORD": "application",
}
"""Variables of the shell script, with the cluster's names for them."""


def local(effort: Effort) -> Iterator[Sample]:
    pgstead("--help")  # so that no round reads pgstead's code from the disk
    for _ in range(effort.rounds):
        said = timed(sys.executable, HERE / "handmade.py", "--parent", PARENT)[1]
        yield "first-write-local", PEER, json.loads(said)["first_write_seconds"]
        with quickstart() as file:
            yield "first-write-local", OURS, up(file)


def on_new_hosts(effort: Effort) -> Iterator[Sample]:
    """The script copies the files that `pgstead render` has written, and does not pay for that."""
    require_hosts()
    with running(dict.fromkeys(THREE, "bookworm")) as lab, lab.inside():
        for _ in range(effort.rounds):
            with scratch_folder() as folder:
                passwords = {name: secrets.token_hex(16) for name in PASSWORDS}
                file, rendered = stack_file(lab, folder, passwords), folder / "rendered"
                pgstead("render", file, "--output", rendered, "--show-secrets")
                remove_hooks(rendered)
                with patch.dict(os.environ, passwords):
                    took = timed("bash", HERE / "handmade_hosts.sh", rendered, PROXY)[0]
                yield "first-write-hosts", PEER, took
                reinstall(lab)
                yield "first-write-hosts", OURS, up(file)
                reinstall(lab)


def remove_hooks(rendered: Path) -> None:
    """The script runs a plain Patroni, without the programs that pgstead installs beside it."""
    for file in rendered.glob("*/etc/patroni/patroni.yml"):
        config = yaml.safe_load(file.read_text())
        for key in ("pre_promote", "before_stop", "create_replica_methods", "keep_wal", "bin_name"):
            del config["postgresql"][key]
        file.write_text(yaml.safe_dump(config))


def up(file: Path) -> float:
    return float(json.loads(pgstead("up", file, "--yes", "--format=json"))["first_write_seconds"])


def stack_file(lab: Lab, folder: Path, passwords: dict[str, str]) -> Path:
    addresses = {name: host.address for name, host in lab.hosts.items()}
    document = {
        "name": "shop",
        "platform": {"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
        "passwords": {PASSWORDS[name]: {"value": value} for name, value in passwords.items()},
        "cluster": {"postgres": {"version": "15"}},
    }
    file = folder / "stack.yaml"
    file.write_text(yaml.safe_dump(document))
    return file


def reinstall(lab: Lab) -> None:
    for host in lab.hosts.values():
        host.reinstall()
