"""The steps that set up a running server: by ssh, or by watching it do that itself."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pgstead.engine.resource import Resource, Step, Steps
from pgstead.errors import PgsteadError, PlatformError
from pgstead.machine import Machine
from pgstead.platforms.cloud_init import DONE, FAILED
from pgstead.platforms.guests.installing import lay_down
from pgstead.platforms.guests.running_machine import POLL, RunningMachine
from pgstead.platforms.guests.updating import settle
from pgstead.platforms.openstack import servers
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.disks import MachineDisks
from pgstead.platforms.openstack.naming import KEY
from pgstead.platforms.openstack.servers import Server
from pgstead.run import tail
from pgstead.waiting import wait

SET_UP = f"{KEY}set_up"
"""Metadata of a server whose machine has been set up."""

_LINES = 15


def is_set_up(server: Server) -> bool:
    """Whether its machine has been set up."""
    return SET_UP in server.about


class SettingUp:
    """Sets up one machine. `disks` and `server` can be given if they are known already."""

    def __init__(
        self,
        deployment: Deployment,
        resource: Resource,
        bindings: Mapping[str, str],
        disks: MachineDisks | None = None,
        server: Callable[[], Server | None] = lambda: None,
    ) -> None:
        self.deployment, self.resource, self.bindings = deployment, resource, bindings
        self.machine: Machine = resource.body
        self.name = self.machine.name
        self.disks = disks or MachineDisks(deployment, resource)
        self._known = server
        self._server: Server | None = None

    def steps(self) -> Steps:
        """First boot, software, readiness."""
        name = self.name
        if self.deployment.reach_of is None:
            yield Step(f"wait for the first boot of {name}", self.wait_first_boot)
            return
        yield Step(f"wait until {name} answers", self.wait_reached)
        yield Step(f"set up {name}", self.set_up)
        yield Step(f"wait until {name} is ready", self.wait_ready)

    def wait_reached(self) -> None:
        """Wait until it answers, and cloud-init has ended."""
        guest = self._guest()
        guest.wait_reached(self.deployment.settings.boot_deadline)
        if is_set_up(self.server):
            return
        wait(
            lambda: self._first_boot_ended(guest),
            deadline=self.deployment.settings.cloud_init_deadline,
            what=f"the first boot of {guest.name}",
            interval=POLL,
        )

    def _first_boot_ended(self, guest: RunningMachine) -> bool:
        try:
            errors = guest.first_boot_errors()
        except PgsteadError:
            return False
        if errors:
            raise PlatformError(
                f"the first boot of {guest.name} failed: {'; '.join(errors)}",
                hint="in the machine, /var/log/cloud-init-output.log tells more",
            )
        return errors is not None

    def set_up(self) -> None:
        """Install and configure everything, once."""
        if not is_set_up(self.server):
            found = self.disks.require()
            lay_down(self._guest(), self.bindings, found.data_ids)
            self._note()

    def wait_ready(self) -> None:
        """Wait until its services are ready."""
        guest = self._guest()
        settle(guest, self.resource)
        guest.wait_ready(self.machine.software.services)

    def wait_first_boot(self) -> None:
        """Without access: wait until the console reports that the first boot has succeeded."""
        seconds = self.deployment.settings.cloud_init_deadline
        if is_set_up(self.server):
            return
        if seconds:
            wait(
                self._heard,
                deadline=seconds,
                what=f"{self.name} to report the end of its first boot on its console",
                error=self._last_said,
                interval=POLL,
            )
        self._note()

    def _heard(self) -> bool:
        try:
            said = servers.console(self.deployment, self.server)
        except PgsteadError:  # `_last_said` reports it at the deadline
            return False
        if FAILED in said:
            raise PlatformError(
                f"the first boot of {self.name} failed:\n{tail(said, _LINES)}",
                hint="`openstack console log show` shows everything; delete the server to start"
                " over",
            )
        return DONE in said

    def _last_said(self) -> str:
        try:
            return tail(servers.console(self.deployment, self.server)) or "it says nothing"
        except PgsteadError as error:
            return f"{error.message}; cloud_init_deadline: 0 does without"

    def _note(self) -> None:
        """Note that it is set up: first on the data volume, which matters more."""
        self.disks.note_data(self.disks.require())
        servers.note(self.deployment, self.server, {SET_UP: "yes"})

    @property
    def server(self) -> Server:
        """The machine's server, as it was when these steps began."""
        if self._server is None:
            self._server = self._known() or servers.require(self.deployment, self.name)
        return self._server

    def _guest(self) -> RunningMachine:
        return self.deployment.guest(self.machine)
