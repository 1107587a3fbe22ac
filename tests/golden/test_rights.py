"""Nothing that runs as root or with a capability is steered by what a service's user can change."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import PurePosixPath

import pytest

from pgstead.agent.files.paths import SERVICE_USERS
from pgstead.machine import Machine, Software, unmarked
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from support.every_feature import stacks
from support.materials import FakeMaterials

NAMED_BY_ROOT = {
    "/run/haproxy/leave-virtual-ip": "keepalived takes a number from it: HAProxy's own verdict",
    "/etc/postgresql/container.env": "it is read before the container's first start only",
    "/var/lib/postgresql/data": "it is moved into place before the container's first start only",
    "/var/lib/postgresql/data.new": "it is created before the container's first start only",
}
"""Paths of services' users that a program of root's names, and why that gives them nothing."""


@pytest.fixture(scope="module")
def machines() -> list[Machine]:
    """On the local platform, nothing of a machine runs as root."""
    built: list[Machine] = []
    for stack in (stack for stack in stacks() if stack.platform.kind != "local"):
        backups = Backups(stack.backup, "/backups") if stack.backup else None
        context = Context(Facts(stack.platform.kind), FakeMaterials(), backups=backups)
        built += build(stack, context).machines
    return built


def is_exposed(path: str, software: Software) -> bool:
    """Whether a service's user can change the file, or what the path leads to."""
    theirs = {folder.path for folder in software.directories if folder.owner != "root"}
    files = {file.path for file in software.files if file.owner != "root"}
    return path in files or not theirs.isdisjoint(map(str, PurePosixPath(path).parents))


def paths_in(*texts: str) -> set[str]:
    return {path for text in texts for path in re.findall(r"@\{path:([^}]*)\}", unmarked(text))}


def named_by_root(software: Software) -> Iterator[str]:
    """The paths in root's commands, in the files that those name, and so on."""
    commands = [command.argv for command in software.setup if command.user == "root"]
    for service in software.services:
        words = (*service.command, *service.beforehand, *service.afterwards)
        if service.capabilities:  # its files may name those of its own user
            yield from paths_in(*words)
        elif service.user == "root":
            in_container = "-container" in "".join(service.command[:2])
            commands.append(service.command[:2] if in_container else words)
    texts = {file.path: file.content for file in software.files}
    seen: set[str] = set()
    new = paths_in(*(word for words in commands for word in words))
    while new:
        seen |= new
        new = paths_in(*(texts.get(path, "") for path in new)) - seen
    yield from seen


def test_root_names_nothing_that_a_services_user_can_change(machines: list[Machine]) -> None:
    exposed = {
        path
        for machine in machines
        for path in named_by_root(machine.software)
        if is_exposed(path, machine.software)
    }
    assert exposed == NAMED_BY_ROOT.keys()


def test_only_root_can_change_a_program(machines: list[Machine]) -> None:
    for software in (machine.software for machine in machines):
        programs = [
            file.path for file in software.files if file.mode & 0o111 or file.path.endswith(".py")
        ]
        programs += [command.creates for command in software.setup if "/bin/" in command.creates]
        programs += paths_in(*(service.command[0] for service in software.services))
        assert not [path for path in programs if is_exposed(path, software)]
        assert not [one for one in (*software.files, *software.directories) if one.mode & 0o022]


def test_root_distrusts_the_links_of_every_services_user(machines: list[Machine]) -> None:
    users = {service.user for machine in machines for service in machine.software.services}
    owners = {folder.owner for machine in machines for folder in machine.software.directories}
    assert users | owners == {"root", *SERVICE_USERS}
