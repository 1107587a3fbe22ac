"""The trial and the repair of Patroni's virtual environment, with a small stand-in for Patroni."""

from __future__ import annotations

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.agent.failover.patroni_trial import LOADED_AT_START
from pgstead.modules.patroni_server.release import TESTED, lock_of, requirement

LIBRARY = "lib/python{}.{}".format(*sys.version_info[:2])


@pytest.fixture
def packages(tmp_path: Path) -> Path:
    venv.create(tmp_path, symlinks=True)
    folder = tmp_path / LIBRARY / "site-packages"
    modules = (f"patroni/{name.replace('.', '/')}.py" for name in ("__init__", *LOADED_AT_START))
    for name in (*modules, "needed/part.py", "patroni-4.1.5.dist-info/RECORD"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("import needed.part" if name == "patroni/ha.py" else "")
    for entry in (folder, *folder.rglob("*")):
        os.utime(entry, (0, 0))
    return folder


def trial(folder: Path) -> str:
    argv = [f"{folder}/bin/python3", "-IBc", agent.source("patroni/venv_trial.py")]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert bool(done.returncode) == bool(done.stderr)
    return done.stderr


def test_a_change_counts_only_if_patroni_cannot_be_loaded(tmp_path: Path, packages: Path) -> None:
    assert trial(tmp_path) == ""
    (packages / "needed/part.py").write_text("# a fix by hand")
    assert trial(tmp_path) == ""
    (packages / "needed/part.py").unlink()
    assert "No module named 'needed.part'" in trial(tmp_path)


def test_the_packages_of_another_python_do_not_count(tmp_path: Path, packages: Path) -> None:
    packages.parent.rename(tmp_path / "lib/python3.8")
    assert "No module named 'patroni'" in trial(tmp_path)


@pytest.mark.exhaustive
def test_a_repair_without_a_package_index_changes_no_package(
    tmp_path: Path, packages: Path
) -> None:
    before = sorted(packages.rglob("*"))
    repair = agent.source("patroni/venv_repair.py")
    argv = [sys.executable, "-Ic", repair, tmp_path, "", "patroni==4"]
    offline = {"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1", "PIP_CONFIG_FILE": os.devnull}
    done = subprocess.run(argv, capture_output=True, text=True, check=False, env=offline)
    assert done.returncode == 1
    assert "No matching distribution found for patroni==4" in done.stderr
    assert sorted(packages.rglob("*")) == before


def test_the_machines_get_the_packages_that_the_tests_run_with() -> None:
    tested = set((Path(__file__).parents[3] / "requirements.lock").read_text().split())
    lock = lock_of(requirement(TESTED))
    assert f"patroni=={TESTED}" in lock.split()
    assert all(" --hash=sha256:" in line for line in lock.splitlines())
    assert set(lock.split()) <= tested, "run scripts/lock.sh"


@pytest.mark.exhaustive
def test_nothing_of_patroni_is_installed_if_a_package_has_another_hash(tmp_path: Path) -> None:
    venv.create(tmp_path, symlinks=True, with_pip=True)
    wanted = requirement(TESTED)
    lock = lock_of(wanted)

    def install(text: str) -> subprocess.CompletedProcess[str]:
        argv = agent.command("patroni/venv_packages.py", str(tmp_path), text, wanted)
        return subprocess.run(argv, capture_output=True, text=True, check=False)

    refused = install(lock.replace(lock.split()[1], f"--hash=sha256:{'0' * 64}"))
    assert refused.returncode == 1
    assert "DO NOT MATCH THE HASHES" in refused.stderr
    assert not (tmp_path / "bin/patroni").exists()
    assert install(lock).stderr == ""
    assert trial(tmp_path) == ""
