"""Whether a machine is on, and how to switch it off at once."""

from __future__ import annotations

import signal

from pgstead.errors import Refused
from pgstead.platforms.base import Power
from pgstead.platforms.local import processes
from pgstead.platforms.local.script import REACH
from pgstead.platforms.local.services import Services
from pgstead.waiting import wait

FREEZE_SECONDS = 20.0
"""For all of a machine's processes to be suspended: under load, listing them is slow."""


def power(services: Services) -> Power:
    """A machine is on while one of its processes lives; its oldest process identifies the boot."""
    return of(oldest(services))


def oldest(services: Services) -> processes.Process | None:
    """The machine's oldest process. Commands of pgstead itself, such as `df`, do not count."""
    return next((process for process in services.processes() if process.service != REACH), None)


def of(oldest_process: processes.Process | None) -> Power:
    """The power of a machine whose oldest process this is."""
    return Power(oldest_process is not None, oldest_process.identity if oldest_process else "")


def check_boot(services: Services, boot: str) -> None:
    """Raise `Refused` if the machine is on, but not at that boot."""
    now = power(services)
    if now.on and now.boot != boot:
        raise Refused(
            f"{services.card.machine} was restarted in the meantime (boot {now.boot}, not"
            f" {boot}): nothing was done to it",
            hint="check the machine again before you decide",
        )


def power_off(services: Services, boot: str) -> None:
    """Kill every process of that boot and verify that all are gone; nothing starts again.

    All are suspended first, so that none can react to the death of another, as in a real power
    failure: no clean shutdown, no last message to a client.
    """
    check_boot(services, boot)
    services.supervisor.deactivate(services.card.machine)
    freeze(services)
    services.cut_off()


def freeze(services: Services) -> None:
    """Suspend every process of the machine, by a signal that none of them can catch."""
    name, told = services.card.machine, set[str]()
    wait(lambda: _all_frozen(services, told), deadline=FREEZE_SECONDS, what=f"{name} to be frozen")


def thaw(services: Services) -> None:
    """Resume all of its processes; for those that run, this changes nothing."""
    name = services.card.machine
    wait(lambda: _all_thawed(services), deadline=FREEZE_SECONDS, what=f"{name} to go on")


def _all_thawed(services: Services) -> bool:
    """Resume all, even those that seem to run: the kernel may still have a stop pending for them.

    A process that was started meanwhile takes another round.
    """
    mine = services.processes()
    for process in mine:
        processes.send(process, signal.SIGCONT)
    return not any(map(processes.is_frozen, mine))


def _all_frozen(services: Services, told: set[str]) -> bool | None:
    """Suspend all of them; a process that was started meanwhile takes another round.

    `told` are the processes that got the signal. One of them that waits in the kernel counts as
    suspended: it stops before it runs on. It may wait forever: a parent does until its child runs
    another program (vfork(2)), and the child may be suspended before that.
    """
    moving = [
        one
        for one in services.processes()
        if not processes.is_frozen(one) and not (one.identity in told and processes.is_held(one))
    ]
    for process in moving:
        processes.send(process, signal.SIGSTOP)
        told.add(process.identity)
    return None if moving else True
