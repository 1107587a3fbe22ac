"""Shell scripts that pgstead installs on a machine, for setup steps of several commands."""

from __future__ import annotations

import shlex

from pgstead.machine import Command, Directory, File, OnChange, binary, path
from pgstead.modules.base import Facts
from pgstead.render import render

FOLDER = "/usr/local/lib/pgstead"
AGENT_NOTES = "/var/lib/pgstead-agent"
DONE = "/var/lib/pgstead"
"""Where setup commands that create no file of their own note that they are done."""


def word(text: object) -> str:
    """`text` as one word of a shell's command line."""
    return shlex.quote(str(text))


def python(facts: Facts) -> str:
    """The interpreter of pgstead's programs on a machine."""
    return binary("python3") if facts.shares_kernel else "/usr/bin/python3"


def folders() -> tuple[Directory, ...]:
    """The folders of scripts, and of what they note."""
    return Directory(FOLDER, mode=0o755), Directory(DONE, mode=0o755)


def script(
    template: str,
    /,
    *,
    name: str | None = None,
    service: str | None = None,
    **values: object,
) -> File:
    """A template of `agent/` as a file on the machine; `service` is restarted when it changes.

    Without `name`, the template `pooler/pgbouncer.sh.j2` becomes the file `pgbouncer`.
    """
    name = name or template.rpartition("/")[2].removesuffix(".sh.j2")
    return File(
        f"{FOLDER}/{name}",
        render("pgstead.agent", template, word=word, **values),
        mode=0o755,
        on_change=OnChange.RELOAD if service is None else OnChange.RESTART,
        service=service,
    )


def call(name: str, *arguments: str) -> tuple[str, ...]:
    """The command line that runs an installed script."""
    return ("/bin/sh", path(f"{FOLDER}/{name}"), *arguments)


def step(name: str, *arguments: str, creates: str) -> Command:
    """An installed script as a setup command."""
    return Command(name, call(name, *arguments), creates=creates)
