"""Observe machines: files, folders, commands, and whether their services run."""

from __future__ import annotations

import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from pgstead.agent.files.package_folder import installed
from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown, Value
from pgstead.machine import File
from pgstead.platforms.base import Found
from pgstead.platforms.local import processes
from pgstead.platforms.local.card import Card, read_card
from pgstead.platforms.local.files import explained, read_file
from pgstead.platforms.local.interpreter import is_outdated
from pgstead.platforms.local.places import SERVICES, MachinePlaces, Places
from pgstead.platforms.local.processes import Process
from pgstead.platforms.local.resources import machine_name, place
from pgstead.platforms.local.script import digest_of
from pgstead.platforms.local.supervisor import UP, Program, Supervisor, program_name
from pgstead.platforms.software import (
    OUTDATED,
    PRESENT,
    RUNNING,
    STOPPED,
    UNSUPERVISED,
    content_digest,
    octal,
    wanted_files,
)

Values = Mapping[str, Value | Unknown]


class Observation:
    """One look at a stack: the supervisor and the processes are read once for all machines."""

    def __init__(
        self, places: Places, stack_id: str, supervisor: Supervisor, digest: Callable[[str], str]
    ) -> None:
        self._places = places
        self._stack_id = stack_id
        self._supervisor = supervisor
        self._digest = digest

    def machine(self, address: str, target: Resource | Recorded) -> Observed:
        """One machine; None if its folder is gone, or holds only kept data."""
        here = self._places.machine(machine_name(address))
        try:
            with self._places.account.acting():
                if not (here.folder / SERVICES).is_dir():
                    return None  # at most, kept data
                card = read_card(here) or Card(machine_name(address), "")
                values = dict(self._values(here, card, target))
        except OSError as error:
            return Unknown(f"{error.filename}: {error.strerror}")
        outside = [key for key, value in values.items() if value == UNSUPERVISED]
        return Present(
            values, tuple(f"{_last(key)} runs outside its supervisor" for key in outside)
        )

    def running(self, resource: Resource) -> dict[str, str]:
        """For each service of a machine, the value of its `running:` key."""
        here = self._places.machine(machine_name(resource.address))
        keys = (key.partition(":") for key in resource.attributes)
        with self._places.account.acting():
            return {name: self._running(here, name) for kind, _, name in keys if kind == "running"}

    def _values(
        self, here: MachinePlaces, card: Card, target: Resource | Recorded
    ) -> Iterator[tuple[str, Value | Unknown]]:
        keys = dict.fromkeys([*target.values, *_card_keys(card)])
        files = wanted_files(target)
        secrets = {path for path, file in files.items() if file.secret}
        secrets |= {path for path, secret in card.files.items() if secret}
        for key in keys:
            kind, _, name = key.partition(":")
            if kind == "file":
                digest = self._digest if name in secrets else None
                value = _file(here.of(name), digest, files.get(name))
            else:
                value = self._value(here, kind, name)
            if value is not None:
                yield key, value

    def _value(self, here: MachinePlaces, kind: str, name: str) -> Value | Unknown:
        if kind == "mode":
            return _mode(here.of(name))
        if kind == "directory":
            return PRESENT if here.of(name).is_dir() else None
        if kind == "service":
            text = read_file(here.script(name))
            return digest_of(text) if text else None
        return self._running(here, name) if kind == "running" else None

    def _running(self, here: MachinePlaces, service: str) -> str:
        machine = here.folder.name
        program = self._programs.get(program_name(service, machine))
        main = processes.find(program.pid) if program and program.state in UP else None
        if main and not processes.is_becoming(main):
            return OUTDATED if is_outdated(main, self._places.account) else RUNNING
        mine = (one for one in self._processes if one.machine == machine)
        holding = [one.pid for one in processes.holders(here.lock(service), mine)]
        if holding and not (main and main.pid in holding):
            return UNSUPERVISED
        return RUNNING if main else STOPPED

    @cached_property
    def _programs(self) -> Mapping[str, Program]:
        return self._supervisor.programs()

    @cached_property
    def _processes(self) -> list[Process]:
        return processes.of_stack(self._stack_id, self._places.machines, self._places.account.uid)


def _card_keys(card: Card) -> Iterable[str]:
    """Keys of what was created and may no longer be wanted."""
    yield from (f"file:{path}" for path in card.files)
    for service in card.services:
        yield f"service:{service.name}"
        yield f"running:{service.name}"


def _file(path: Path, secret: Callable[[str], str] | None, wanted: File | None) -> Value | Unknown:
    try:
        is_package = path.is_symlink() and path.is_dir()
        text = installed(str(path)) if is_package else read_file(path)
    except PermissionError as error:
        return Unknown(f"{error.filename}: {error.strerror}")
    return None if text is None else content_digest(text, secret, wanted)


def _mode(path: Path) -> str | None:
    try:
        return octal(stat.S_IMODE(path.stat().st_mode))
    except FileNotFoundError, NotADirectoryError:
        return None


def _last(key: str) -> str:
    return key.partition(":")[2]


def find_machines(places: Places, stack: str) -> tuple[Found, ...]:
    """The machines of all stacks of this name, found in the folders beside the stack's own."""
    base = places.root.parent
    with explained(base):
        roots = sorted(base.glob(f"{stack}-*")) if base.is_dir() else []
    return tuple(one for root in roots for one in _of_root(replace(places, root=root), stack))


def _of_root(places: Places, stack: str) -> list[Found]:
    stack_id = places.root.name.removeprefix(f"{stack}-")
    if "-" in stack_id:
        return []  # of a stack whose name begins alike
    with places.account.acting(), explained(places.machines):
        # A folder without services only holds kept data.
        folders = [each for each in places.machines.glob("*") if (each / SERVICES).is_dir()]
        return [_found_machine(places, stack_id, folder) for folder in sorted(folders)]


def _found_machine(places: Places, stack_id: str, folder: Path) -> Found:
    card = read_card(places.machine(folder.name)) or Card(folder.name, "")
    return Found(
        machine=folder.name,
        stack_id=stack_id,
        address=card.address,
        place=place(places, folder.name, card.address, card.data),
        holds_data=bool(card.data),
        where=str(folder),
    )
