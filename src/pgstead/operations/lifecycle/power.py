"""Stop and start machines; their data is kept."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from pgstead.clusters.etcd.stop import holds_of_stop, stop_machine
from pgstead.clusters.groups import group, layers
from pgstead.clusters.patroni import slots
from pgstead.clusters.work import stop_cleanly
from pgstead.engine.resource import WHOLE_CLUSTER
from pgstead.errors import ClientError, NotReady
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.repairs.disks import missing_disks, refuse_missing
from pgstead.operations.session import Session, open_session
from pgstead.operations.status import await_serving
from pgstead.operations.timeline.command_records import record_command
from pgstead.parallel import side_by_side

Accept = Callable[[tuple[str, ...]], bool]


AGAIN = "run the same command again to continue; `pgstead status` shows what is running"


def stop(
    file: Path, machine: str | None, *, accept: Accept, tell: Tell = nobody
) -> tuple[str, ...]:
    """Stop one machine or all: load balancers first, etcd last. Gives their names.

    On Ctrl-C, `tell` is called at once, and `Interrupted` is raised at the next good moment.
    """
    with open_session(file, command="stop") as session:
        session.use_running()
        names = _named(session, machine)
        if not accept(names):
            return ()
        groups = session.groups_with_reach
        is_one = machine is not None and session.platform.has_servers
        holds = holds_of_stop(groups, names[0]) if is_one else WHOLE_CLUSTER
        record_command(session, "stop", machine or "", chooses_leader=holds == WHOLE_CLUSTER)
        session.closing.enter_context(session.holds.during("stop", holds))
        live = {each.name for each in session.live_machines if each.name in names}
        for scope in groups.patroni.values():
            if scope.members.keys() & live:
                with suppress(ClientError, NotReady):  # at its start, Patroni drops unknown slots
                    for step in slots.keep(scope):
                        step.run()
        order = reversed(_layers(session, names))

        def act(name: str) -> None:
            if machine:
                stop_machine(session.platform, groups, name)
            else:
                stop_cleanly(groups, name, partial(session.platform.stop, name))

        _stoppable(lambda: _in_order(act, order), names, tell)
        return names


def start(file: Path, machine: str | None, *, tell: Tell = nobody) -> tuple[str, ...]:
    """Start one machine or all: etcd first. Gives their names.

    Those on hosts in maintenance stay stopped, and may not be named. If a machine's disk is
    missing, the others are started, and `Refused` is raised.

    Waits until they are healthy members of the stack, or, if other machines stay stopped, only
    until they are running. Raises `NotReady` if they do not get healthy. For Ctrl-C see `stop`.
    """
    with open_session(file, command="start") as session:
        session.use_running()
        if machine is not None:
            session.must_not_rest(machine)
        resting = session.resting
        names = tuple(name for name in _named(session, machine) if name not in resting)
        missing = missing_disks(session, names)
        record_command(session, "start", machine or "")
        session.closing.enter_context(session.holds.until_led("start"))
        session.closing.enter_context(session.holds.during("start", names))
        if missing:
            others = tuple(name for name in names if name not in missing)
            order = _layers(session, others)
            _stoppable(lambda: _in_order(session.platform.start, order), others, tell)
            refuse_missing(missing)
        _stoppable(lambda: started(session, names), names, tell)
        return names


def _stoppable(work: Callable[[], None], names: tuple[str, ...], tell: Tell) -> None:
    message = f"interrupted: some of {', '.join(names)} may be running, others not"
    stoppable(work, message=message, hint=AGAIN, tell=tell)


def started(session: Session, names: tuple[str, ...]) -> None:
    """Start machines, etcd first, and wait as `start` does."""
    _in_order(session.platform.start, _layers(session, names))
    with session.unlocked_if_long():
        await_serving(session, names)


def _named(session: Session, machine: str | None) -> tuple[str, ...]:
    if machine is not None:
        return (session.machine(machine).name,)
    return tuple(each.name for each in session.machines)


def stop_servers(session: Session, machine: str, *services: str) -> None:
    """Stop them to work on their data, and wait for as long as PostgreSQL's shutdown gets on."""
    groups = group(session.machines, platform=session.platform)
    stop = partial(stop_services, session, machine, *services)
    stop_cleanly(groups, machine, stop, checkpoint=False)


def stop_services(session: Session, machine: str, *services: str) -> None:
    """A machine with a system of its own stays on. The stack file need not have it."""
    if session.platform.kind == "local":
        session.platform.stop(machine)
    else:
        _systemctl(session, machine, "stop", services)


def start_servers(session: Session, machine: str, *services: str) -> None:
    if session.platform.kind == "local":
        session.platform.start(machine)
    else:
        _systemctl(session, machine, "start", services)


def _systemctl(session: Session, machine: str, verb: str, services: tuple[str, ...]) -> None:
    done = session.platform.reach(machine).run(("systemctl", verb, *services), timeout=300.0)
    done.check(f"cannot {verb} {', '.join(services)} of {machine}", error=NotReady)


def _layers(session: Session, names: tuple[str, ...]) -> list[list[str]]:
    """Machines in order of their dependencies; those of a layer do not depend on each other."""
    return layers(machine for machine in session.machines if machine.name in names)


def _in_order(act: Callable[[str], None], order: Iterable[list[str]]) -> None:
    for names in order:
        side_by_side(act, names)
