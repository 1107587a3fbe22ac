"""A cluster on three new hosts: `pgstead up` beside a shell script over ssh that does the same.

The hosts are the tests' own (`tests/support/hosts`): new Debian servers, which install everything.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import sys
import tempfile
from pathlib import Path

import yaml
from measures import ROOT, Measure, note, ratio, run, seconds
from quickstart import PGSTEAD

from pgstead.errors import PgsteadError

sys.path.append(str(ROOT / "tests"))
from support.hosts.lab import PROXY, THREE, Lab, running, why_not

BY_HAND = Path(__file__).with_name("handmade_hosts.sh")
PASSWORDS = {
    "ROOT_PASSWORD": "etcd-root",
    "PATRONI_PASSWORD": "etcd-patroni",
    "APP_PASSWORD": "application",
}
"""Variables of the script, with the cluster's names for them."""


def stack(lab: Lab, folder: Path, passwords: dict[str, str]) -> Path:
    """The cluster's stack file."""
    document = {
        "name": "shop",
        "platform": {
            "kind": "hosts",
            "hosts": {name: host.address for name, host in lab.hosts.items()},
            "http_proxy": PROXY,
        },
        "passwords": {PASSWORDS[name]: {"value": value} for name, value in passwords.items()},
        "cluster": {"postgres": {"version": "15"}},
    }
    file = folder / "stack.yaml"
    file.write_text(yaml.safe_dump(document))
    return file


def reinstall(lab: Lab) -> None:
    """Make the hosts new again."""
    for host in lab.hosts.values():
        host.reinstall()


def by_hand(folder: Path, file: Path, passwords: dict[str, str]) -> float:
    """Seconds to the first write, by the script; the files that it copies are there already."""
    rendered = folder / "rendered"
    seconds([PGSTEAD, "render", file, "--output", rendered, "--show-secrets"])
    os.environ.update(passwords)
    try:
        return seconds(["bash", BY_HAND, rendered, PROXY])[0]
    finally:
        shutil.rmtree(rendered)
        for name in passwords:
            del os.environ[name]


def by_pgstead(file: Path) -> float:
    """Seconds to the first write, by pgstead."""
    found = json.loads(seconds([PGSTEAD, "up", file, "--yes", "--format", "json"])[1])
    return float(found["first_write_seconds"])


def measure(rounds: int = 3, idle_rounds: int = 5) -> list[Measure]:
    """All of it; nothing where there can be no hosts."""
    if reason := why_not():
        note(f"hosts: skipped, {reason}")
        return []
    hand, ours, idle = [], [], []
    try:
        with running(dict.fromkeys(THREE, "bookworm")) as lab, lab.inside():
            for number in range(1, rounds + 1):
                with tempfile.TemporaryDirectory(prefix="pgstead-bench-") as name:
                    folder = Path(name)
                    passwords = {each: secrets.token_hex(16) for each in PASSWORDS}
                    file = stack(lab, folder, passwords)
                    hand.append(by_hand(folder, file, passwords))
                    reinstall(lab)
                    ours.append(by_pgstead(file))
                    if number == rounds:
                        idle = [seconds([PGSTEAD, "up", file])[0] for _ in range(idle_rounds)]
                    reinstall(lab)
                note(f"round {number} of {rounds}: {hand[-1]:.1f} s by hand, {ours[-1]:.1f} s")
    except PgsteadError as error:
        note(f"hosts: skipped, {error.message}")
        return []
    script = Measure("three hosts by a shell script: first write", tuple(hand))
    up = Measure("pgstead up on three hosts: first write", tuple(ours))
    return [
        script,
        up,
        ratio("three hosts, pgstead to the script", up, script, 1.2),
        Measure("pgstead up on three hosts, nothing to do", tuple(idle), limit=2.0),
    ]


if __name__ == "__main__":
    run(__doc__, measure, rounds=3)
