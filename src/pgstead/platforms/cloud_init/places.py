"""Replace tokens by the places of a conventional Debian or Ubuntu system."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from pgstead.errors import PlatformError
from pgstead.machine import Machine, replace_tokens
from pgstead.platforms.cloud_init.restarts import restart_guards
from pgstead.platforms.cloud_init.weights import with_weights

POSTGRESQL = "/usr/local/lib/pgstead/postgresql"
"""The link that the machine's first boot sets to the newest PostgreSQL's programs, used where
the stack file names no version."""

_POSTGRESQL_PROGRAMS = frozenset(
    (
        "initdb",
        "pg_basebackup",
        "pg_controldata",
        "pg_ctl",
        "pg_isready",
        "pg_rewind",
        "postgres",
        "psql",
    )
)
_OF_VERSION = "/usr/lib/postgresql/{}/bin"
_FOLDERS = {"chronyd": "/usr/sbin", "haproxy": "/usr/sbin"}


def conventional(machine: Machine) -> Machine:
    """The machine with its tokens replaced: every file is where its path says.

    Programs get their full path, except for those that an image may also have in /usr/local:
    systemd and the first boot's script look for these themselves. It also gets the files that keep
    the system from restarting its servers, and their shares of the processor.
    """
    folder = postgresql_folder(machine)
    real = located(with_weights(machine), lambda value: conventional_text(value, folder))
    files = dict.fromkeys((*real.software.files, *restart_guards(real)))
    return replace(real, software=replace(real.software, files=tuple(files)))


def located(
    machine: Machine,
    text: Callable[[str], str],
    path: Callable[[str], str] = str,
    service: Callable[[str], str] = str,
) -> Machine:
    """The machine with real places: `text` replaces tokens, `path` paths and `service` names."""

    def reader(name: str | None) -> str | None:
        return None if name is None else service(name)

    software = machine.software
    return replace(
        machine,
        software=replace(
            software,
            packages=tuple(replace(one, service=reader(one.service)) for one in software.packages),
            directories=tuple(replace(one, path=path(one.path)) for one in software.directories),
            files=tuple(
                replace(
                    one,
                    path=path(one.path),
                    content=text(one.content),
                    service=reader(one.service),
                )
                for one in software.files
            ),
            setup=tuple(
                replace(
                    one,
                    argv=tuple(map(text, one.argv)),
                    trial=tuple(map(text, one.trial)),
                    repair=tuple(map(text, one.repair)),
                    reads=tuple(map(path, one.reads)),
                    creates=path(text(one.creates)),
                    service=reader(one.service),
                )
                for one in software.setup
            ),
            services=tuple(
                replace(
                    one,
                    name=service(one.name),
                    command=tuple(map(text, one.command)),
                    afterwards=tuple(map(text, one.afterwards)),
                    beforehand=tuple(map(text, one.beforehand)),
                    before=reader(one.before),
                    environment={key: text(value) for key, value in one.environment.items()},
                )
                for one in software.services
            ),
        ),
    )


def conventional_text(
    value: str, postgresql: str = POSTGRESQL, path: Callable[[str], str] = str
) -> str:
    """A text with its tokens replaced; `postgresql` is the folder of PostgreSQL's programs."""

    def place(kind: str, name: str) -> str:
        return path(name) if kind == "path" else _program(kind, name, postgresql)

    return replace_tokens(value, place)


def postgresql_folder(machine: Machine) -> str:
    """The folder of PostgreSQL's programs: of the version that it names, or the link."""
    major = machine.postgresql
    return _OF_VERSION.format(major) if major else POSTGRESQL


def _program(kind: str, name: str, postgresql: str) -> str:
    if kind == "dir":
        software, _, major = name.partition(":")
        if software != "postgresql":
            raise PlatformError(f"{name!r} has no folder of programs of its own on a machine")
        return _OF_VERSION.format(major) if major else postgresql
    if name in _POSTGRESQL_PROGRAMS:
        return f"{postgresql}/{name}"
    return f"{_FOLDERS[name]}/{name}" if name in _FOLDERS else name
