"""PostgreSQL metrics: the exporter, and the service that load balancers ask.

`exporter.py` runs on the machine itself, so that it needs no login over the network, and also knows
disks and backups.
"""

from __future__ import annotations

import json
from dataclasses import replace

from pgstead.agent.backups.repository_names import SECOND
from pgstead.agent.common.user_data import WHOLE_ONLY
from pgstead.agent.health.reports import FINDINGS_NOTE
from pgstead.machine import (
    Directory,
    OnChange,
    Package,
    Probe,
    Service,
    Software,
    directory_of,
    path,
)
from pgstead.membership import NUMBERS_PORT, POSTGRES_PORT
from pgstead.modules.backups.pgbackrest import NOTES, Server, folder_for, passfile
from pgstead.modules.base import Context
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import AGENT_NOTES, FOLDER, call, folders, python, script
from pgstead.modules.parts.software import reloaded_file

SERVICE = "metrics"
CONFIGURATION = "/etc/pgstead-metrics"
PROGRAM = f"{FOLDER}/exporter.py"
SETTINGS = f"{CONFIGURATION}/settings.json"
PASSWORDS = f"{CONFIGURATION}/pgpass"


def monitoring_software(context: Context, server: Server, address: str, clients: str) -> Software:
    """The exporter of a PostgreSQL server's metrics, for load balancers.

    Its files are reloaded, not restarted with: PostgreSQL has nothing to do with them. `clients`
    names the file, among the server's certificates, with the authority of the load balancers'.
    """
    settings = {
        "programs": directory_of("postgresql"),
        "sockets": path(server.sockets),
        "role": server.superuser,
        "passwords": path(PASSWORDS),
        "data": path(server.data),
        "notes": path(NOTES) if context.backups else None,
        "tls": path(server.tls),
        "clients": clients,
        "address": address,
        "port": context.facts.port(NUMBERS_PORT),
        "command": call(SERVICE, "--serve"),
    }
    if context.facts.port_offset:
        settings["postgres_port"] = context.facts.port(POSTGRES_PORT)
    if not context.unreachable:
        settings["findings"] = path(f"{AGENT_NOTES}/{FINDINGS_NOTE}")
    if context.backups and context.backups.settings.second:
        settings["second_notes"] = path(folder_for(SECOND, NOTES))
    text = json.dumps(settings, indent=1) + "\n"
    return Software(
        packages=(Package("python3"),),
        directories=(*folders(), Directory(CONFIGURATION, mode=0o750, owner="postgres")),
        files=(
            reloaded_file(SETTINGS, text, "postgres", SERVICE, mode=0o644),
            passfile(PASSWORDS, server),
            *installed_program(
                context, PROGRAM, "metrics/exporter.py", service=SERVICE, never=WHOLE_ONLY
            ),
            replace(
                script(
                    "metrics/metrics.sh.j2",
                    python=python(context.facts),
                    program=path(PROGRAM),
                    settings=path(SETTINGS),
                ),
                service=SERVICE,
            ),
        ),
        services=(
            Service(
                SERVICE,
                call(SERVICE, "--serve"),
                user="postgres",
                stop_seconds=5,
                ready=Probe(context.facts.port(NUMBERS_PORT)),
                on_change=OnChange.RELOAD,
            ),
        ),
    )
