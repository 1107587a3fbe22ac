"""Print requirements for pip.

`build`, `run`, `dev` and `libvirt` print that part of requirements.lock, with its hashes.
`wanted` prints all that pyproject.toml asks for, from which the lock is made.
`lowest` pins what users get, with all extras, to the oldest versions that are allowed.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
TEST_RUNNER = ("hypothesis", "jsonschema", "pytest", "pytest-timeout", "pytest-xdist")


def groups() -> dict[str, list[str]]:
    """What pyproject.toml asks for, by purpose."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))
    run, extras = project["project"]["dependencies"], project["project"]["optional-dependencies"]
    return {
        # setuptools builds the dependencies that have no wheel.
        "build": [*project["build-system"]["requires"], "editables", "setuptools"],
        "run": run,
        "dev": [*run, *project["dependency-groups"]["dev"], *extras["openstack"]],
        **extras,
    }


def lock_entries() -> list[str]:
    """Each package of the lock: its version and marker, its hashes, and what needs it."""
    return re.findall(r"^\w.*(?:\n .*)*", (PROJECT / "requirements.lock").read_text(), re.MULTILINE)


def name_of(requirement: str) -> str:
    """The package's name as the lock spells it."""
    return re.sub(r"[._]", "-", re.split(r"[^\w.-]", requirement, maxsplit=1)[0]).lower()


def locked(requirements: list[str]) -> list[str]:
    """The lock's entries for these requirements, and for all that they need."""
    entries = lock_entries()
    names = set(map(name_of, requirements))
    if unlocked := names - set(map(name_of, entries)):
        sys.exit(f"requirements.lock lacks {', '.join(sorted(unlocked))}\n  hint: scripts/lock.sh")
    while needed := {
        name_of(entry)
        for entry in entries
        if name_of(entry) not in names and names & set(entry.partition("# via ")[2].split(", "))
    }:
        names |= needed
    return [entry for entry in entries if name_of(entry) in names]


def requirements(kind: str) -> list[str]:
    """The requirements of that kind; raises KeyError for a kind that does not exist."""
    wanted = groups()
    if kind == "wanted":
        return sorted({requirement for group in wanted.values() for requirement in group})
    if kind == "lowest":
        of_users = (*wanted["run"], *wanted["libvirt"], *wanted["openstack"])
        pins = [entry.partition(" \\")[0] for entry in lock_entries()]
        return [
            *(requirement.replace(">=", "==") for requirement in of_users),
            *(pin for pin in pins if name_of(pin) in TEST_RUNNER),
        ]
    return locked(wanted[kind])


if __name__ == "__main__":
    print("\n".join(requirements(sys.argv[1])))
