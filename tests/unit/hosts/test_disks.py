"""Which disks a host's machine has, and what its units are told about them."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from pgstead.agent.hosts import disks, remove_machine


class Host:
    """A host's folders below a test's own, with mounts that the test makes up."""

    def __init__(self, root: Path) -> None:
        self.root, self.base = root, f"{root}/srv"
        self.folder = f"{self.base}/shop/postgres-1"
        self.home = f"{self.folder}/var/lib/postgresql"
        self.mounted, self.declared = {"/", "/var"}, set[str]()
        self.asked: list[tuple[str, ...]] = []
        self.machine = disks.Machine(
            self.base,
            self.folder,
            [f"{self.home}/data"],
            f"{root}/notes/postgres-1",
            f"{self.folder}/set-up",
            "pgstead_shop_postgres-1_",
            ["pgstead_shop_postgres-1_patroni"],
        )
        self.unit = root / "units/pgstead_shop_postgres-1_patroni.service"
        for folder in (root / "units/multi-user.target.wants", Path(self.home, "data/base")):
            folder.mkdir(parents=True)
        self.unit.touch()
        Path(self.machine.done).touch()


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host(tmp_path.resolve())
    monkeypatch.setattr(disks, "UNITS", f"{made.root}/units")
    monkeypatch.setattr(disks, "mounted", lambda: made.mounted)
    monkeypatch.setattr(disks, "declared", lambda: made.declared)
    monkeypatch.setattr(disks, "systemctl", lambda *words: made.asked.append(words))
    return made


def test_a_machine_on_the_system_disk_needs_nothing(host: Host) -> None:
    assert disks.look(host.machine)["guarded"]
    disks.guard(host.machine)
    assert not host.asked
    assert not disks.drop_ins(host.machine)


def test_a_disk_of_fstab_is_missed_before_it_was_ever_seen(host: Host) -> None:
    host.declared |= {host.base, f"{host.base}-other"}
    assert disks.look(host.machine)["missing"] == [host.base]
    with pytest.raises(SystemExit, match="is not mounted"):
        disks.guard(host.machine)


def test_a_disk_that_was_seen_is_missed_until_it_is_given_up(host: Host) -> None:
    host.mounted.add(host.home)
    assert not disks.look(host.machine)["guarded"]
    disks.guard(host.machine)
    assert host.asked == [("daemon-reload",)]
    assert disks.look(host.machine)["guarded"]
    host.mounted.remove(host.home)
    shutil.rmtree(f"{host.home}/data")
    assert disks.look(host.machine)["missing"] == [host.home]
    Path(host.machine.note).unlink()
    assert disks.look(host.machine)["blank"]
    disks.guard(host.machine)
    assert ("stop", host.unit.name) in host.asked
    assert not Path(host.machine.done).exists()
    assert not disks.drop_ins(host.machine)


@pytest.mark.parametrize("enabled", [True, False])
def test_a_disk_starts_only_what_was_not_stopped(host: Host, *, enabled: bool) -> None:
    if enabled:
        (host.unit.parent / "multi-user.target.wants" / host.unit.name).symlink_to(host.unit)
    host.mounted.add(host.base)
    disks.guard(host.machine)
    assert bool(list(host.unit.parent.glob("*.mount.wants/*"))) is enabled


@pytest.mark.skipif(not shutil.which("systemd-escape"), reason="systemd is not installed")
@pytest.mark.parametrize("path", ["/srv/data", "/srv/postgres-1/a_b.c", "/.a b/ü"])
def test_a_mount_has_systemds_name(path: str) -> None:
    words = ["systemd-escape", "--path", "--suffix=mount", path]
    assert disks.mount_unit(path) == subprocess.check_output(words, text=True).strip()


def test_a_removed_machine_leaves_its_mount_points(host: Host) -> None:
    Path(host.home, "lost+found").mkdir()
    remove_machine.clear(host.folder, [], [host.home])
    assert [one.name for one in Path(host.folder).rglob("*")] == [
        "var",
        "lib",
        "postgresql",
        "lost+found",
    ]
