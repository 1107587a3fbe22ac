"""Which Patroni a member installs from PyPI, and into which folder.

The agents predict Patroni's election, so no member gets whatever is newest on the day. Only the
folder shows in plans; the version counts when the folder is still empty.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from pgstead import agent
from pgstead.machine import path
from pgstead.modules.base import Context
from pgstead.modules.parts.software import numbers

TESTED = "4.1.6"
"""The version that pgstead is tested with, as in requirements.lock and patroni.lock."""

OLDEST_SAFE = "4.1.6"
"""`plan` warns of the faults of earlier versions."""

SETUP = "patroni"
"""The name of the setup command that installs it. Its last argument is the `requirement`."""

VENVS = "/opt/patroni"

UNNAMED = f"{VENVS}/newest"
"""The folder of a version that no stack file has named; `upgrade --packages` changes it in place.

With another name, every running member would restart, or its machine be replaced.
"""

_SETUP = re.compile(rf"setup:.*({VENVS}/[^/]+)/bin/patroni")


@dataclass(frozen=True, slots=True)
class Venv:
    """A Python environment with Patroni. A `named` version has a folder of its own."""

    version: str
    named: bool = False

    @property
    def folder(self) -> str:
        """Where it is on the machine."""
        return f"{VENVS}/{self.version}" if self.named else UNNAMED


def requirement(version: str) -> str:
    """What pip is asked for."""
    return f"patroni[etcd3,psycopg3]=={version}"


def lock_of(wanted: str) -> str:
    """The packages of a `requirement` with their hashes; empty unless it is the tested version."""
    is_tested = wanted == requirement(TESTED)
    return Path(__file__).with_name("patroni.lock").read_text("ascii") if is_tested else ""


def installation(
    folder: str, version: str, program: str = "patroni/venv_packages.py", *, hashes: bool = True
) -> tuple[str, ...]:
    """The command line that installs that version into the Python environment in the folder."""
    wanted = requirement(version)
    lock = lock_of(wanted) if hashes else re.sub(r" --hash.*", "", lock_of(wanted))
    return ("/usr/bin/python3", "-Ic", agent.source(program), path(folder), lock, wanted)


def version_key(owner: str) -> str:
    """Under which name the version that a cluster runs is remembered."""
    return f"patroni/version/{owner}"


def folder_key(owner: str) -> str:
    """Under which name the folder of a cluster's new members is remembered."""
    return f"patroni/folder/{owner}"


def installed_folder(recorded: Mapping[str, object]) -> str | None:
    """The folder that a machine was set up with, by its recorded values, if they tell."""
    matches = (_SETUP.fullmatch(key) for key, value in recorded.items() if value is not None)
    return next((match[1] for match in matches if match), None)


def chosen_venv(context: Context, wanted: str | None, owner: str, machine: str) -> Venv:
    """The wanted version; else what the member has; else its cluster's; else the tested one.

    `operations.planning.patroni_release` finds out what the cluster runs.
    """
    version, folder = (_kept(context, key(owner)) for key in (version_key, folder_key))
    if wanted is not None:
        return Venv(wanted, named=True)
    folder = installed_folder(context.recorded_values(f"machine.{machine}")) or folder or UNNAMED
    if folder != UNNAMED:
        return Venv(folder.removeprefix(f"{VENVS}/"), named=True)
    return Venv(version or TESTED)


def venv_cautions(venv: Venv | None, wanted: str | None) -> Iterator[str]:
    """A warning if a version that is no longer named stays behind the tested one."""
    if venv and venv.named and wanted is None and numbers(venv.version) < numbers(TESTED):
        yield (
            f"Patroni stays at {venv.version}, which patroni_version had named; to move to the"
            f" tested version, set patroni_version to {TESTED}."
        )


def _kept(context: Context, key: str) -> str | None:
    value = context.materials.recall(key)
    if value is not None:
        context.materials.remember(key, value)
    return value
