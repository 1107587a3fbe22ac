"""`doctor` names the kernel settings that hurt, as advice."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from pgstead import agent
from pgstead.cli.doctor import Purpose, doctor
from pgstead.platforms.hosts.kernel import kernel_findings

GIB = 1024**3
USUAL = {
    "vm.panic_on_oom": "0",
    "vm.oom_kill_allocating_task": "0",
    "vm.overcommit_memory": "0",
    "vm.swappiness": "60",
    "vm.zone_reclaim_mode": "0",
    "vm.dirty_background_bytes": "0",
    "vm.dirty_background_ratio": "10",
    "SwapTotal": "0",
    "Hugepagesize": "2048",
    "HugePages_Total": "0",
    "shared_memory": "",
    "CommitLimit": str(8 * 1024**2),
    "transparent_hugepage": "always [madvise] never",
    "clocksource": "tsc",
    "shm": str(8 * GIB),
    "postgres_uid": "103",
}


def advice(changed: dict[str, str], *, postgres: bool = True) -> dict[str, str]:
    found = kernel_findings("db1", USUAL | changed, 16 * GIB, postgres=postgres)
    assert all(one.ok for one in found)
    return {one.name.removeprefix("db1: "): one.hint or "" for one in found if one.advice}


@pytest.mark.parametrize(
    ("changed", "name", "remedy"),
    [
        ({"vm.panic_on_oom": "2"}, "vm.panic_on_oom", "vm.panic_on_oom=0"),
        ({"vm.oom_kill_allocating_task": "1"}, "vm.oom_kill_allocating_task", "task=0"),
        ({"vm.overcommit_memory": "1"}, "vm.overcommit_memory", "vm.overcommit_memory=0"),
        ({"vm.overcommit_memory": "2"}, "vm.overcommit_memory", "vm.overcommit_ratio=90"),
        ({"systemd-oomd": "kill"}, "systemd-oomd", "mask --now"),
        ({"SwapTotal": "1000000"}, "vm.swappiness", "vm.swappiness=1"),
        ({"vm.dirty_background_ratio": "40"}, "unwritten data", "bytes=268435456"),
        ({"vm.zone_reclaim_mode": "1"}, "vm.zone_reclaim_mode", "mode=0"),
        ({"transparent_hugepage": "[always] madvise never"}, "transparent huge pages", "madvise"),
        ({"shm": str(64 * 1024**2)}, "/dev/shm", "size=50%"),
        ({"postgres_uid": "1001"}, "RemoveIPC", "RemoveIPC=no"),
        ({"clocksource": "hpet"}, "clock source", "track_io_timing: off"),
    ],
)
def test_a_setting_that_hurts_comes_with_its_remedy(
    changed: dict[str, str], name: str, remedy: str
) -> None:
    found = advice(changed)
    assert list(found) == [name]
    assert remedy in found[name]


@pytest.mark.parametrize(
    "changed",
    [
        {},
        dict.fromkeys(USUAL, ""),
        {"vm.overcommit_memory": "2", "CommitLimit": str(14 * 1024**2)},
        {"vm.overcommit_memory": "2", "Hugetlb": str(5 * 1024**2)},
        {"SwapTotal": "1000000", "vm.swappiness": "1"},
        {"vm.dirty_background_ratio": "0", "vm.dirty_background_bytes": "268435456"},
        {"postgres_uid": "1001", "RemoveIPC": "no"},
    ],
)
def test_what_does_not_hurt_is_not_named(changed: dict[str, str]) -> None:
    assert advice(changed) == {}


def test_a_host_without_postgresql_hears_only_what_hurts_etcd() -> None:
    found = advice({"shm": "1000", "vm.panic_on_oom": "1"}, postgres=False)
    assert list(found) == ["vm.panic_on_oom"]


def test_a_container_is_sent_to_its_machine() -> None:
    (hint,) = advice({"vm.panic_on_oom": "1", "container": "yes"}).values()
    assert "on the machine that runs the container" in hint


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_the_script_reads_every_setting() -> None:
    done = subprocess.run(
        agent.command("hosts/kernel.sh"), capture_output=True, text=True, check=True
    )
    read = dict(line.split("=", 1) for line in done.stdout.splitlines())
    assert set(USUAL) <= set(read)
    assert read["vm.swappiness"] == Path("/proc/sys/vm/swappiness").read_text().strip()


def test_advice_is_given_once_and_does_not_fail_the_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hurting = USUAL | {"vm.panic_on_oom": "1"}
    found = [one for host in ("db1", "db2") for one in kernel_findings(host, hurting, 16 * GIB)]
    monkeypatch.setattr("pgstead.operations.lifecycle.doctor.doctor", lambda *_, **__: found)
    app = typer.Typer()
    app.command()(doctor)
    shown = CliRunner().invoke(app, ["--for", "local"])
    assert "db1, db2: vm.panic_on_oom: when memory runs out" in shown.stdout
    assert shown.stdout.count("\n  echo vm.panic_on_oom=0 >> ") == 1
    listed = json.loads(CliRunner().invoke(app, ["--for", "local", "--format", "json"]).stdout)
    assert [(one["ok"], one["advice"]) for one in listed] == [(True, True)] * 2
    assert doctor(purpose=Purpose.LOCAL) == 0


def test_huge_pages_are_advised_for_large_shared_memory() -> None:
    def hints(memory: int, **changed: str) -> list[str]:
        findings = kernel_findings("db1", USUAL | changed, memory * GIB)
        return [finding.hint or "" for finding in findings if finding.name == "db1: huge pages"]

    small, large = "7f0000000000-7f0010000000 ", "7e0000000000-7e0400000000 "
    assert hints(16) == hints(64, shared_memory=small) == hints(64, container="yes") == []
    assert "vm.nr_hugepages=8688 " in hints(64)[0]
    assert "vm.nr_hugepages=8403 " in hints(64, shared_memory=small + large)[0]
    assert "vm.nr_hugepages=16 " in hints(64, shared_memory=large, Hugepagesize="1048576")[0]
    assert hints(64, shared_memory=large, HugePages_Total="8191")
    assert hints(64, shared_memory=large, HugePages_Total="8192") == []
