"""Write a machine's folders, files and start scripts, and run its setup commands."""

from __future__ import annotations

import os
import threading
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from pgstead.machine import Command, Directory, File, Machine, OnChange
from pgstead.platforms.base import stamp
from pgstead.platforms.local import processes
from pgstead.platforms.local.card import Card, card_of, read_card, write_card
from pgstead.platforms.local.files import (
    explained,
    make_folder,
    own_folder,
    remove_tree,
    write_file,
    write_package,
)
from pgstead.platforms.local.places import MachinePlaces, Places
from pgstead.platforms.local.resources import local_mode
from pgstead.platforms.local.script import environment, script
from pgstead.run import run
from pgstead.waiting import wait

SETUP = "setup"
SETUP_SECONDS = 600.0


@dataclass(frozen=True)
class Layout:
    """A machine's files, as they should be."""

    places: Places
    stack_id: str
    machine: Machine

    @property
    def here(self) -> MachinePlaces:
        return self.places.machine(self.machine.name)

    def write_all(self, bindings: Mapping[str, str]) -> None:
        """Write everything; `bindings` replace bootstrap-only values."""
        software = self.machine.software
        self._write(software.directories, software.files, bindings)
        self.note()

    def write(self, paths: Collection[str]) -> None:
        """Write those files and folders, and the start scripts, of an existing machine."""
        software = self.machine.software
        folders = [one for one in software.directories if one.path in paths]
        files = [one for one in software.files if one.on_change is not OnChange.CREATE_ONLY]
        self._write(folders, [one for one in files if one.path in paths], {})

    def remove(self, paths: Collection[str], services: Collection[str]) -> None:
        """Remove files, and the start scripts of services."""
        gone = [self.here.of(path) for path in paths]
        gone += [self.here.script(service) for service in services]
        with self.places.account.acting():
            for path in gone:
                with explained(path):
                    path.unlink(missing_ok=True)

    def note(self, card: Card | None = None) -> None:
        """Write the machine's card; by default from its wanted state."""
        with self.places.account.acting():
            write_card(self.here, card or card_of(self.machine))

    def noted(self) -> Card | None:
        with self.places.account.acting(), explained(self.here.card):
            return read_card(self.here)

    def set_up(self, command: Command) -> None:
        """Run a setup command, unless what it creates exists.

        If an earlier pgstead started the command and it still runs, it is waited for: its
        output goes to a file, so it does not depend on the process that started it.
        """
        wait(self._no_setup_runs, deadline=SETUP_SECONDS, what=f"{command.name} to end")
        done = Path(command.creates)
        with self.places.account.acting(), explained(done):
            if done.exists():
                return
            make_folder(self.here.log(SETUP).parent)
            output = _appended(self.here.log(SETUP))
        with output:
            run(
                command.argv,
                user=self.places.account.user,
                env=environment(self.stack_id, self.machine.name, SETUP, self.here.folder),
                cwd=self.here.folder,
                output=output,
                timeout=SETUP_SECONDS,
            )

    def _no_setup_runs(self) -> bool | None:
        account = self.places.account
        found = processes.of_stack(self.stack_id, self.places.machines, account.uid)
        mine = (one for one in found if one.machine == self.machine.name)
        return None if any(one.service == SETUP for one in mine) else True

    def _write(
        self, directories: Iterable[Directory], files: Iterable[File], bindings: Mapping[str, str]
    ) -> None:
        here = self.here
        with self.places.account.acting():
            make_runtime(self.places, here)
            for folder in (here.folder, here.script("x").parent, here.lock("x").parent):
                make_folder(folder)
            for directory in directories:
                path = here.of(directory.path)
                if not (directory.data and path.is_dir()):  # the server sets its permissions itself
                    make_folder(path, local_mode(directory.mode))
            for file in files:
                lay_down(here.of(file.path), replace(file, content=file.bound(bindings)))
            for service in self.machine.software.services:
                text = script(here, self.stack_id, self.machine.name, service)
                write_file(here.script(service.name), text)


def lay_down(place: Path, file: File) -> None:
    """Write a machine's file or package at its real place."""
    write = write_package if file.package else write_file
    write(place, file.content, local_mode(file.mode))


_making_root = threading.Lock()


def make_root(places: Places) -> None:
    """Create the stack's folder, which belongs to the servers' user."""
    root, account = places.root, places.account
    with _making_root, explained(root):
        root.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        if not root.exists():
            # It appears with its owner: who is killed in between would lock that user out.
            made = root.with_name(f".{root.name}.new")
            made.mkdir(mode=0o700, exist_ok=True)
            if account.switch:
                os.chown(made, account.uid, account.gid, follow_symlinks=False)
            made.rename(root)
        elif account.switch and root.stat().st_uid != account.uid:
            os.chown(root, account.uid, account.gid, follow_symlinks=False)
    with account.acting():
        make_folder(places.machines)


def make_runtime(places: Places, here: MachinePlaces) -> None:
    """Create the machine's folder for sockets, which is gone after a restart of the system."""
    if here.runtime.parent == places.short:
        own_folder(places.short.parent, places.account.uid)
        own_folder(places.short, places.account.uid)
    make_folder(here.runtime)


def put_aside(places: Places, machine: str, data: Collection[str]) -> None:
    """Move a machine's data folders away, if they hold anything."""
    here = places.machine(machine)
    with explained(here.folder):
        full = [path for path in data if _holds_anything(here.of(path))]
    if not full:
        return
    aside = _unused(places.kept, machine)
    for path in full:
        target = aside / path.lstrip("/")
        with explained(target):
            make_folder(target.parent)
            here.of(path).replace(target)


def remove_machine(places: Places, machine: str, keep: Collection[str] = ()) -> None:
    """Remove a machine's folder and its sockets, except for the folders to keep."""
    here = places.machine(machine)
    with explained(here.folder):
        kept = [here.of(path) for path in keep if _holds_anything(here.of(path))]
    remove_tree(here.folder, but=kept)
    if here.runtime.parent == places.short:
        remove_tree(here.runtime)


def _holds_anything(path: Path) -> bool:
    return path.is_dir() and any(path.iterdir())


def _unused(kept: Path, machine: str) -> Path:
    name = f"{machine}-{stamp()}"
    number = 0
    while (path := kept / f"{name}{f'-{number}' if number else ''}").exists():
        number += 1
    return path


def _appended(path: Path) -> IO[bytes]:
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC
    return os.fdopen(os.open(path, flags, 0o600), "ab")
