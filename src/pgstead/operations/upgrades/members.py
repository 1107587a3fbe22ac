"""The machines of a major upgrade: which they are, and how its program is called on them."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from math import ceil
from typing import Any

from pgstead.clusters.backups.catalog import LONGEST
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.pooler.pause import Pooled
from pgstead.clusters.servers import Servers, every_server
from pgstead.clusters.upgrades.fallback import WayBack
from pgstead.connection import passfile_line
from pgstead.engine.resource import Resource
from pgstead.errors import NotReady, Refused
from pgstead.machine import File, OnChange, binary, path
from pgstead.membership import PostgresAccess
from pgstead.modules import upgrades
from pgstead.modules.parts.postgresql import materials_key
from pgstead.modules.parts.scripts import FOLDER, python
from pgstead.modules.patroni_server.credentials import FOLDER as TLS
from pgstead.modules.patroni_server.machine import PORT, SOCKETS
from pgstead.operations.backups.restore import etcd_of
from pgstead.operations.session import Session
from pgstead.parallel import for_each
from pgstead.reach.base import as_user, real_path

PART = 2 << 20
"""Bytes in one answer of a machine: libvirt passes on 4 MiB of a guest agent's, as base64."""


@dataclass(frozen=True, slots=True)
class Upgrading:
    """An upgrade that is planned, or under way.

    `owner` is whose data it is: `patroni.NAME`, or `machine.NAME`. `system` is the old cluster's
    identifier; `converted` is the new one's, once the leader's data is there. `serving` tells that
    the new version takes writes, and everybody follows. Until it is `stopping`, any member may
    lead. Once it is `undoing`, the old version has to come back before anything else.

    When `returning` by the `way` back, `converted` and `serving` tell of the old version. Once that
    is known to lack nothing, `kept` is how the name of the new version's folder will end.
    """

    owner: str
    old: str
    new: str
    leader: str
    standbys: tuple[str, ...] = ()
    system: str = ""
    converted: str = ""
    serving: bool = False
    stopping: bool = False
    undoing: bool = False
    way: WayBack | None = None
    returning: bool = False
    kept: str = ""


def targets(session: Session) -> dict[str, Servers]:
    """PostgreSQL's clusters and servers, by the owner of their data."""
    found = every_server(session)
    return {one.scope.address if one.scope else f"machine.{one.name}": one for one in found}


class Members:
    """The leader and the standbys of one upgrade; `note` is where it is."""

    session: Session
    note: Upgrading
    wanted: dict[str, Resource]
    """The machines with the new version."""

    @cached_property
    def target(self) -> Servers:
        return targets(self.session)[self.note.owner]

    @property
    def served(self) -> Pooled:
        served = self.target.scope or self.target.server
        assert served is not None  # noqa: S101 - a target is one of both
        return served

    @property
    def access(self) -> PostgresAccess:
        return self.served.access

    @property
    def scope(self) -> PatroniScope:
        assert self.target.scope is not None  # noqa: S101 - for steps that only clusters take
        return self.target.scope

    @property
    def linked(self) -> tuple[str, ...]:
        """The standbys whose files become the new version's."""
        way = self.note.way
        return tuple(one for one in self.note.standbys if way is None or one != way.follower)

    @property
    def everyone(self) -> tuple[str, ...]:
        return (self.note.leader, *self.note.standbys)

    def _setting(self, name: str) -> Any:
        """One of Patroni's settings; None for a standalone server."""
        return self.target.scope and self.target.scope.first.settings.get(name)

    def find_leader(self, purpose: str) -> None:
        """Find the leader. Raises `Refused` where a member is missing, or does not follow."""
        scope = self.target.scope
        if scope is None:
            return
        view = patroni_view.look(scope)
        trouble = view.trouble() if view else "no member answers"
        leader = scope.machine_of(view.leader.name) if view and view.leader else None
        if trouble or leader is None:
            raise Refused(
                f"{scope.name} cannot {purpose} now: {trouble or 'there is no leader'}",
                hint="an upgrade needs all members: see `pgstead status`",
            )
        if etcd_of(self.session, scope) is None:
            raise Refused(
                f"{scope.name} keeps its leader key in an etcd that is not the stack's",
                hint="dump the databases (pg_dumpall) and restore them into a new cluster",
            )
        # The first ones are started with the leader, to confirm its writes.
        ordered = dict.fromkeys((*scope.may_lead, *scope.members))
        standbys = tuple(one for one in ordered if one != leader)
        self.note = replace(self.note, leader=leader, standbys=standbys)

    def _built(self, major: str) -> dict[str, Resource]:
        """The machines as they are with that version."""
        session = self.session
        session.materials.remember(materials_key(self.note.owner), major)
        session.invalidate("addresses")
        vars(self).pop("target", None)
        return {one.address.removeprefix("machine."): one for one in session.desired}

    def _programs(self, major: str) -> str:
        """The folder of that version's programs."""
        if self.session.platform.kind == "local":
            return str(self.session.local_platform.binaries.folder("postgresql", major))
        return f"/usr/lib/postgresql/{major}/bin"

    def _changed(self, machine: str) -> tuple[dict[str, OnChange], dict[str, OnChange]]:
        """What differs with the new version from what the state knows of a machine.

        First packages and setup commands with their scripts, which disturb no server; then others.
        """
        known = self.session.state.recorded()[f"machine.{machine}"].values
        attributes = self.wanted[machine].attributes
        changed = {k: one.on_change for k, one in attributes.items() if known.get(k) != one.value}
        setup = self.wanted[machine].body.software.setup
        # On a host, a command's paths begin with the machine's folder, and the keys do not.
        due = tuple(key.removeprefix("setup:") for key in changed if key.startswith("setup:"))
        words = [word for one in setup if one.creates.endswith(due) for word in one.argv]
        early = {
            key: effect
            for key, effect in changed.items()
            if key.startswith(("package:", "setup:"))
            or (key.startswith("file:") and any(key[5:] in word for word in words))
        }
        return early, {key: one for key, one in changed.items() if key not in early}

    def send(self) -> None:
        """Send the programs, and the password with which they log in."""
        role = self.access.superuser

        def send(machine: str) -> None:
            reach = self.session.platform.reach(machine)
            reach.run(["sh", "-c", 'umask 022; mkdir -p "$0"', path(FOLDER)])
            for program in upgrades.programs():
                reach.push(program)
            self._push(machine, "secret", role.password)
            self._push(machine, "pgpass", passfile_line(role.name, role.password))

        for_each(send, self.everyone)

    def _push(self, machine: str, ending: str, text: str) -> None:
        place = f"{self._data(machine)}.upgrade.{ending}"
        file = File(place, text, mode=0o600, owner="postgres", secret=True)
        self.session.platform.reach(machine).push(file)

    def _data(self, machine: str) -> str:
        software = self.session.machine(machine).software
        return next(one.path for one in software.directories if one.data)

    def _call(self, machine: str, verb: str, **more: Any) -> Any:
        """What the script on a machine answers. Raises `NotReady` with why it failed."""
        session, data = self.session, self._data(machine)
        options = {
            "old": self._programs(self.note.old),
            "new": self._programs(self.note.new),
            "data": path(data),
            "sockets": path(SOCKETS),
            "port": session.facts.port(PORT),
            "user": self.access.superuser.name,
            "pgbackrest": binary("pgbackrest") if has_backups(session.machine(machine)) else "",
            **more,
        }
        program = upgrades.UPGRADE
        if self.note.way is not None:
            program = upgrades.WAY_BACK
            options |= {
                "way": asdict(self.note.way),
                "machine": machine,
                "passwords": path(upgrades.PASSWORDS),
                "authority": path(f"{TLS}/ca.crt"),
            }
        words = [python(session.facts), "-B", path(program), verb, json.dumps(options)]
        done = session.platform.reach(machine).run(words, timeout=LONGEST)
        return json.loads(done.check(machine, error=NotReady).stdout)

    def _call_all(self, verb: str, machines: Iterable[str] | None = None, **more: Any) -> Any:
        names = self.everyone if machines is None else machines
        return for_each(lambda one: self._call(one, verb, **more), names)

    def _fetch(self, size: int) -> str:
        """The archive that the leader has packed for the standbys."""
        leader = self.note.leader
        reach, file = self.session.platform.reach(leader), f"{self._data(leader)}.upgrade.pack"
        read = ("dd", f"if={path(file)}", f"bs={PART}", "count=1", "iflag=fullblock")
        words = as_user("postgres", read)
        text = "".join(reach.run([*words, f"skip={n}"]).stdout for n in range(ceil(size / PART)))
        if len(text) != size:
            there = real_path(reach, file)
            raise NotReady(f"{leader}: could read only {len(text)} of {size} bytes of {there}")
        return text
