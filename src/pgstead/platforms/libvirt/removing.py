"""The steps that remove a machine: the stack's own domain and volumes, and nothing else."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgstead.engine.resource import EVERY_SERVICE, Data, Recorded, Step, Steps
from pgstead.errors import NotReady
from pgstead.platforms.libvirt import data as volumes_of_data
from pgstead.platforms.libvirt import domains, metadata, volumes
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.reach.guest import GuestReach

SECONDS = 120.0
"""For a guest that keeps its data to shut down cleanly. After that it is forced off, which
servers and their file systems survive like a power failure."""


def remove(deployment: Deployment, recorded: Recorded, data: Data) -> Steps:
    """Stop and remove the machine and its own volumes; the data volume only if told so."""
    place = recorded.place
    name = str(place.get("machine", recorded.address))
    if "host" not in place:  # nothing was created
        return
    own: Mapping[str, list[str]] = place["volumes"]

    def stop() -> None:
        domain = _own(deployment, place)
        if domain is not None and domains.is_on(domain):
            _let_go(deployment, place, domain)
            _end(deployment, place, domain, cleanly=data is not Data.DELETE)

    def undefine() -> None:
        domain = _own(deployment, place)
        if domain is not None:
            domains.undefine(deployment.host(place), domain)

    def delete_volumes() -> None:
        if data is Data.ASIDE:
            volumes_of_data.put_aside(deployment, place)
        for use in own:
            where = volumes_of_data.own(deployment.host(place), place, use)
            if where and (use != volumes_of_data.DATA or data is Data.DELETE):
                volumes.remove(deployment.host(place), *where)

    yield Step(f"stop {name}", stop, stops=EVERY_SERVICE)
    yield Step(f"remove {name}", undefine)
    yield Step(f"delete the volumes of {name}{_fate(deployment, place, data)}", delete_volumes)


def _fate(deployment: Deployment, place: Mapping[str, Any], data: Data) -> str:
    where = volumes_of_data.own(deployment.host(place), place, volumes_of_data.DATA)
    if where is None or data is Data.DELETE:
        return ""
    stays = f"; its data stays in {'/'.join(where)}"
    return f"{stays}, put aside" if data is Data.ASIDE else stays


def _let_go(deployment: Deployment, place: Mapping[str, Any], domain: Any) -> None:
    """Close the connection into the machine; otherwise it may take a minute to time out."""
    way = deployment.reach(
        str(place["machine"]), str(place["address"]), _user(deployment, domain), domain
    )
    if isinstance(way, GuestReach):
        way.close()


def _user(deployment: Deployment, domain: Any) -> str:
    return str(metadata.of_domain(domain).get("user") or deployment.settings.admin.user)


def _own(deployment: Deployment, place: Mapping[str, Any]) -> Any | None:
    return domains.find(deployment.host(place), str(place["uuid"]))


def _end(deployment: Deployment, place: Mapping[str, Any], domain: Any, *, cleanly: bool) -> None:
    host = deployment.host(place)
    if cleanly:
        try:
            return domains.shut_down(host, domain, SECONDS)
        except NotReady:
            pass  # its time is over
    return domains.cut_off(host, domain)
