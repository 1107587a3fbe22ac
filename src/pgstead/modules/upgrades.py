"""A machine's programs and service for a major upgrade of PostgreSQL, and for its rollback."""

from __future__ import annotations

from pgstead.machine import File, OnChange, Service, Software, path
from pgstead.modules.backups.pgbackrest import Server, passfile
from pgstead.modules.base import Context
from pgstead.modules.parts.programs import installed_program, sent_program
from pgstead.modules.parts.scripts import FOLDER, call, folders, python, script

UPGRADE = f"{FOLDER}/major_on_machine.py"
WAY_BACK = f"{FOLDER}/way_back_on_machine.py"
PASSWORDS = f"{FOLDER}/way-back.pgpass"

SERVICE = "way-back"
"""Keeps the old version following, and ends the fallback in time. It idles while there is none."""

LOGICAL = {"wal_level": "logical", "hot_standby_feedback": "on"}
"""Parameters for a fallback. With the feedback, its slots stay valid on a standby."""


_PROGRAMS = {UPGRADE: "upgrades/major.py", WAY_BACK: "upgrades/fallback.py"}


def programs() -> tuple[File, ...]:
    """The programs that do the work. Root starts them, so nobody else may change them."""
    files = (file for place, name in _PROGRAMS.items() for file in sent_program(place, name))
    return tuple(dict.fromkeys(files))


def way_back_software(context: Context, server: Server) -> Software:
    """The software of each member of a cluster with `upgrade.fallback`."""
    programs = (file for each in _PROGRAMS.items() for file in installed_program(context, *each))
    return Software(
        directories=folders(),
        files=(
            *programs,
            passfile(PASSWORDS, server),
            script(
                "upgrades/fallback.sh.j2",
                name=SERVICE,
                python=python(context.facts),
                program=path(WAY_BACK),
                note=path(f"{server.data}.way-back.json"),
            ),
        ),
        services=(
            Service(SERVICE, call(SERVICE, "serve"), user="postgres", on_change=OnChange.RELOAD),
        ),
    )
