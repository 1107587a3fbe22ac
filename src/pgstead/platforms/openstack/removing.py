"""The steps that remove a machine: the stack's own server, ports and volumes, nothing else."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from pgstead.engine.resource import EVERY_SERVICE, Data, Recorded, Step, Steps
from pgstead.errors import NotReady
from pgstead.platforms.openstack import ports, servers, volumes
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.reach.guest import GuestReach


def remove(deployment: Deployment, recorded: Recorded, data: Data) -> Steps:
    """Stop and remove the machine, its own ports and volumes; its data only if told so."""
    place = recorded.place
    if "machine" not in place:  # nothing was created
        return
    name = str(place["machine"])

    def stop() -> None:
        """Stop it cleanly if its data stays, so that file systems are written out."""
        server = servers.find(deployment, name)
        if server is None or not server.is_on:
            return
        _let_go(deployment, recorded)
        if data is not Data.DELETE:
            with suppress(NotReady):  # its time is over
                servers.stop(deployment, server)

    def delete_server() -> None:
        server = servers.find(deployment, name)
        if server is not None:
            servers.delete(deployment, server)

    rest = partial(_delete_rest, deployment, name, data)
    yield Step(f"stop {name}", stop, stops=EVERY_SERVICE)
    yield Step(f"delete the server of {name}", delete_server)
    yield Step(f"delete the ports and volumes of {name}{_fate(deployment, name, data)}", rest)


def _delete_rest(deployment: Deployment, name: str, data: Data) -> None:
    if data is Data.ASIDE:
        volumes.put_aside(deployment, name)
    # Ports are created with their machines, so this one's are in the list from the beginning.
    ports.delete_all(deployment, name, data)
    for use in (volumes.OS, volumes.DATA) if data is Data.DELETE else (volumes.OS,):
        for volume in volumes.of_machine(deployment, name, use):
            volumes.delete(deployment, volume)


def _fate(deployment: Deployment, name: str, data: Data) -> str:
    found = None if data is Data.DELETE else volumes.find(deployment, name, volumes.DATA)
    if found is None:
        return ""
    stays = f"; its data stays in {found.name}"
    return f"{stays}, put aside" if data is Data.ASIDE else stays


def _let_go(deployment: Deployment, recorded: Recorded) -> None:
    """Close the connection into the machine; otherwise it may take a minute to time out."""
    place = recorded.place
    user = str(place.get("user") or deployment.settings.admin.user)
    way = deployment.reach(str(place["machine"]), str(place["address"]), user)
    if isinstance(way, GuestReach):
        way.close()
