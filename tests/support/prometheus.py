"""The programs of Prometheus and Alertmanager, which `make dev` unpacks from Debian's packages."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest


def program(name: str) -> Path:
    """One of Prometheus's or Alertmanager's; the test is skipped if there is none."""
    unpacked = Path(sys.prefix, "bin", name)
    found = unpacked if unpacked.exists() else shutil.which(name)
    if found is None:
        pytest.skip(f"{name} is not installed; `make dev` unpacks it on Debian")
    return Path(found)
