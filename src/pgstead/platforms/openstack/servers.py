"""The servers of a stack: find, create, start, stop, resize and delete them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from openstack.exceptions import NotFoundException

from pgstead.errors import NotReady, PlatformError
from pgstead.platforms.openstack import deadlines
from pgstead.platforms.openstack.deadlines import AGAIN_ANEW, moment
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.errors import explained, hint_for
from pgstead.platforms.openstack.names import MACHINE, STACK, STACK_ID
from pgstead.waiting import wait

ACTIVE, OFF, PAUSED, SUSPENDED = "ACTIVE", "SHUTOFF", "PAUSED", "SUSPENDED"
BUILD, ERROR, RESIZED = "BUILD", "ERROR", "VERIFY_RESIZE"
POLL, BUILDS = (0.3, 2.0), (1.0, 2.0)
"""Seconds between two looks, at first and at most; no cloud creates a server within one."""

_WAKES = frozenset((PAUSED, SUSPENDED, RESIZED))
"""Statuses of a server that runs or is suspended, and that nova refuses to stop
(compute/api.py, `stop`)."""

ON = frozenset((ACTIVE, *_WAKES))
"""Statuses of a server that runs, or may resume at any moment."""

CERTAINLY_OFF = frozenset((OFF, "BUILD", "SHELVED", "SHELVED_OFFLOADED"))
"""Statuses of a server that certainly does not run; others, such as ERROR or MIGRATING, are
unclear."""

_SOFT_DELETED = "SOFT_DELETED"
"""With nova's `reclaim_instance_interval`, a deleted server is only switched off for that long. It
keeps its ports and volumes."""

_GONE = ("DELETED", _SOFT_DELETED)

_STARTS = frozenset(
    (
        "create",
        "start",
        "reboot",
        "resize",
        "revertresize",
        "migrate",
        "rescue",
        "unrescue",
        "rebuild",
        "restore",
        "unshelve",
        "evacuate",
    )
)
"""Actions after which another boot runs (nova, compute/instance_actions.py); a resumed server
continues the same boot."""


@dataclass(frozen=True, slots=True)
class Server(deadlines.Begun):
    """A server as the cloud shows it; `fault` is the reason for an error."""

    task: str
    flavor: str
    zone: str
    key_pair: str
    about: Mapping[str, str]
    fault: str

    @property
    def machine(self) -> str:
        """The machine that it belongs to."""
        return self.about.get(MACHINE, "")

    @property
    def is_on(self) -> bool:
        return self.status == ACTIVE


def of_stack(deployment: Deployment) -> dict[str, Server]:
    """Every server of the stack, by machine, from one list."""
    found = _listed(deployment, "list of servers", tags=deployment.naming.tag)
    return {one.machine: one for one in found if _is_own(deployment, one)}


def of_name(deployment: Deployment) -> list[Server]:
    """Every server of stacks of this name, whatever their id."""
    found = _listed(deployment, "list of servers", tags=deployment.naming.name_tag)
    return [one for one in found if one.about.get(STACK) == deployment.naming.stack]


def find(deployment: Deployment, machine: str) -> Server | None:
    """A machine's server, found by its name and its marks."""
    name, tag = deployment.naming.server(machine), deployment.naming.tag
    found = _listed(deployment, f"server {name}", tags=tag, name=f"^{re.escape(name)}$")
    return next((one for one in found if one.machine == machine and _is_own(deployment, one)), None)


def _listed(deployment: Deployment, what: str, **query: Any) -> list[Server]:
    with explained(what):
        found = map(_server, deployment.cloud.compute.servers(**query))
        return [one for one in found if one.status not in _GONE]


def require(deployment: Deployment, machine: str) -> Server:
    """A machine's server. Raises `PlatformError` if there is none."""
    found = find(deployment, machine)
    if found is None:
        raise PlatformError(
            f"the server of {machine} is gone from the cloud", hint="`pgstead up` creates it again"
        )
    return found


def get(deployment: Deployment, server: Server) -> Server | None:
    """Read a server again from the cloud; None once it is gone."""
    now = _read(deployment, server)
    return None if now is None or now.status in _GONE else now


def _read(deployment: Deployment, server: Server) -> Server | None:
    with explained(f"server {server.name}"):
        try:
            return _server(deployment.cloud.compute.get_server(server.id))
        except NotFoundException:
            return None


def _is_own(deployment: Deployment, server: Server) -> bool:
    return server.about.get(STACK_ID) == deployment.naming.stack_id


def _server(one: Any) -> Server:
    flavor = one.flavor or {}
    return Server(
        id=str(one.id),
        name=str(one.name),
        status=str(one.status),
        task=str(one.task_state or ""),
        # Newer clouds show a flavor's name here, older ones only its id.
        flavor=str(flavor.get("original_name") or flavor.get("name") or flavor.get("id") or ""),
        zone=str(one.availability_zone or ""),
        key_pair=str(one.key_name or ""),
        about=dict(one.metadata or {}),
        fault=str((one.fault or {}).get("message", "")),
        created=moment(one.created_at),
    )


def make(deployment: Deployment, wanted: Mapping[str, Any]) -> Server:
    """Request a server, without waiting for it."""
    given = {key: value for key, value in wanted.items() if value is not None}
    with explained(f"server {wanted['name']}"):
        return _server(deployment.cloud.compute.create_server(**given))


def wait_made(deployment: Deployment, server: Server) -> None:
    """Wait until it runs. Raises `PlatformError` with the cloud's reason if it cannot."""
    now = server

    def runs() -> bool:
        nonlocal now
        now = _must(deployment, server)
        if now.status == ERROR:
            raise _failed(now)
        return now.status == ACTIVE

    try:
        _wait(deployment, runs, f"the server {server.name} to run", BUILDS)
    except NotReady as late:
        state = f"it is {now.status}, {now.task or 'and no task is running'}"
        raise NotReady(f"{late.message}: {state}", hint=AGAIN_ANEW) from None


def _failed(server: Server) -> PlatformError:
    why = server.fault or "the cloud gives no reason"
    return PlatformError(
        f"the cloud could not run the server {server.name}: {why}",
        hint=hint_for(why) or AGAIN_ANEW,
    )


def _must(deployment: Deployment, server: Server) -> Server:
    now = get(deployment, server)
    if now is None:
        raise PlatformError(
            f"the server {server.name} is gone from the cloud", hint="`pgstead up` creates it again"
        )
    return now


def settled(deployment: Deployment, server: Server) -> Server | None:
    """The server once the cloud has created it, or its time is up; None if it is gone."""
    return deadlines.settled(
        server, lambda: get(deployment, server), (BUILD,), deployment.settings.build_deadline
    )


def start(deployment: Deployment, server: Server) -> None:
    """Start or resume it, whatever state it is in."""
    compute = deployment.cloud.compute
    acts = {
        OFF: compute.start_server,
        PAUSED: compute.unpause_server,
        SUSPENDED: compute.resume_server,
        "SHELVED": compute.unshelve_server,
        "SHELVED_OFFLOADED": compute.unshelve_server,
        RESIZED: compute.confirm_server_resize,
    }
    now = _must(deployment, server)
    with explained(f"start of the server {server.name}"):
        if now.status == ERROR:
            compute.reboot_server(now.id, "HARD")
        elif now.status in acts:
            acts[now.status](now.id)
    _wait_acted(deployment, server, OFF, ACTIVE)


def pause(deployment: Deployment, server: Server) -> None:
    """Suspend it; its memory stays."""
    with explained(f"pause of the server {server.name}"):
        deployment.cloud.compute.pause_server(server.id)
    _wait_acted(deployment, server, ACTIVE, PAUSED)


def stop(deployment: Deployment, server: Server) -> None:
    """Shut it down; after its own time limit the cloud forces it off."""
    if _must(deployment, server).status in _WAKES:
        start(deployment, server)
    _stop(deployment, server)


def cut_off(deployment: Deployment, server: Server) -> None:
    """Switch it off without letting a suspended server run on.

    Nova cannot stop a paused or suspended server, so it is reset, which clears its memory, and
    then stopped while it boots.
    """
    now = _must(deployment, server)
    if now.status in (PAUSED, SUSPENDED):
        with explained(f"reset of the server {server.name}"):
            deployment.cloud.compute.reboot_server(server.id, "HARD")
        _wait_acted(deployment, server, now.status, ACTIVE)
    elif now.status == RESIZED:
        start(deployment, server)
    _stop(deployment, server)


def _stop(deployment: Deployment, server: Server) -> None:
    if _must(deployment, server).status == ACTIVE:
        with explained(f"stop of the server {server.name}"):
            deployment.cloud.compute.stop_server(server.id)
    _wait_acted(deployment, server, ACTIVE, OFF)


def _wait_acted(deployment: Deployment, server: Server, before: str, after: str) -> None:
    """Wait for the status `after`. Raises `PlatformError` once no task works on that."""

    def acted() -> bool:
        now = _must(deployment, server)
        if now.status == before and not now.task:
            raise PlatformError(
                f"the server {server.name} is still {before}, not {after}",
                hint="`openstack server event list` shows why the cloud gave up; try again",
            )
        return now.status == after and not now.task

    _wait(deployment, acted, f"the server {server.name} to be {after}")


def resize(deployment: Deployment, server: Server, flavor_id: str, flavor: str) -> None:
    """Change its flavor: this shuts it down, may move it, and starts it again."""
    now = _must(deployment, server)
    with explained(f"resize of the server {server.name} to {flavor}"):
        if now.flavor != flavor and now.status in (ACTIVE, OFF) and not now.task:
            deployment.cloud.compute.resize_server(now.id, flavor_id)
        _wait_resized(deployment, server, flavor)


def _wait_resized(deployment: Deployment, server: Server, flavor: str) -> None:
    """Wait until it has the flavor.

    This is confirmed once, since nova refuses a second time. While it works on the
    confirmation, it still shows the same status, and no task.
    """
    confirmed = False

    def done() -> bool:
        nonlocal confirmed
        now = _must(deployment, server)
        if now.status == ERROR:
            raise _failed(now)
        if now.status == RESIZED and not now.task and not confirmed:
            deployment.cloud.compute.confirm_server_resize(now.id)
            confirmed = True
            return False
        return now.status in (ACTIVE, OFF) and now.flavor == flavor and not now.task

    _wait(deployment, done, f"the server {server.name} to have the flavor {flavor}")


def note(deployment: Deployment, server: Server, about: Mapping[str, str]) -> None:
    """Write something into its metadata."""
    with explained(f"metadata of the server {server.name}"):
        deployment.cloud.compute.set_server_metadata(server.id, **about)


def delete(deployment: Deployment, server: Server) -> None:
    """Delete it, and wait until it is gone: only then its ports and volumes are free."""
    compute, is_forced = deployment.cloud.compute, False

    def is_gone() -> bool:
        nonlocal is_forced
        now = _read(deployment, server)
        if now is not None and now.status == _SOFT_DELETED and not is_forced:
            what = f"the cloud defers the deletion of the server {server.name}; forceDelete"
            with explained(what), suppress(NotFoundException):
                compute.delete_server(server.id, force=True)
            is_forced = True
        return now is None or now.status == "DELETED"

    if server.status != _SOFT_DELETED:
        with explained(f"server {server.name}"):
            compute.delete_server(server.id, ignore_missing=True)
    _wait(deployment, is_gone, f"the server {server.name} to be gone")


def finish_deletions(deployment: Deployment, machine: str | None = None) -> None:
    """Delete for good the servers of a machine, or of all, whose deletion the cloud has deferred.

    An interrupted run leaves such a server, and so does a deletion by hand. Nova lists it only
    among the changes since some moment.
    """
    with explained("list of deleted servers"):
        listed = deployment.cloud.compute.servers(
            tags=deployment.naming.tag, status=_SOFT_DELETED, changes_since="2000-01-01T00:00:00Z"
        )
        deferred = [server for server in map(_server, listed) if server.status == _SOFT_DELETED]
    for server in deferred:
        if _is_own(deployment, server) and machine in (None, server.machine):
            delete(deployment, server)


def attach(deployment: Deployment, server: Server, volume: str) -> None:
    """Attach a volume, unless it is attached."""
    with explained(f"volume {volume} for the server {server.name}"):
        deployment.cloud.compute.create_volume_attachment(server.id, volume=volume)


def console(deployment: Deployment, server: Server) -> str:
    """The end of its console's output. Raises `PlatformError` where the cloud shows none."""
    with explained(f"console of the server {server.name}"):
        said = deployment.cloud.compute.get_server_console_output(server.id, length=_LINES)
    return str(said.get("output") or "")


_LINES = 200


def boot(deployment: Deployment, server: Server) -> str:
    """Identifies the current boot: the last action that started one."""
    with explained(f"actions of the server {server.name}"):
        found = list(deployment.cloud.compute.server_actions(server.id))
    starts = [one for one in found if str(one.action).lower() in _STARTS]
    newest = max(starts, key=lambda one: str(one.start_time), default=None)
    return f"{server.id}/{newest.request_id}" if newest else server.id


def _wait(deployment: Deployment, ready: Any, what: str, poll: tuple[float, float] = POLL) -> None:
    wait(ready, deadline=deployment.settings.build_deadline, what=what, interval=poll)
