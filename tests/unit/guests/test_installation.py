"""Packages and setup commands of a machine: wanted, seen, and brought to one that runs."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from pgstead.engine.compare import make_plan
from pgstead.engine.plan import Action
from pgstead.engine.resource import Attribute, Present, Recorded, Resource
from pgstead.errors import PlatformError
from pgstead.machine import Command, Machine, OnChange, Package, Service, Software
from pgstead.platforms.cloud_init.first_boot import apt_version
from pgstead.platforms.guests import inside, installation
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.software import actions, installed, is_version
from pgstead.reach.base import Finished
from support.machines import DATA, machine


class Here:
    """A way into this machine."""

    def __init__(self) -> None:
        self.ran: list[tuple[str, ...]] = []

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        self.ran.append(tuple(argv))
        done = subprocess.run(argv, capture_output=True, text=True, timeout=timeout, check=False)
        return Finished(done.returncode, done.stdout, done.stderr)


def with_software(**changes: Any) -> Machine:
    wanted = machine()
    return replace(wanted, software=replace(wanted.software, **changes))


def test_packages_and_setup_are_compared() -> None:
    commands = (
        Command("data", ("initdb",), f"{DATA}/VERSION"),
        Command("venv", ("venv",), "/opt/thing/2/bin/thing"),
        Command("repository", ("apt",), "/var/lib/pgstead/thing-2", service="thing"),
    )
    packages = (Package("thing", "1.2", service="thing"), Package("other", "1"), Package("curl"))
    found = installed(with_software(packages=packages, setup=commands))
    assert {key: (one.value, one.on_change) for key, one in found.items()} == {
        "package:thing": ("1.2", OnChange.RESTART),
        "package:other": ("1", OnChange.RELOAD),
        "package:curl": ("present", OnChange.RELOAD),
        "setup:/opt/thing/2/bin/thing": ("present", OnChange.RELOAD),
        "setup:/var/lib/pgstead/thing-2": ("present", OnChange.RESTART),
    }, "what makes data is never run again"


def test_an_image_that_holds_everything_is_taken_as_it_is() -> None:
    wanted = machine(install=False)
    assert not any(key.startswith("package:") for key in installed(wanted))


def test_a_service_is_restarted_for_another_version_of_its_package() -> None:
    wanted = Software(
        packages=(Package("thing", "2", service="thing"), Package("curl")),
        setup=(Command("repository", ("apt",), "/done", service="thing"),),
        services=(Service("thing", ("thing",)),),
    )
    new = actions(wanted, {"package:thing": OnChange.RESTART})
    assert (new.restart, [one.name for one in new.install]) == (("thing",), ["thing"])
    assert actions(wanted, {"package:curl": OnChange.RELOAD}).restart == ()
    made = actions(wanted, {"setup:/done": OnChange.RESTART})
    assert (made.restart, [one.name for one in made.setup]) == (("thing",), ["repository"])


@pytest.mark.parametrize(
    ("there", "wanted", "is_it"),
    [
        ("4.0.5", "4.0.5", True),
        ("4.0.5-1.pgdg120+1", "4.0.5", True),
        ("1:4.0.5-1", "4.0.5", True),
        ("1:4.0.5-1", "1:4.0.5-1", True),
        ("4.0.50-1", "4.0.5", False),
        ("4.0.5.1-1", "4.0.5", False),
        ("4.0.6-1", "4.0.5", False),
        ("1.2-3", "1.2-3", True),
        ("1.2-30", "1.2-3", False),
    ],
)
def test_a_version_without_a_revision_takes_any(there: str, wanted: str, *, is_it: bool) -> None:
    assert is_version(there, wanted) is is_it


def test_apt_is_asked_for_a_version_as_the_first_boot_asks() -> None:
    assert apt_version("4.0.5") == "4.0.5*"
    assert apt_version("1.2-3") == "1.2-3"


@pytest.mark.skipif(not Path("/usr/bin/dpkg-query").exists(), reason="no dpkg here")
def test_a_machine_says_what_it_has(tmp_path: Path) -> None:
    there = tmp_path / "made"
    there.touch()
    keys = [
        "package:dpkg",
        "package:awk",
        "package:no-such-thing",
        f"setup:{there}",
        f"setup:{tmp_path}/never",
    ]
    wanted = Resource(
        "machine.x",
        "machine",
        {
            **{key: Attribute("present", OnChange.RELOAD, key) for key in keys},
            "package:dpkg": Attribute("0.1", OnChange.RESTART, "dpkg"),
        },
    )
    found = inside.observed(Here(), wanted, keys, str).values
    assert found.keys() == {"package:dpkg", "package:awk", f"setup:{there}"}
    assert found["package:awk"] == "present", "provided by another"
    assert str(found["package:dpkg"]).startswith("1."), "another version is named"


def test_a_trial_that_times_out_is_named_in_the_plan_and_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inside, "TRIAL_SHARE", 0.001)
    slow = Command("venv", ("venv",), str(tmp_path), trial=("sleep", "60"))
    wanted = with_software(packages=(), setup=(slow,))
    resource = Resource("machine.x", "machine", installed(wanted), body=wanted)
    seen = inside.observed(Here(), resource, resource.attributes, str, {})
    known = {"machine.x": Recorded("machine.x", "machine", resource.values)}
    (change,) = make_plan([resource], known, {"machine.x": seen}).changes
    assert change.action is Action.NONE
    assert change.reasons == (
        "setup of venv: whether it runs is unknown, since its check timed out",
    )


def test_a_repair_waits_longer_for_its_trial_than_a_plan(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inside, "TRIAL_SHARE", 0.005)
    slow = Command("venv", ("venv",), str(tmp_path), trial=("sh", "-c", "sleep 0.4; exit 1"))
    assert not installation.is_done(RunningMachine(machine(), "db1", Here()), slow)


def test_a_damaged_package_that_cannot_be_fetched_is_named_with_what_to_do() -> None:
    class Host:
        def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
            if "--reinstall" in argv:
                return Finished(100, "", "W: no route\nE: Failed to fetch haproxy.deb\n")
            told = {"paths": {}, "units": {}, "rooms": {}, "packages": {"haproxy": "2.6"}}
            failures = {"package:haproxy": "Exec format error"}
            return Finished(0, json.dumps({**told, "failures": failures}), "")

    guest = RunningMachine(machine(), "db1", Host(), {installation.OFFLINE: "1"})
    with mock.patch.object(installation, "await_apt"), pytest.raises(PlatformError) as failed:
        installation.install(guest, [Package("haproxy"), Package("curl")])
    assert " on db1: the package haproxy cannot run (Exec format error)" in failed.value.message
    assert failed.value.message.endswith("by itself: Failed to fetch haproxy.deb")
    assert "`apt-get download haproxy`" in str(failed.value.hint)


def test_a_setup_command_runs_as_its_user(open_folder: Path) -> None:
    class Guest:
        def install(self, script: str, *words: str, timeout: float) -> None:
            argv = ["sh", "-c", script, *words]
            done = subprocess.run(argv, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr

    if subprocess.run(["id", "-u"], capture_output=True, check=True).stdout != b"0\n":
        pytest.skip("needs root")
    open_folder.chmod(0o777)
    out = open_folder / "out"
    words = ("sh", "-c", 'echo "$(id -un) $(pwd) $1" > "$0"', str(out), "a b")
    installation.set_up(Guest(), [Command("say", words, str(out), "nobody")])
    assert out.read_text() == "nobody / a b\n"


def test_another_version_is_brought_to_one_member_at_a_time() -> None:
    wanted = with_software(packages=(Package("thing", "2", service="thing"),), setup=())
    attributes = installed(wanted)
    resource = Resource("machine.x", "machine", attributes)
    known = {"machine.x": Recorded("machine.x", "machine", {"package:thing": "1"})}
    seen = {"machine.x": Present({"package:thing": "1-3"})}
    (change,) = make_plan([resource], known, seen).changes
    assert change.action is Action.UPDATE
    assert change.exclusive, "a restart, gated on the health of all others"
    (difference,) = change.differences
    assert (difference.label, difference.before, difference.after) == ("package thing", "1-3", "2")
