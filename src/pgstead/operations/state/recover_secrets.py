"""Reads keys, certificates and passwords back from the machines when the state is lost.

Each machine still has those that it was given. The others are created again: a certificate
authority, which replaces the old one (`engine.secrets.trust`), and passwords that an
administrator of the server can set.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from pgstead.certificates import read, signed_by
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.clusters.postgres.provider import targets
from pgstead.clusters.resources import passwords
from pgstead.engine.plan import MACHINE
from pgstead.engine.secrets.extraction import blocks, read_back
from pgstead.engine.secrets.materials import BACKUP_DEFAULTS, StoredMaterials
from pgstead.engine.secrets.rows import Row, Rows
from pgstead.engine.secrets.trust import Trust
from pgstead.engine.secrets.vault import Vault
from pgstead.errors import PlatformError, SpecError
from pgstead.machine import Machine
from pgstead.modules.backups.pgbackrest import PROGRAM_SETTINGS, shows_new_defaults
from pgstead.operations.session import Session
from pgstead.reach.base import Reach
from pgstead.spec.expansion import METRICS_PASSWORD
from pgstead.spec.libvirt import LibvirtPlatform
from pgstead.spec.openstack import OpenStackPlatform

Text = tuple[str, str]
"""The name of a stored row, and the field whose value is in a file."""


def enter(session: Session, owner: str) -> None:
    """Give the machines new SSH keys, using the ssh of `owner`, and save these keys."""
    from pgstead.platforms.guests.keys import Keys  # noqa: PLC0415 - hardly ever
    from pgstead.platforms.guests.ssh import Login, let_in  # noqa: PLC0415 - as above

    platform = session.stack.platform
    if platform.kind == "hosts":
        raise SpecError(
            "--ssh-user is not for the platform hosts: pgstead logs in as the stack file says"
        )
    if not isinstance(platform, LibvirtPlatform | OpenStackPlatform):
        raise SpecError(
            f"--ssh-user does not work for the platform {platform.kind}: it does not use ssh"
        )
    places = [one.place for one in session.state.recorded().values() if one.kind == MACHINE]
    doors = [
        Login(str(one["machine"]), str(one["address"]), str(one.get("user") or platform.admin.user))
        for one in places
    ]
    let_in(doors, owner, Keys(session.materials.password))
    session.materials.save()


def recover(session: Session) -> Session:
    """Read back from the machines what this session just created, and open a new session with it.

    Raises `PlatformError` if some machines can be reached and others cannot.
    """
    machines = session.machines  # building them asks for every key and password
    texts = dict(_texts(session.materials))
    found: list[Mapping[Text, str]] = []
    failures = []
    for machine in machines:
        try:
            found.append(_on(session.platform.reach(machine.name), machine, texts))
        except PlatformError as error:
            failures.append(error)
    if failures and any(found):
        raise failures[0]
    rows = dict(_rows(session.materials, found))
    servers = (machine.name for machine in machines if has_backups(machine))
    if any(shows_new_defaults(session.read(name, PROGRAM_SETTINGS)) for name in servers):
        rows[f"remembered/{BACKUP_DEFAULTS}"] = {"value": "yes"}
    Rows(Vault(session.state, session.keys)).write(rows)
    return Session(session.file, session.stack, session.state, keys=session.keys)


def renewable(session: Session) -> frozenset[str]:
    """Passwords that can be replaced, since pgstead can set them on the server.

    Of the one for metrics, the load balancers have only a digest.
    """
    superusers = {one.access.superuser.password for one in targets(session.groups).values()}
    settable = set(passwords(session.machines).values()) - superusers
    made = session.materials.unsaved().items()
    found = frozenset(name for name, row in made if row.get("password") in settable)
    return found | {f"password/{METRICS_PASSWORD}"}


def _texts(materials: StoredMaterials) -> Iterator[tuple[Text, str]]:
    """What to look for, including the stack file's authorities: the machines may have others."""
    for name, certificate in materials.authorities().items():
        yield (f"authority/{name}", "certificate"), certificate
    for name, row in materials.unsaved().items():
        if name.startswith(("certificate/", "password/")):
            yield from (
                ((name, field), row[field])
                for field in ("certificate", "key", "password")
                if field in row
            )


def _on(reach: Reach, machine: Machine, texts: Mapping[Text, str]) -> dict[Text, str]:
    found: dict[Text, str] = {}
    for file in (file for file in machine.software.files if not file.package):
        held = {key: text for key, text in texts.items() if text.strip() in file.content}
        there = reach.read(file.path) if held else None
        if there:
            found |= read_back(file.content, held, there)
    return found


def _rows(
    materials: StoredMaterials, found: Sequence[Mapping[Text, str]]
) -> Iterator[tuple[str, Row]]:
    """What was found, as rows to store."""
    made, known = materials.unsaved(), {k: v for one in found for k, v in one.items()}
    yield from ((name, row) for name, row in made.items() if name.startswith("address/"))
    for (name, field), text in known.items():
        if field == "password":
            yield name, {**made[name], field: text}
    for name, wanted in materials.authorities().items():
        trusted = _trusted(found, (f"authority/{name}", "certificate"))
        theirs = {n: row for n, row in made.items() if row.get("ca") == wanted}
        certificates = _certificates(theirs, known, trusted)
        yield from certificates.items()
        if certificates:
            yield from ((n, row) for n, row in made.items() if row.get("certificate") == wanted)
            signers = (row["ca"] for row in certificates.values() if row["ca"] in trusted)
            yield f"trust/{name}", Trust(trusted, tuple(dict.fromkeys(signers))).row()


def _trusted(found: Sequence[Mapping[Text, str]], key: Text) -> tuple[str, ...]:
    """The authorities that every machine trusts, by their certificates."""
    bundles = [tuple(blocks(one[key])) for one in found if key in one]
    return (
        tuple(one for one in bundles[0] if all(one in each for each in bundles)) if bundles else ()
    )


def _certificates(
    made: Mapping[str, Row], known: Mapping[Text, str], trusted: Sequence[str]
) -> dict[str, Row]:
    """The certificates that machines have, by name, and replacements for those of other clients.

    pgstead's own client certificate was nowhere else; since it needs no common name, another
    client's is used instead. Clients that need their own name get a certificate from the new
    authority, which all machines trust after the next `up`.
    """
    there: dict[str, Row] = {}
    for name, row in made.items():
        certificate, key = known.get((name, "certificate")), known.get((name, "key"))
        if certificate and key:
            signer = next((one for one in trusted if signed_by(certificate, one)), None)
            if signer:
                pair = {"certificate": f"{certificate}\n", "key": f"{key}\n"}
                there[name] = {**row, **pair, "ca": signer}
    said = {name: read(row["certificate"]) for name, row in made.items()}
    clients = [name for name in there if said[name].client]
    spare = min(clients, key=lambda name: said[name].common_name or "", default=None)
    for name, one in said.items():
        if name not in there and spare and not one.server:
            there[name] = made[name] if one.common_name else there[spare]
    return there
