"""A running domain, and its first boot."""

from __future__ import annotations

import shlex
import time
from typing import Any

from pgstead.errors import NotReady, PgsteadError, PlatformError
from pgstead.machine import Machine
from pgstead.platforms.cloud_init.progress import installation_progress
from pgstead.platforms.cloud_init.script import DONE, FAILED
from pgstead.platforms.guests.running_machine import POLL, RunningMachine
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.console import Console, failing_module_lines
from pgstead.platforms.libvirt.domain_xml import parsed, tray_is_open
from pgstead.platforms.libvirt.errors import explained
from pgstead.reach.base import Reach
from pgstead.waiting import wait

ASK_SECONDS = 30.0
"""Seconds between two questions to a machine whose console reports its first boot: each
question slows the boot down, above all with emulated processors."""

_NO_CLOUD_INIT = (
    "cloud-init wrote nothing: the image lacks it, or the image's initrd lacks the drivers of a CD"
    " on virtio-scsi (the modules virtio_scsi and sr_mod)"
)

EMULATED = 5.0
"""How many times longer services may take to start with emulated processors."""


class RunningDomain(RunningMachine):
    """A running machine, seen through `reach`, or through its console if there is none."""

    def __init__(self, machine: Machine, host: Host, domain: Any, reach: Reach | None) -> None:
        super().__init__(machine, host.name, reach)
        self.host, self.domain = host, domain
        self._unreached: str | None = None

    def wait_booted(self, console: Console, seconds: float) -> None:
        """Wait until the guest's system shows a sign of life; `NotReady` has the console's end."""

        def booted() -> bool:
            self._check_runs(console)
            if console.says("cloud-init") or console.says("login:") or self._tray_is_open():
                return True
            return self.answers()

        try:
            wait(booted, deadline=seconds, what=f"{self.name} to boot", interval=POLL)
        except NotReady as error:
            raise NotReady(
                f"{error.message}\nits console's last lines:\n{console.tail()}",
                hint=f"watch it with `virsh console {self.domain.name()}`; {self._boot_hint()}",
            ) from None

    def _boot_hint(self) -> str:
        if self._is_emulated():
            return "an emulated boot takes minutes: raise platform.boot_deadline"
        return (
            "raise platform.boot_deadline if it needs longer; if the console stays empty, this"
            " host's KVM may not work: set platform.virt_type to qemu"
        )

    def wait_first_boot(self, console: Console, seconds: float) -> None:
        """Wait until cloud-init has succeeded. Raises `PlatformError` with what failed."""
        asked = time.monotonic()

        def ended() -> bool:
            nonlocal asked
            self._check_runs(console)
            if (line := console.says(FAILED)) is not None:
                raise self._failed(line, console)
            heard = self._tray_is_open() or console.says(DONE) is not None
            if self.reach is None:
                return heard
            talks = console.says("cloud-init") is not None
            if talks and not heard and time.monotonic() < asked + ASK_SECONDS:
                return False
            asked = time.monotonic()
            return self._has_result(console)

        try:
            wait(
                ended,
                deadline=seconds,
                what=f"the first boot of {self.name}",
                error=lambda: self._unreached,
                progress=lambda: installation_progress("\n".join(console.lines())),
                interval=POLL,
            )
        except NotReady as error:
            raise NotReady(
                f"{error.message}\nits console's last lines:\n{console.tail()}",
                hint=_NO_CLOUD_INIT
                if console.says("login:") and not console.says("cloud-init")
                else "run the command again to keep waiting, or raise platform.cloud_init_deadline",
            ) from None

    def _check_runs(self, console: Console) -> None:
        with explained(f"state of {self.name}", self.host.name):
            if not self.domain.isActive():
                raise PlatformError(
                    f"{self.name} stopped during its first boot\n{console.tail()}",
                    hint=f"see /var/log/libvirt/{self.host.driver}/{self.domain.name()}.log on"
                    " the host",
                )

    def _has_result(self, console: Console) -> bool:
        """Whether cloud-init has ended, according to the machine itself."""
        try:
            errors = self.first_boot_errors()
        except PgsteadError as error:
            self._unreached = error.message
            return False
        self._unreached = None
        if errors:
            raise self._failed("; ".join(errors), console)
        return errors is not None

    def _failed(self, words: str, console: Console) -> PlatformError:
        lines = failing_module_lines(console.lines())[-15:] or console.tail().splitlines()
        listed = "\n".join(f"  {line}" for line in lines)
        domain = self.domain.name()
        virsh = shlex.join(["virsh", "-c", self.host.uri, f"destroy {domain}; undefine {domain}"])
        return PlatformError(
            f"the first boot of {self.name} failed: {words}\n{listed}",
            hint="in the machine, /var/log/cloud-init-output.log has details; to start over, run"
            f" `{virsh}` and then `pgstead up`, which keeps the data disk, but may replace the"
            " system disk",
        )

    def _tray_is_open(self) -> bool:
        with explained(f"state of {self.name}", self.host.name):
            return tray_is_open(parsed(self.domain.XMLDesc()))

    def _patience(self) -> float:
        return EMULATED if self._is_emulated() else 1.0

    def _is_emulated(self) -> bool:
        with explained(f"type of {self.name}", self.host.name):
            return parsed(self.domain.XMLDesc()).get("type") == "qemu"
