"""Check before anything changes that each server gets a pgBackRest that can back it up."""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from functools import partial

from cryptography import x509

from pgstead import agent
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.engine.plan import Plan
from pgstead.errors import MissingSoftware, PlatformError
from pgstead.machine import Machine, binary, path
from pgstead.membership import EtcdMember
from pgstead.modules.backups import versions
from pgstead.modules.backups.pgbackrest import FROM_POSTGRESQL
from pgstead.modules.backups.versions import Need
from pgstead.operations.planning.preflight import changing_machines
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.spec.backup import S3

SECONDS = 30.0
CONNECT_SECONDS = 5.0


def check_pgbackrest(session: Session, plan: Plan) -> None:
    """Raise `MissingSoftware` if a machine that changes has or would get too old a pgBackRest.

    A virtual machine that does not exist yet checks that itself, when it is set up.
    """
    if lines := too_old(session, changing_machines(session, plan)):
        raise MissingSoftware("\n".join(lines), hint=f"Nothing was changed. {advice(session)}")


def advice(session: Session) -> str:
    """How the servers get a newer pgBackRest."""
    return versions.ADVICE_HERE if session.facts.shares_kernel else versions.ADVICE


def too_old(session: Session, machines: Iterable[Machine]) -> list[str]:
    """Why those machines could take no backups; machines with the same reason share a sentence."""
    settings = session.stack.backup
    if settings is None:
        return []
    buckets = (each.s3 for each in settings.of_each_repository().values())
    at_addresses = [s3 for s3 in buckets if s3 and s3.is_at_an_address]
    by_address = [versions.ADDRESS] if at_addresses else []
    asked = {
        one.name: (one, needs)
        for one in filter(has_backups, machines)
        if not isinstance(one.membership, EtcdMember)  # its snapshots need no pgBackRest
        if (needs := [*versions.needs(settings, one.postgresql), *by_address])
    }
    found = together(partial(_release, session), {name: one for name, (one, _) in asked.items()})
    unmet: dict[tuple[Need, str], list[str]] = {}
    for name, (_, needs) in asked.items():
        for need in needs:
            if (release := found[name]) and not need.is_met_by(release):
                unmet.setdefault((need, release), []).append(name)
    return [
        f"{', '.join(names)}: {need.refusal(release)}"
        for (need, release), names in unmet.items()
        if need != versions.ADDRESS or any(map(_lacks_address_as_name, at_addresses))
    ]


def _release(session: Session, machine: Machine) -> str | None:
    """The release that will run there; None if it is the newest, or not known."""
    if session.facts.shares_kernel:
        return session.local_platform.binaries.require("pgbackrest").version
    setups = (one.creates for one in machine.software.setup if one.name == FROM_POSTGRESQL)
    done = next(map(path, setups), "")
    words = agent.command("backups/release.sh", binary("pgbackrest"), done)
    try:
        said = session.platform.reach(machine.name).run(words, timeout=SECONDS).stdout
    except PlatformError as error:
        session.warn(f"{machine.name}: could not check its pgBackRest: {error.message}")
        return None
    kind, _, value = said.strip().partition(" ")
    return versions.OF_RELEASE.get(value) if kind == "system" else value or None


def _lacks_address_as_name(s3: S3) -> bool:
    """Whether an older pgBackRest rejects the server's certificate; False if it is not reached.

    It looks for the address among the DNS names, or in the common name if there are no others.
    """
    address = s3.server.hostname or ""
    try:
        text = ssl.get_server_certificate((address, s3.server.port or 443), timeout=CONNECT_SECONDS)
        certificate = x509.load_pem_x509_certificate(text.encode())
        others = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return False
    return address not in others.get_values_for_type(x509.DNSName)
