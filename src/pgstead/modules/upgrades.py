"""What a machine needs for a major upgrade of PostgreSQL, and for the way back afterwards."""

from __future__ import annotations

from importlib import resources

from pgstead.machine import File, OnChange, Service, Software, path
from pgstead.modules.backups.pgbackrest import Server, passfile
from pgstead.modules.base import Context
from pgstead.modules.parts.scripts import FOLDER, call, folders, python, script

PACKAGE = "pgstead.modules.parts"
UPGRADE = f"{FOLDER}/major_on_machine.py"
WAY_BACK = f"{FOLDER}/way_back_on_machine.py"
PASSWORDS = f"{FOLDER}/way-back.pgpass"

SERVICE = "way-back"
"""Keeps the old version following, and ends the way back in time. It idles while there is none."""

LOGICAL = {"wal_level": "logical", "hot_standby_feedback": "on"}
"""What a way back needs. With the feedback, its slots stay valid when their server is a standby."""


def programs() -> tuple[File, ...]:
    """The programs that do the work. Root starts them, so nobody else may change them."""
    folder = resources.files(PACKAGE)
    return tuple(
        File(
            place,
            folder.joinpath(place.rpartition("/")[2]).read_text("utf-8"),
            mode=0o644,
            on_change=OnChange.RELOAD,
        )
        for place in (UPGRADE, WAY_BACK)
    )


def way_back_software(context: Context, server: Server) -> Software:
    """What each member of a cluster with `upgrade.fallback` has."""
    return Software(
        directories=folders(),
        files=(
            *programs(),
            passfile(PASSWORDS, server),
            script(
                PACKAGE,
                f"{SERVICE}.j2",
                python=python(context.facts),
                program=path(WAY_BACK),
                note=path(f"{server.data}.way-back.json"),
            ),
        ),
        services=(
            Service(SERVICE, call(SERVICE, "serve"), user="postgres", on_change=OnChange.RELOAD),
        ),
    )
