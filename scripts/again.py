"""Run the tests that failed last time; further arguments are pytest's."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

FAILED = Path(".pytest_cache/v/cache/lastfailed")

IN_ORDER = (
    "tests/acceptance/test_clients.py",
    "tests/acceptance/test_container_images.py",
    "tests/acceptance/test_containers.py",
    "tests/acceptance/test_databases.py",
    "tests/acceptance/test_etcd_space.py",
    "tests/acceptance/test_hosts.py",
)
"""Tests there build on what those before them made, so these files run whole."""


def main() -> int:
    """Fails if no test is known to have failed: then the last run broke off in another way."""
    failed = json.loads(FAILED.read_text(encoding="utf-8")) if FAILED.exists() else {}
    if not failed:
        sys.exit("no test failed last time")
    pytest = [sys.executable, "-m", "pytest", *sys.argv[1:]]
    files = {name.partition("::")[0] for name in failed}
    whole, others = sorted(files.intersection(IN_ORDER)), sorted(files.difference(IN_ORDER))
    code = subprocess.call([*pytest, *whole]) if whole else 0
    return code or (subprocess.call([*pytest, "--last-failed", *others]) if others else 0)


if __name__ == "__main__":
    sys.exit(main())
