"""The steps that make, change and remove a machine. Each one can be run again at any point."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from pgstead.engine.resource import EVERY_SERVICE, Data, Step, Steps
from pgstead.errors import CommandFailed
from pgstead.machine import Command, OnChange
from pgstead.platforms.local import processes, shared_memory
from pgstead.platforms.local.card import Card, card_of
from pgstead.platforms.local.files import explained, tail_of
from pgstead.platforms.local.layout import SETUP, Layout, make_root, put_aside, remove_machine
from pgstead.platforms.local.places import Places
from pgstead.platforms.local.services import Services
from pgstead.platforms.software import OUTDATED, STOPPED, UNSUPERVISED, Actions, actions

ServicesOf = Callable[[Card], Services]


def create(layout: Layout, services_of: ServicesOf, bindings: Mapping[str, str]) -> Steps:
    """Create a machine: write its files, set it up, start it, wait for it."""
    machine = layout.machine
    services = services_of(card_of(machine))

    def write_files() -> None:
        make_root(layout.places)
        if layout.noted() is None:
            # The machine is new: processes that still run in its name have lost their folder.
            services.cut_off()
        layout.write_all(bindings)

    yield Step(f"write the files of {machine.name}", write_files)
    for command in machine.software.setup:
        yield Step(f"set up: {command.name}", partial(_set_up, layout, command))
    yield Step(f"start {machine.name}", lambda: _start(layout, services))
    yield Step(f"wait until {machine.name} is ready", services.wait_ready)


def update(
    layout: Layout,
    services_of: ServicesOf,
    changed: Mapping[str, OnChange],
    running: Mapping[str, str],
) -> Steps:
    """Push what changed, then start, reload or restart the services that read it.

    `running` has each service's state: `running`, `stopped`, `unsupervised` or `outdated`.
    """
    machine = layout.machine
    stopped = frozenset(name for name, state in running.items() if state == STOPPED)
    todo = actions(machine.software, changed, stopped)
    services = services_of(card_of(machine))
    if todo.push or todo.remove or _commands(changed):
        yield Step(f"push files to {machine.name}", lambda: _push(layout, todo.sparing_programs()))
    for name in todo.retire:
        yield Step(f"stop {name}", partial(_retire, layout, services_of, name))
    if todo.start:
        yield Step(f"start {', '.join(todo.start)}", lambda: _bring_up(services, todo.start))
    for name in todo.reload:
        yield Step(f"reload {name}", partial(services.reload, name), reloads=name)
    others = {key: how for key, how in changed.items() if not key.startswith("running:")}
    for name in todo.restart:
        if running.get(name) == UNSUPERVISED:
            yield Step(f"take over {name}", partial(services.take_over, name), stops=name)
        elif (
            running.get(name) == OUTDATED and name not in actions(machine.software, others).restart
        ):
            yield Step(f"restart {name} alone", partial(services.restart_alone, name), stops=name)
        else:
            yield Step(f"restart {name}", partial(services.restart, name), stops=name)
    if todo.old_programs:
        remove = partial(layout.remove, todo.old_programs, ())
        yield Step(f"remove old programs from {machine.name}", remove)
    yield Step(f"record the settings of {machine.name}", layout.note)


def delete(places: Places, services: Services, data: Data) -> Steps:
    """Stop a machine, verify that it is gone, and remove it; its data stays unless told otherwise.

    The stop is clean, unless the data is deleted too.
    """
    name = services.card.machine

    def remove() -> None:
        services.supervisor.forget(name)
        with places.account.acting():
            if data is Data.ASIDE:
                put_aside(places, name, services.card.data)
            if data is Data.DELETE:
                shared_memory.release(places.machine(name).folder, places.account)
            remove_machine(places, name, services.card.data if data is Data.KEEP else ())

    stop = services.discard if data is Data.DELETE else services.stop_all
    yield Step(f"stop {name}", stop, stops=EVERY_SERVICE)
    fate = {Data.KEEP: ", but keep its data", Data.ASIDE: f", and move its data to {places.kept}"}
    rest = fate.get(data, "") if services.card.data else ""
    yield Step(f"remove the folder of {name}{rest}", remove)


def _set_up(layout: Layout, command: Command) -> None:
    try:
        layout.set_up(command)
    except CommandFailed as error:
        log = layout.here.log(SETUP)
        with layout.places.account.acting():
            text = tail_of(log)
        message = f"{error.message.partition(': ')[0]}\n{text}"
        raise CommandFailed(message, hint=f"the whole log is in {log}") from error


def _start(layout: Layout, services: Services) -> None:
    """Start the services; one that runs since before its files were written is restarted."""
    stale = [one for one in services.card.services if _is_stale(layout, services, one.name)]
    for service in stale:
        services.stop_one(service)
    services.start_all()


def _is_stale(layout: Layout, services: Services, name: str) -> bool:
    paths = [
        layout.here.of(one.path) for one in layout.machine.software.files if one.service == name
    ]
    paths.append(layout.here.script(name))
    with layout.places.account.acting(), explained(layout.here.folder):
        written = max(path.stat().st_mtime for path in paths)
    mains = services.main_processes(name)
    return any(processes.started_at(one) < written for one in mains)


def _push(layout: Layout, todo: Actions) -> None:
    """Write and remove files.

    Removed services stay on the card for now, so that a rerun finds them.
    """
    wanted = card_of(layout.machine)
    known = layout.noted()
    going = [one for one in known.services if one.name in todo.retire] if known else []
    layout.write(todo.push)
    layout.remove(todo.remove, ())
    layout.note(replace(wanted, services=(*wanted.services, *going)))


def _retire(layout: Layout, services_of: ServicesOf, name: str) -> None:
    card = layout.noted()
    if card is None or name not in [one.name for one in card.services]:
        return
    services = services_of(card)
    services.stop_one(card.service(name))
    services.supervisor.remove(f"{name}@{card.machine}")
    left = card.without((name,))
    services.supervisor.configure(card.machine, left.services)
    layout.remove((), (name,))
    layout.note(left)


def _bring_up(services: Services, names: tuple[str, ...]) -> None:
    services.start_all(names)
    services.wait_ready(names)


def _commands(changed: Mapping[str, OnChange]) -> bool:
    return any(key.startswith("service:") for key in changed)
