"""The first boot's decision to format a disk, made by the real programs about a file or device."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

_AROUND = """set -eu
PATH=$PATH:/usr/sbin:/sbin
say() { echo "$*"; }
blockdev() { if [ -b "$2" ]; then command blockdev "$@"; else stat -c %s "$2"; fi; }
"""


def run_on(disk: Path, commands: str) -> subprocess.CompletedProcess[str]:
    """Run shell commands in which `$1` is the disk."""
    argv = ["sh", "-c", f"{_AROUND}{commands}", "sh", str(disk)]
    with TemporaryDirectory(prefix="pgstead-") as folder:
        environment = {"PATH": "/usr/bin:/bin", "TMPDIR": folder}
        return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)


def prepare(disk: Path, script: str, before: str = "") -> subprocess.CompletedProcess[str]:
    """Do to a disk what that first boot's script does before it mounts it."""
    (function,) = re.findall(r"(?ms)^make_file_system\(\) \{.*?^\}", script)
    return run_on(disk, f'{before}\n{function}\nmake_file_system "$1"')


def tag(disk: Path, name: str) -> str:
    """The LABEL or UUID of its file system; empty without one."""
    return run_on(disk, f'blkid -p -o value -s {name} "$1"').stdout.strip()
