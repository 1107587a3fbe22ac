"""Work in a running machine: wait for it, push files, restart services."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain

from pgstead import agent
from pgstead.errors import PgsteadError, PlatformError
from pgstead.machine import File, Machine, Service
from pgstead.platforms.cloud_init.script import owners
from pgstead.platforms.cloud_init.units import unit_name, unit_path
from pgstead.platforms.guests.attributes import OS_DISK, unit_text
from pgstead.platforms.guests.inside import GIB
from pgstead.reach.base import Finished, Reach, named
from pgstead.reach.guest import GuestReach
from pgstead.reach.services import services_down
from pgstead.waiting import wait

RESULT = "/var/lib/cloud/data/result.json"
"""The file that cloud-init writes at its end, with the errors of its modules."""

RELOAD_SECONDS = 30.0
RESTART_SECONDS = 120.0
GROWTH_SECONDS = 60.0

POLL = (0.2, 2.0)
"""Seconds between two looks: at first, and at most."""

PORT_SECONDS = 4.0
"""For how long one command waits for a port. To start a command costs a machine far more than to
try the port again."""


def restart(reach: Reach, machine: str, service: str) -> None:
    """Restart one service of a machine. Raises `PlatformError` if it does not start again."""
    done = reach.run(["systemctl", "restart", f"{service}.service"], timeout=RESTART_SECONDS)
    done.check(f"{service} of {machine} did not restart")


class RunningMachine:
    """A running machine; `reach` is the way into it, None where there is none.

    `where` is its host or cloud, in words. `environment` are variables for what installs software.
    """

    def __init__(
        self,
        machine: Machine,
        where: str,
        reach: Reach | None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.machine, self.reach = machine, reach
        self.environment = environment or {}
        self.name = f"{machine.name} on {where}"

    # -- the first boot

    def first_boot_errors(self) -> tuple[str, ...] | None:
        """The errors that cloud-init reports; None while it has not ended.

        Raises `PlatformError` where the machine cannot be asked.
        """
        text = self.way.read(RESULT)
        if text is None:
            return None
        try:
            result = json.loads(text)
        except ValueError:  # a reset has emptied it; the checks that follow say what else it cost
            return ()
        return tuple(str(one) for one in result.get("v1", {}).get("errors", []))

    # -- a machine that was set up

    def answers(self) -> bool:
        """Whether the machine can be reached now."""
        return self.reach is not None and _succeeds(self.reach, ["true"], 10)

    def wait_reached(self, seconds: float) -> None:
        """Wait until it answers; without access, return at once. Raises `NotReady`."""
        if self.reach is not None:
            wait_answers(self.reach, self.name, seconds)

    def wait_ready(self, services: Iterable[Service]) -> None:
        """Wait until each service's port accepts connections on the machine. Raises `NotReady`."""
        for service in services:
            if service.ready is not None and self.reach is not None:
                seconds = service.ready.deadline * self._patience()
                self._wait_port(service, service.ready.port, seconds)

    def _patience(self) -> float:
        """How many times longer than on real hardware services may take to start."""
        return 1.0

    def _wait_port(self, service: Service, port: int, seconds: float) -> None:
        share = min(seconds, PORT_SECONDS * self._patience())
        argv = agent.command("guests/port.py", self.machine.peer_address, str(port), str(share))
        wait(
            lambda: _succeeds(self.way, argv, share + 60),
            deadline=seconds,
            what=f"{_own_name(service.name)} of {self.name} to accept on port {port}",
            error=lambda: self._log(service.name),
            interval=POLL,
        )

    def _log(self, service: str) -> str | None:
        """Why the service is down; if it runs, its last log lines, or else systemd's."""
        try:
            for down in services_down(self.way, [service]):
                return str(replace(down, name=_own_name(service)))
            lines = list(self.way.logs(service, lines=40))
        except PgsteadError:
            return None
        own = [line for line in lines if " systemd[1]: " not in line]
        return "\n".join((own or lines)[-5:]) or None

    def run(self, words: Sequence[str], *, timeout: float = 60.0) -> Finished:
        """Run a command; raises `PlatformError` if it fails."""
        done = self.way.run(words, timeout=timeout)
        if done.code != 0:
            why = (done.stderr or done.stdout).strip() or f"exit code {done.code}"
            raise PlatformError(f"{' '.join(named(words)[:3])} in {self.name}: {why}")
        return done

    # -- changes

    def install(self, script: str, *words: str, timeout: float) -> None:
        """Run a shell's script that installs software; $0 is the first of the words."""
        self.run(self.with_environment(["sh", "-c", script, *words]), timeout=timeout)

    def with_environment(self, words: Sequence[str]) -> list[str]:
        """A command with the variables for what installs software."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["env", *variables, *words] if variables else list(words)

    def push(self, paths: Iterable[str]) -> None:
        """Write those files and create those folders, as the machine's software defines them."""
        wanted = set(paths)
        software = self.machine.software
        if folders := owners(one for one in software.directories if one.path in wanted):
            self._change_paths("files/owners.py", chain.from_iterable(folders))
        self.write([file for file in software.files if file.path in wanted])

    def write(self, files: Sequence[File]) -> None:
        """Write files, with one request where that is possible."""
        if files and isinstance(self.way, GuestReach):
            self.way.push_all(files)
            return
        for file in files:
            self.way.push(file)

    def remove(self, paths: Sequence[str]) -> None:
        if paths:
            self._change_paths("files/remove.py", paths)

    def _change_paths(self, program: str, words: Iterable[str]) -> None:
        """The program's own error names the path and the reason."""
        self.way.run(agent.command(program, *words)).check(self.name)

    def push_units(self, services: Iterable[str]) -> None:
        """Write those services' units."""
        names = list(services)
        self.write([File(unit_path(name), unit_text(self.machine, name), 0o644) for name in names])
        if names:
            self.run(["systemctl", "daemon-reload"])

    def retire(self, services: Sequence[str]) -> None:
        """Stop services for good and remove their units."""
        for name in services:
            self.way.run(["systemctl", "disable", "--now", unit_name(name)], timeout=180)
        self.remove([unit_path(name) for name in services])
        if services:
            self.run(["systemctl", "daemon-reload"])

    def reload(self, service: str) -> None:
        """Have a service read its files again."""
        self.run(["systemctl", "reload", unit_name(service)], timeout=RELOAD_SECONDS)

    def restart(self, name: str) -> None:
        """Restart a service, or start it, and wait until it is ready."""
        service = self._service(name)
        seconds = service.stop_seconds + 30.0
        self.run(["systemctl", "enable", unit_name(name)])
        self.run(["systemctl", "restart", unit_name(name)], timeout=seconds)
        self.wait_ready([service])

    def grow(self, key: str, mount: str | None, size: int) -> None:
        """Grow the file system on that disk, and the system's partition, to `size` GiB.

        Without access, nothing is done.
        """
        if self.reach is None:
            return
        if key == OS_DISK:
            self._wait_grown("/", size)
            self.run(agent.command("disks/grow-root.sh"), timeout=120)
        elif mount:
            self._wait_grown(mount, size)
            self.run(agent.command("disks/grow.sh", mount), timeout=300)

    def _wait_grown(self, mount: str, size: int) -> None:
        """Wait until the machine sees the disk's new size: in a cloud that takes a while."""

        def grown() -> bool:
            said = self.run(agent.command("disks/size.sh", mount)).stdout
            return int(said) >= size * GIB

        wait(
            grown,
            deadline=GROWTH_SECONDS,
            what=f"{self.name} to see that the disk of {mount} has {size} GiB",
            error=lambda: "if that lasts, restart the machine: it reads the size when it starts",
            interval=POLL,
        )

    def _service(self, name: str) -> Service:
        for service in self.machine.software.services:
            if service.name == name:
                return service
        raise PlatformError(f"{self.name} has no service {name!r}")

    @property
    def way(self) -> Reach:
        """The way into the machine. Raises `PlatformError` where there is none."""
        if self.reach is None:
            raise PlatformError(
                f"pgstead has no access to {self.name}",
                hint="the stack file turns it off: see `platform`",
            )
        return self.reach


def _own_name(service: str) -> str:
    """On a shared host, a service's name has the stack's and the machine's before it."""
    return service.rpartition("_")[2]


def _succeeds(reach: Reach, words: Sequence[str], seconds: float) -> bool:
    try:
        return reach.run(words, timeout=seconds).code == 0
    except PgsteadError:
        return False


def wait_answers(reach: Reach, name: str, seconds: float) -> None:
    """Wait until the machine can be reached. Raises `NotReady` with the last reason."""
    wait(
        lambda: reach.run(["true"], timeout=10).code == 0,
        deadline=seconds,
        what=f"{name} to answer",
        interval=POLL,
        despite=PgsteadError,
    )
