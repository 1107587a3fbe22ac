"""Which systems are refused, on a host and at a guest's first boot alike."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.platforms.cloud_init.script import FAILED, release_check
from pgstead.platforms.hosts.systems import mixed_architectures
from pgstead.platforms.releases import System, red_hat, too_old, without_apt

RED_HAT, NO_APT, OLD = (words("the image", "It") for words in (red_hat, without_apt, too_old))


@pytest.mark.parametrize(
    ("os_release", "has_apt", "expected"),
    [
        ("ID=debian VERSION_ID=12", True, None),
        ("ID=debian", True, None),
        ("ID=ubuntu VERSION_ID=24.04 ID_LIKE=debian", True, None),
        ("ID=ubuntu VERSION_ID=26.04 ID_LIKE=debian", True, None),
        ("ID=linuxmint VERSION_ID=22 ID_LIKE='ubuntu debian'", True, None),
        ("ID=debian VERSION_ID=11", True, OLD),
        ("ID=ubuntu VERSION_ID=22.04 ID_LIKE=debian", True, OLD),
        ("ID=rhel VERSION_ID=9.4 ID_LIKE=fedora", False, RED_HAT),
        ("ID=rocky VERSION_ID=9.4", False, RED_HAT),
        ("ID=almalinux VERSION_ID=10.0", False, RED_HAT),
        ("ID=centos VERSION_ID=9", False, RED_HAT),
        ("ID=ol VERSION_ID=8.10", False, RED_HAT),
        ("ID=amzn VERSION_ID=2023", False, RED_HAT),
        ("ID=fedora VERSION_ID=41", True, RED_HAT),
        ("ID=cloudlinux VERSION_ID=9.4 ID_LIKE='rhel fedora centos'", False, RED_HAT),
        ("ID=opensuse-leap VERSION_ID=15.6 ID_LIKE='suse opensuse'", False, NO_APT),
        ("ID=arch", False, NO_APT),
    ],
)
def test_a_system_is_refused_by_its_os_release(
    tmp_path: Path, os_release: str, expected: str | None, *, has_apt: bool
) -> None:
    (tmp_path / "os-release").write_text(f"{os_release} PRETTY_NAME=It\n")
    programs = {"cut": "cut", "sed": "sed"} | ({"apt-get": "true"} if has_apt else {})
    for name, program in programs.items():
        (tmp_path / name).symlink_to(str(shutil.which(program)))

    def run(script: str) -> subprocess.CompletedProcess[str]:
        argv = ["/bin/sh", "-euc", script.replace("/etc/", f"{tmp_path}/")]
        return subprocess.run(
            argv, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False
        )

    probe = run(agent.source("hosts/system.sh"))
    assert (probe.returncode, System.parse(probe.stdout).refusal("the image")) == (0, expected)
    boot = run(f"{release_check()}\necho on")
    assert (boot.returncode, boot.stdout) == (
        (1, f"{FAILED}: {expected}\n") if expected else (0, "on\n")
    )


def test_only_architectures_that_are_known_to_differ_are_named() -> None:
    assert mixed_architectures({"db1": "arm64", "db2": "arm64", "down": None}) is None
    words = mixed_architectures({"db1": "arm64", "db2": "amd64", "down": None})
    assert str(words).startswith("db1 is arm64, db2 is amd64: PostgreSQL does not support")
