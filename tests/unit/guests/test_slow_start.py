"""Waits for a machine that starts slowly."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Sequence

from pgstead import agent
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.installation import lay_down
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.guests.steps import settle
from pgstead.reach.base import Finished
from pgstead.reach.guest import late
from support.dummy_guest import DummyGuest
from support.machines import machine


def test_a_queued_service_is_not_restarted_because_an_answer_was_late() -> None:
    class Busy(DummyGuest):
        was_late = False

        def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
            if "list-jobs" in argv:
                if not self.was_late:
                    self.was_late = True
                    raise late("thing-1", argv, timeout)
                self.running.add("thing.service")
            return super().run(argv, timeout=timeout)

    wanted, reach = conventional(machine()), Busy()
    guest = RunningMachine(wanted, "a cloud", reach)
    lay_down(guest, {}, ())
    reach.running.clear()
    inside = attributes.inside(wanted, str, sees_inside=True)
    settle(guest, attributes.machine_resource(wanted, inside, {}))
    assert reach.was_late
    assert not [argv for argv in reach.ran if "restart" in argv]


def test_a_machine_may_take_minutes_to_answer_while_its_services_start() -> None:
    class Slow(DummyGuest):
        needs = 0

        def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
            assert timeout >= self.needs, argv
            if "list-jobs" in argv:
                self.running.add("thing.service")
                self.needs = 0
            return super().run(argv, timeout=timeout)

    wanted, reach = conventional(machine()), Slow()
    guest = RunningMachine(wanted, "a cloud", reach)
    lay_down(guest, {}, ())
    reach.running.clear()
    reach.needs = 200
    inside = attributes.inside(wanted, str, sees_inside=True)
    settle(guest, attributes.machine_resource(wanted, inside, {}))
    assert reach.needs == 0


def test_one_command_waits_for_a_port() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        probe = agent.command("guests/port.py", *map(str, server.getsockname()))
        closed = subprocess.run([*probe, "0.2"], capture_output=True, check=False)
        assert (closed.returncode, closed.stderr) == (1, b"")
        with subprocess.Popen([*probe, "60"]) as waiting:
            server.listen()
        assert waiting.returncode == 0
