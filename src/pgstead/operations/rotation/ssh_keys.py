"""Renew pgstead's SSH keys on virtual machines, without ever losing access to one.

Until every machine has the new keys, pgstead uses both the new and the former ones, and the
machines' labels hold both secrets for other computers.
"""

from __future__ import annotations

from collections.abc import Iterator

from pgstead.clusters.client_impact import Kind, impact_of
from pgstead.engine.plan import MACHINE, Action, Change
from pgstead.engine.secrets.rotation import SSH_KEYS
from pgstead.errors import PgsteadError
from pgstead.operations.session import Session
from pgstead.parallel import for_each
from pgstead.spec.libvirt import LibvirtPlatform
from pgstead.spec.openstack import OpenStackPlatform
from pgstead.spec.settings import is_unreachable

KIND = SSH_KEYS


def _places(session: Session) -> dict[str, str]:
    """The first user of each machine that exists, and that pgstead can enter."""
    platform = session.stack.platform
    if not isinstance(platform, LibvirtPlatform | OpenStackPlatform) or is_unreachable(platform):
        return {}
    return {
        address.removeprefix(f"{MACHINE}."): str(one.place.get("user") or platform.admin.user)
        for address, one in session.state.recorded().items()
        if one.kind == MACHINE
    }


def changes(session: Session) -> Iterator[Change]:
    """The renewal as a change of the plan, if it is due."""
    if session.materials.former_passwords(SSH_KEYS) and (places := _places(session)):
        name, users = session.stack.name, ", ".join(sorted(set(places.values())))
        reason = f"replace pgstead's key and the host key on {', '.join(sorted(places))}"
        text = f"The SSH sessions of {users} on the machines end, and their host keys change."
        told = (impact_of(Kind.SESSIONS, name, text),)
        yield Change(f"{KIND}.{name}", Action.UPDATE, (reason,), impacts=told)


def renew(session: Session) -> dict[str, str]:
    """Renew the keys if that is due; gives the machines on which that failed, with the reason."""
    platform, materials = session.stack.platform, session.materials
    if not isinstance(platform, LibvirtPlatform | OpenStackPlatform):
        return {}
    from pgstead.platforms.guests import ssh  # noqa: PLC0415 - start-up time
    from pgstead.platforms.guests.keys import Keys  # noqa: PLC0415 - start-up time

    places = _places(session) if materials.former_passwords(SSH_KEYS) else {}
    labelled = None
    if places:
        materials.save()
        labelled = session.sharing.label_now() if session.sharing else None

    def renew_on(machine: str) -> str:
        if labelled is not None and machine not in labelled:
            return "it could not be labelled, so other computers would be locked out"
        try:
            way = session.platform.reach(machine)
            ssh.renew(way, machine, places[machine], Keys(session.secret), platform.ssh_key)
        except PgsteadError as error:
            return error.message
        return ""

    failed = {machine: why for machine, why in for_each(renew_on, places).items() if why}
    if not failed:
        materials.mark_replaced(SSH_KEYS)
    return failed
