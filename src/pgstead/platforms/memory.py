"""The memory platform only remembers machines: for trying a stack file, tests and benchmarks."""

from __future__ import annotations

import ipaddress
import json
import threading
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import ClassVar

from pgstead.engine.resource import Data, Observed, Present, Recorded, Resource, Step, Steps, Value
from pgstead.errors import PlatformError
from pgstead.machine import Machine, OnChange, unmarked
from pgstead.modules.base import Facts
from pgstead.platforms.base import Digest, Found, Power
from pgstead.platforms.cloud_init.places import located
from pgstead.platforms.faults import Unbreakable
from pgstead.platforms.software import attributes, resource_of
from pgstead.reach.base import Reach


class World:
    """Everything that exists on this platform. With a file, it outlives the process.

    Each change is one appended JSON line, so that its cost does not grow with the file. A
    half-written last line, left by a kill, is ignored.
    """

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._things: dict[str, dict[str, Value]] = {}
        if file and file.exists():
            self._replay(file.read_text(encoding="utf-8"))

    def get(self, address: str) -> dict[str, Value] | None:
        return self._things.get(address)

    def put(self, address: str, values: Mapping[str, Value] | None) -> None:
        """Set the values at an address; None removes it."""
        with self._lock:
            self._keep(address, None if values is None else dict(values))
            if self._file:
                line = json.dumps([address, values])
                with self._file.open("a", encoding="utf-8") as log:
                    log.write(line + "\n")

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses that hold something."""
        return frozenset(self._things)

    def _keep(self, address: str, values: dict[str, Value] | None) -> None:
        if values is None:
            self._things.pop(address, None)
        else:
            self._things[address] = values

    def _replay(self, text: str) -> None:
        for line in text.splitlines():
            try:
                address, values = json.loads(line)
            except ValueError:
                continue
            self._keep(address, values)


class MemoryProvider:
    """The fake behind unit tests: small, and held to the contract that the real ones pass."""

    def __init__(self, world: World) -> None:
        self.world = world

    def observe(self, targets: Mapping[str, Resource | Recorded]) -> Mapping[str, Observed]:
        return {address: self._look(address) for address in targets}

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Two steps, so that there is something in between to interrupt."""
        del recorded
        half = dict(list(resource.values.items())[: len(resource.attributes) // 2])
        yield self._put("make", resource.address, half)
        yield self._put("complete", resource.address, resource.values)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """One step per key; a key that the resource no longer has is removed."""
        for key in changed:
            yield Step(f"change {key}", partial(self._change, resource, key))

    def replace(self, resource: Resource, recorded: Recorded) -> Steps:
        """Remove it, then create it again."""
        yield self._put("remove", recorded.address, None)
        yield from self.create(resource, recorded=recorded)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """One step; data is kept unless it is to be deleted."""
        if recorded.holds_data and data is not Data.DELETE:
            yield self._put("keep data", f"data.{recorded.address}", recorded.values)
        yield self._put("remove", recorded.address, None)

    def _look(self, address: str) -> Observed:
        values = self.world.get(address)
        return None if values is None else Present(values)

    def _put(self, title: str, address: str, values: Mapping[str, Value] | None) -> Step:
        return Step(title, lambda: self.world.put(address, values))

    def _change(self, resource: Resource, key: str) -> None:
        values = dict(self.world.get(resource.address) or {})
        values.pop(key, None)
        if key in resource.attributes:
            values[key] = resource.attributes[key].value
        self.world.put(resource.address, values)


VERSIONS = {"postgresql": "17.0", "etcd": "3.5.21", "haproxy": "3.0.0", "patroni": "4.0.4"}
"""The versions that this platform's machines claim to run."""

NETWORK = ipaddress.ip_network("127.255.0.0/16")
"""Commands such as `status` connect to these addresses: they must be no other computer's."""


class MemoryPlatform:
    """Implements `platforms.base.Platform` but for what needs a machine that runs."""

    kind: ClassVar[str] = "memory"
    has_servers: ClassVar[bool] = False

    def __init__(self, world: World) -> None:
        self.provider = MemoryProvider(world)

    def resolve(self) -> Facts:
        """Made-up versions."""
        return Facts(self.kind, VERSIONS)

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """The next free addresses."""
        used = set(taken.values())
        unused = (address for address in map(str, NETWORK.hosts()) if address not in used)
        return dict(zip(machines, unused, strict=False))

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        """Nobody else takes addresses here."""
        del given
        return {}

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """A resource per machine, with its software's attributes."""
        return tuple(self._resource(machine, digest) for machine in machines)

    def _resource(self, machine: Machine, digest: Digest) -> Resource:
        resource = resource_of(machine, attributes(located(machine, unmarked), digest), {})
        return replace(resource, only_copy=False)  # there is no data to lose

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        del digest
        return self.provider.observe(targets)

    def found(self) -> tuple[Found, ...]:
        """All machines: the file belongs to one stack."""
        prefix = "machine."
        return tuple(
            Found(address.removeprefix(prefix), "", where="in memory")
            for address in sorted(self.provider.world.addresses)
            if address.startswith(prefix)
        )

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        del bindings
        return self.provider.create(resource, recorded=None)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        return self.provider.update(resource, changed)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        return self.provider.delete(recorded, data=data)

    def keeps_data(self, machine: str) -> bool:
        """There is no data."""
        del machine
        return False

    def kept(self) -> tuple[Path, ...]:
        """Nothing is kept in a folder."""
        return ()

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Nothing is shared, and nothing kept in a folder."""
        del data
        return ()

    def reach(self, machine: str) -> Reach:
        raise PlatformError(f"{machine} is on the memory platform, where nothing runs")

    def start(self, machine: str) -> None:
        self.reach(machine)

    def stop(self, machine: str) -> None:
        self.reach(machine)

    def restart(self, machine: str, service: str) -> None:
        del service
        self.reach(machine)

    def power(self, machine: str) -> Power:
        """On as soon as it exists."""
        return Power(on=self.provider.world.get(f"machine.{machine}") is not None, boot="1")

    def trouble(self) -> str:
        """Nothing can go wrong."""
        return ""

    def power_off(self, machine: str, boot: str) -> None:
        del boot
        self.reach(machine)

    def breaking(self) -> Unbreakable:
        return Unbreakable("nothing runs on the memory platform")
