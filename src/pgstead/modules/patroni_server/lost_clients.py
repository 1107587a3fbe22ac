"""The service that ends the sessions of clients whose machine is gone."""

from __future__ import annotations

from pgstead import agent
from pgstead.machine import File, OnChange, Service, Software, path
from pgstead.membership import POSTGRES_PORT
from pgstead.modules.base import Facts
from pgstead.modules.parts.scripts import FOLDER, folders, python
from pgstead.timings.settings import Server
from pgstead.timings.worst_case import KERNEL_GIVES_UP

SERVICE = "lost-clients"
PROGRAM = f"{FOLDER}/lost_clients.py"


def lost_clients_software(timings: Server, facts: Facts, address: str) -> Software:
    """It gives a client as long as the keepalives do.

    There is none where those are slower than the kernel itself, where `tcp_user_timeout` does its
    work, or on one computer, where no client's machine can vanish.
    """
    seconds = timings.keepalives_idle + timings.keepalives_interval * timings.keepalives_count
    if facts.shares_kernel or timings.tcp_user_timeout or seconds >= KERNEL_GIVES_UP:
        return Software()
    text = agent.source("postgres/lost_clients.py")
    command = (python(facts), "-IS", path(PROGRAM), address, str(POSTGRES_PORT), f"{seconds:g}")
    return Software(
        directories=folders(),
        files=(File(PROGRAM, text, mode=0o644, on_change=OnChange.RELOAD, service=SERVICE),),
        services=(
            Service(SERVICE, command, user="postgres", stop_seconds=5, on_change=OnChange.RELOAD),
        ),
    )
