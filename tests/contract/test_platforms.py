"""What every platform promises: the same tests for the one that remembers and the one that runs."""

from __future__ import annotations

import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from unittest import mock

import psutil
import pytest

from pgstead.engine.compare import make_plan
from pgstead.engine.resource import Data, Observed, Present, Recorded, Resource, Steps, Unknown
from pgstead.errors import PlatformError, Refused
from pgstead.machine import Command, Directory, File, Machine, OnChange, Probe, Service, path
from pgstead.machine import Software as MachineSoftware
from pgstead.membership import EtcdMember, TlsClient
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import Breakage
from pgstead.platforms.hosts.platform import HostsPlatform
from pgstead.platforms.local import LocalPlatform
from pgstead.platforms.memory import MemoryPlatform, World
from pgstead.platforms.software import plain_digest
from pgstead.spec.hosts import HostsPlatform as HostsSettings
from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import Host, Lab

pytestmark = [pytest.mark.timeout(900)]  # of which OpenStack's lab may take most, once

PORT = 5432
SERVER = """\
import signal, socket, sys
signal.signal(signal.SIGHUP, lambda *_: None)
with socket.create_server((sys.argv[1], int(sys.argv[2]))) as server:
    while True:
        server.accept()[0].close()
"""
STACK = "contract"


@dataclass(frozen=True)
class Settings:
    folder: Path | None
    user: str | None = None
    network: str | None = None
    binaries: dict[str, str] = field(default_factory=dict)
    start_at_boot: bool = False


@dataclass
class PlatformCase:
    """A platform, and the machines that a test makes there."""

    kind: str
    folder: Path
    platform: Platform
    blind: Callable[[], AbstractContextManager[object]]
    """Has what is there not be seen while the block runs."""

    addresses: dict[str, str] = field(default_factory=dict)
    records: dict[str, Recorded] = field(default_factory=dict)
    python: str = sys.executable

    def machine(self, name: str = "one", text: str = "first", **changes: object) -> Machine:
        if name not in self.addresses:
            self.addresses |= self.platform.allocate([name], self.addresses)
        address = self.addresses[name]
        server = Service(
            "server",
            (self.python, path("/opt/server.py"), address, str(PORT)),
            ready=Probe(PORT, deadline=60),
            stop_seconds=10,
        )
        software = MachineSoftware(
            directories=(Directory("/var/lib/server", data=True),),
            files=(
                File("/opt/server.py", SERVER, service="server"),
                File("/etc/server.conf", text, service="server", on_change=OnChange.RELOAD),
                File("/etc/once", text, on_change=OnChange.CREATE_ONLY),
            ),
            setup=(Command("note", ("/usr/bin/touch", path("/noted")), path("/noted")),),
            services=(replace(server, **changes),),
        )
        member = EtcdMember("none", name, address, TlsClient("", "", ""))
        return Machine(name, name, address, software, member)

    def resource_of(self, machine: Machine) -> Resource:
        return self.platform.resources_of([machine], plain_digest)[0]

    def create(self, machine: Machine | None = None) -> Resource:
        resource = self.begin(machine)
        finish(self.platform.create(resource, {}))
        return resource

    def begin(self, machine: Machine | None = None) -> Resource:
        """Record that a machine is being made, as `up` does before any step."""
        resource = self.resource_of(machine or self.machine())
        self.records[resource.address] = recorded(resource)
        return resource

    def see(self, target: Resource | Recorded) -> Observed:
        return self.platform.observe({target.address: target}, plain_digest)[target.address]


def finish(steps: Steps) -> None:
    for step in steps:
        step.run()


def recorded(resource: Resource) -> Recorded:
    return Recorded(
        resource.address,
        resource.kind,
        resource.values,
        place=resource.place,
        holds_data=resource.holds_data,
    )


def wrong(resource: Resource, seen: Observed) -> set[str]:
    """The keys that are not as they should be."""
    assert isinstance(seen, Present)
    keys = {*resource.values, *seen.values}
    return {key for key in keys if seen.values.get(key) != resource.values.get(key)}


CASES = [
    "memory",
    pytest.param("local", marks=[pytest.mark.real, pytest.mark.quick]),
    pytest.param("openstack", marks=pytest.mark.real),
    pytest.param("hosts", marks=pytest.mark.real),
]


FAR = [pytest.mark.real, pytest.mark.exhaustive]
far_ones_exhaustive = pytest.mark.parametrize(
    "case",
    [*CASES[:2], pytest.param("openstack", marks=FAR), pytest.param("hosts", marks=FAR)],
    indirect=True,
)
"""For what the stacks on hosts and on OpenStack in `tests/acceptance` prove too."""

cloud_exhaustive = pytest.mark.parametrize(
    "case", [*CASES[:2], pytest.param("openstack", marks=FAR), CASES[3]], indirect=True
)
"""For what `tests/acceptance/test_openstack_platform.py` proves too."""


@pytest.fixture(params=CASES)
def case(request: pytest.FixtureRequest) -> Iterator[PlatformCase]:
    cases = {
        "memory": in_memory,
        "local": on_this_machine,
        "openstack": in_a_cloud,
        "hosts": on_a_host,
    }
    with tempfile.TemporaryDirectory(prefix="pgs", dir="/tmp") as name:
        folder = Path(name)
        folder.chmod(0o755)
        with cases[request.param](folder, request) as made:
            yield made


@contextmanager
def in_memory(folder: Path, request: pytest.FixtureRequest) -> Iterator[PlatformCase]:
    yield PlatformCase("memory", folder, MemoryPlatform(World(folder / "world")), nullcontext)


@contextmanager
def on_this_machine(folder: Path, request: pytest.FixtureRequest) -> Iterator[PlatformCase]:
    local = LocalPlatform(Settings(folder), STACK, folder.name.replace("_", "x"))
    refused = PermissionError(13, "Permission denied", "/etc/server.conf")
    looking = "pgstead.platforms.local.observe.read_file"
    try:
        yield PlatformCase(
            "local", folder, local, partial(mock.patch, looking, side_effect=refused)
        )
    finally:
        for place in local.places.machines.glob("*"):
            steps = local.delete(Recorded(f"machine.{place.name}", "machine", {}), data=Data.DELETE)
            finish(steps)
        local.dispose(data=Data.DELETE)
        assert not [p for p in psutil.process_iter() if str(folder) in " ".join(words(p))]


@contextmanager
def in_a_cloud(folder: Path, request: pytest.FixtureRequest) -> Iterator[PlatformCase]:
    project = request.getfixturevalue("openstack_project")
    from support.openstack.faults import Fault  # noqa: PLC0415 - skipped without openstacksdk
    from support.openstack.stack import CloudStack  # noqa: PLC0415

    stack = CloudStack(project, folder / "ssh", name=STACK, settings={"data_size": 1})
    made = PlatformCase(
        "openstack",
        folder,
        stack.platform(),
        lambda: project.lab.failing("nova", Fault(status=500, path="servers")),
    )
    stack.records = made.records
    try:
        yield made
    finally:
        stack.destroy()
        assert project.left() == {}


@pytest.fixture(scope="module")
def one_host() -> Iterator[tuple[Lab, dict[str, str]]]:
    """A lab with one host, and the snapshot that the host must match after each test."""
    with hosts({"db1": "bookworm"}) as lab:
        yield lab, lab.hosts["db1"].snapshot()


@contextmanager
def on_a_host(folder: Path, request: pytest.FixtureRequest) -> Iterator[PlatformCase]:
    lab, before = request.getfixturevalue("one_host")
    host = lab.hosts["db1"]
    settings = HostsSettings.model_validate({"kind": "hosts", "hosts": {"db1": host.address}})
    records: dict[str, Recorded] = {}
    with lab.inside():
        platform = HostsPlatform(settings, STACK, "a1", kinds={}, recorded=lambda: records)
        yield PlatformCase(
            "hosts",
            folder,
            platform,
            lambda: unplugged(host),
            records=records,
            python="/usr/bin/python3",
        )
        for one in platform.found():
            known = Recorded(f"machine.{one.machine}", "machine", {}, place=one.place)
            finish(platform.delete(known, data=Data.DELETE))
        platform.dispose(data=Data.DELETE)
    assert host.snapshot() == before


@contextmanager
def unplugged(host: Host) -> Iterator[None]:
    host.unplug()
    try:
        yield
    finally:
        host.plug_in()


def words(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.Error:
        return []


@cloud_exhaustive
def test_what_exists_says_whose_it_is(case: PlatformCase) -> None:
    """Enough to rebuild a lost state: a record made of it finds the machine, and removes it."""
    assert case.platform.found() == ()
    resource = case.create()
    (one,) = case.platform.found()
    assert one.machine == "one"
    assert one.address in ("", case.addresses["one"])
    assert one.place == resource.place
    known = Recorded(resource.address, resource.kind, {}, place=one.place)
    assert isinstance(case.see(known), Present)
    finish(case.platform.delete(replace(known, holds_data=True), data=Data.KEEP))
    assert case.platform.found() == ()  # data that is kept is no machine


@far_ones_exhaustive
def test_what_was_created_is_what_was_wanted(case: PlatformCase) -> None:
    resource = case.create()
    assert wrong(resource, case.see(resource)) == set()
    assert wrong(resource, case.see(recorded(resource))) == set()


def test_creation_can_be_repeated_and_resumed(case: PlatformCase) -> None:
    resource = case.begin()
    count = len(list(case.platform.create(resource, {})))
    for done in range(1, count + 1):
        steps = case.platform.create(resource, {})
        for _ in range(done):
            next(steps).run()
    power = case.platform.power("one")
    finish(case.platform.create(resource, {}))
    assert wrong(resource, case.see(resource)) == set()
    assert case.platform.power("one") == power
    assert case.platform.trouble() == ""


def test_what_is_half_made_is_not_taken_for_whole(case: PlatformCase) -> None:
    resource = case.begin()
    next(case.platform.create(resource, {})).run()
    seen = case.see(resource)
    assert seen is None or wrong(resource, seen)


def test_what_is_not_there_is_none(case: PlatformCase) -> None:
    resource = case.resource_of(case.machine())
    assert case.see(resource) is None
    assert case.see(recorded(resource)) is None
    assert not is_on(case.platform)


@far_ones_exhaustive
def test_an_update_brings_the_changed_keys_and_no_others(case: PlatformCase) -> None:
    case.create()
    power = case.platform.power("one")
    wanted = case.resource_of(case.machine(text="second"))
    assert wrong(wanted, case.see(wanted)) == {"file:/etc/server.conf"}
    finish(case.platform.update(wanted, {"file:/etc/server.conf": OnChange.RELOAD}))
    assert wrong(wanted, case.see(wanted)) == set()
    assert case.platform.power("one") == power  # a reload is no restart
    both = case.resource_of(case.machine(text="third", environment={"MORE": "1"}))
    assert wrong(both, case.see(both)) == {"file:/etc/server.conf", "service:server"}
    finish(case.platform.update(both, {"service:server": OnChange.RESTART}))
    assert wrong(both, case.see(both)) == {"file:/etc/server.conf"}


@far_ones_exhaustive
def test_an_update_removes_what_is_not_wanted_any_more(case: PlatformCase) -> None:
    plain = case.machine()
    more = (*plain.software.files, File("/etc/more", "more"))
    case.create(replace(plain, software=replace(plain.software, files=more)))
    wanted = case.resource_of(plain)
    (change,) = make_plan([wanted], case.records, {wanted.address: case.see(wanted)}).changes
    assert "file:/etc/more" in change.changed
    finish(case.platform.update(wanted, change.changed))
    assert wrong(wanted, case.see(wanted)) == set()


def is_on(platform: Platform) -> bool:
    """Whether it says so; of what is gone, a platform may refuse to tell."""
    with suppress(PlatformError):
        return platform.power("one").on
    return False


@pytest.mark.guards_data
@cloud_exhaustive
@pytest.mark.parametrize("data", Data)
def test_what_was_deleted_is_gone_and_its_data_only_when_told_so(
    case: PlatformCase, data: Data
) -> None:
    resource = case.create()
    if case.kind == "local":
        folder = case.platform.reach("one").place("/var/lib/server")
        (folder / "row").write_text("precious")
    for _ in range(2):  # the second time there is nothing left to do
        finish(case.platform.delete(recorded(resource), data=data))
        assert case.see(resource) is None
        assert not is_on(case.platform)
    kept = case.platform.dispose(data=data)
    if case.kind == "local":
        assert [path.read_text() for one in kept for path in one.rglob("row")] == (
            [] if data is Data.DELETE else ["precious"]
        )
        assert list(case.folder.iterdir()) == [] or data is not Data.DELETE


@far_ones_exhaustive
def test_what_cannot_be_seen_is_unknown_and_never_unchanged(case: PlatformCase) -> None:
    if case.kind == "memory":
        pytest.skip("everything can be seen there")
    resource = case.create()
    with case.blind():
        seen = case.see(resource)
    assert isinstance(seen, Unknown) or any(
        isinstance(value, Unknown) for value in seen.values.values()
    )


@far_ones_exhaustive
def test_power_tells_what_is_on_and_one_boot_from_the_next(case: PlatformCase) -> None:
    case.create()
    first = case.platform.power("one")
    assert first.on
    assert first.boot
    if case.kind == "memory":
        return  # nothing runs there that could be cut off
    case.platform.power_off("one", first.boot)
    assert not case.platform.power("one").on
    case.platform.start("one")
    second = case.platform.power("one")
    assert second.on
    assert second.boot != first.boot


def stands_still(case: PlatformCase) -> bool:
    """Whether all of a machine's processes stand still; where only that can be seen."""
    found = {psutil.Process(one.pid).status() for one in case.platform.breaking().processes("one")}
    assert found == {psutil.STATUS_STOPPED} or psutil.STATUS_STOPPED not in found
    return psutil.STATUS_STOPPED in found


@far_ones_exhaustive
def test_a_machine_is_frozen_at_the_boot_that_was_seen_and_goes_on(case: PlatformCase) -> None:
    case.create()
    breaking, power = case.platform.breaking(), case.platform.power("one")
    if reason := breaking.cannot(Breakage.FREEZE, "one"):
        with pytest.raises(Refused, match=reason):
            breaking.freeze("one", power.boot)
        return
    here = case.kind == "local"
    with pytest.raises(Refused):
        breaking.freeze("one", f"{power.boot}1")
    assert not here or not stands_still(case)
    breaking.freeze("one", power.boot)
    assert not here or stands_still(case)
    assert case.platform.power("one") == power
    for _ in range(2):
        breaking.thaw("one")
        assert not here or not stands_still(case)
    breaking.freeze("one", case.platform.power("one").boot)
    case.platform.start("one")  # whoever starts it need not know that it stands still
    assert not here or not stands_still(case)
    case.platform.power_off("one", case.platform.power("one").boot)
    breaking.thaw("one")
    assert not case.platform.power("one").on
    with pytest.raises(Refused, match="off"):
        breaking.freeze("one", power.boot)


def test_a_signal_reaches_the_very_process_it_is_meant_for(case: PlatformCase) -> None:
    if case.kind == "openstack":
        pytest.skip("its guests are stand-ins, in which no process runs")
    case.create()
    breaking = case.platform.breaking()
    if reason := breaking.cannot(Breakage.SIGNAL, "one"):
        with pytest.raises(Refused, match=reason):
            breaking.signal("one", ["1:1"], signal.SIGKILL)
        return
    (server,) = breaking.processes("one")
    breaking.signal("one", [f"{server.pid}:1"], signal.SIGKILL)
    assert breaking.processes("one") == (server,)
    breaking.signal("one", [server.identity], signal.SIGKILL)
    wait(lambda: breaking.processes("one") != (server,), deadline=60, what="its end")


@far_ones_exhaustive
def test_what_was_not_broken_is_brought_back_without_harm(case: PlatformCase) -> None:
    case.create()
    breaking, power = case.platform.breaking(), case.platform.power("one")
    breaking.thaw("one")
    if breaking.cannot(Breakage.CUT, "one") is None:
        breaking.mend("one")
    assert case.platform.power("one") == power


def test_addresses_are_given_once_and_lie_in_one_network(case: PlatformCase) -> None:
    if case.kind == "hosts":
        pytest.skip("a machine has the address of its host")
    names = [f"m{number}" for number in range(12)]
    first = dict(case.platform.allocate(names[:7], {}))
    more = dict(case.platform.allocate(names[7:], first))
    assert sorted({**first, **more}) == sorted(names)
    assert len({*first.values(), *more.values()}) == len(names)
    assert len({address.rpartition(".")[0] for address in (*first.values(), *more.values())}) == 1
    assert case.platform.occupied({**first, **more}) == {}


def test_lowering_is_pure_and_gives_the_same_each_time(case: PlatformCase) -> None:
    machine = case.machine()
    before = set(case.folder.rglob("*"))
    one, two = case.resource_of(machine), case.resource_of(machine)
    assert one == two
    assert one.address == "machine.one"
    assert one.holds_data
    assert "file:/etc/once" not in one.attributes
    assert set(case.folder.rglob("*")) == before
    changed = case.resource_of(case.machine(text="second"))
    differing = {key for key in one.values if one.values[key] != changed.values[key]}
    assert differing == {"file:/etc/server.conf"}
