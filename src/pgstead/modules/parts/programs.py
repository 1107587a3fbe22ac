"""The agent's Python programs as files of a machine: the package, and a launcher for each."""

from __future__ import annotations

import posixpath

from pgstead import agent
from pgstead.machine import File, OnChange
from pgstead.membership import AGENT
from pgstead.modules.base import Context


def installed_program(
    context: Context,
    place: str,
    *names: str,
    service: str | None = None,
    alone: bool = False,
    verbs: tuple[str, ...] | None = None,
    never: str = "",
) -> tuple[File, ...]:
    """The files with which `place` imports those files of `agent/` and runs the last.

    `service` is reloaded for another version. A program that is `alone` in its folder gets only the
    part of the package that it imports. User data has no room for a package: there the program is
    one file, with only those `verbs`, and without what depends on the condition `never`.
    """
    if context.in_user_data:
        text = agent.joined(*names, verbs=verbs, inherits=context.is_current, never=never)
        return (_program(place, text, service),)
    content = agent.package(names[-1] if alone else None)
    launcher = _program(place, agent.launcher(content, *names), service)
    return _package(place, "current", content, None if alone else AGENT), launcher


def sent_program(place: str, name: str) -> tuple[File, File]:
    """The package and the launcher that a command sends to a machine, whatever `up` installed."""
    content = agent.package()
    return _package(place, "sent", content), _program(place, agent.launcher(content, name), None)


def _package(launcher: str, link: str, content: str, service: str | None = None) -> File:
    place = f"{posixpath.dirname(launcher)}/{agent.PACKAGES}/{link}"
    return File(
        place, content, mode=0o755, on_change=OnChange.RELOAD, service=service, package=True
    )


def _program(place: str, text: str, service: str | None) -> File:
    return File(place, text, mode=0o644, on_change=OnChange.RELOAD, service=service)
