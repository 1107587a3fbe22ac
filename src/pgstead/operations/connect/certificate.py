"""Issue a client certificate: a role's for PostgreSQL, or an operator's for the other servers."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

from pgstead.certificates import CertificateRequest, KeyPair, read
from pgstead.connection import Target, host_port
from pgstead.drivers import Driver, connection_string
from pgstead.errors import NotReady, Refused, SpecError
from pgstead.membership import EtcdMember, PatroniMember
from pgstead.modules.patroni_server.credentials import is_etcd_apart
from pgstead.operations.availability.cluster_choice import chosen_cluster
from pgstead.operations.connect.endpoints import by_name, connections
from pgstead.operations.session import Session, open_session

DAYS = 365


@dataclass(frozen=True, slots=True)
class Issued:
    """The files of a new certificate, and where to use it. An operator's has no `role`.

    `uri` is for libpq, or that of Patroni's API for an operator. `uri_with_timeouts` is
    the same, with the timeouts by which libpq leaves a dead host.
    """

    role: str | None
    certificate: Path
    key: Path
    ca: Path
    expires: datetime
    uri: str
    warnings: tuple[str, ...] = ()
    uri_with_timeouts: str = ""


def for_role(
    file: Path,
    role: str,
    folder: Path,
    *,
    days: int = DAYS,
    database: str | None = None,
    overwrite: bool = False,
) -> Issued:
    """Write a key and a certificate with which a role of the stack file logs in to PostgreSQL.

    Raises `SpecError` for an unknown role, or without the authority's key, and `Refused` if one of
    the files exists.
    """
    with open_session(file) as session:
        session.ownership.must_be_original()
        session.use_running()
        connection = connections(session, role=role, database=database)[Target.PRIMARY]
        trusted = connection.ca.read_text(encoding="utf-8")
        pair = _sign(session, role, days, trusted)
        issued = _write(replace(pair, ca=trusted), folder, role, overwrite=overwrite)
        warnings = (*session.materials.warnings(), *_without_rule(session, role))
        named = replace(by_name(session, connection), ca=issued.ca)
        for_libpq = connection_string(named, Driver.LIBPQ, with_password=False)
        return replace(
            issued,
            uri=_with_certificate(named.uri(), issued),
            uri_with_timeouts=_with_certificate(for_libpq, issued),
            warnings=warnings,
        )


def for_operator(
    file: Path,
    folder: Path,
    *,
    days: int = DAYS,
    overwrite: bool = False,
    cluster: str | None = None,
) -> Issued:
    """Write a key and a certificate for Patroni's API, etcd and HAProxy's statistics.

    Raises as `for_role` does, and `SpecError` for a stack without Patroni, or if its clusters have
    different authorities and no `cluster` is named.
    """
    with open_session(file) as session:
        session.ownership.must_be_original()
        session.use_running()
        patroni = _member_of(session, cluster)
        signing, trusted = _authorities(session, patroni)
        pair = _sign(session, None, days, signing)
        issued = _write(replace(pair, ca=trusted), folder, None, overwrite=overwrite)
        uri = f"https://{host_port(patroni.address, patroni.api_port)}/cluster"
        warnings = session.materials.warnings()
        return replace(issued, uri=uri, uri_with_timeouts=uri, warnings=warnings)


def _member_of(session: Session, cluster: str | None) -> PatroniMember:
    """A member of that cluster; without one, of any, if one certificate opens them all."""
    scopes = (
        session.groups.patroni.values()
        if cluster is None
        else (chosen_cluster(session, cluster, None),)
    )
    members = [next(iter(scope.members.values())) for scope in scopes]
    if not members:
        raise SpecError(
            f"{session.stack.name} has no Patroni, so it needs no operator's certificate",
            hint="for PostgreSQL, use --role",
        )
    if len({_authorities(session, member) for member in members}) > 1:
        raise SpecError(
            f"the clusters of {session.stack.name} have different certificate authorities:"
            f" {', '.join(member.scope for member in members)}",
            hint="name one with --cluster NAME",
        )
    return members[0]


def _authorities(session: Session, patroni: PatroniMember) -> tuple[str, str]:
    """The certificates of the authority that signs for its operators, and of its servers' ones."""
    members = [one.membership for one in session.machines]
    etcd = (one for one in members if isinstance(one, EtcdMember))
    internal = next((one for one in etcd if one.cluster == patroni.etcd_cluster), patroni)
    is_apart = is_etcd_apart(session.machines[members.index(patroni)])
    trusted = "".join(dict.fromkeys((patroni.operator.ca, internal.operator.ca)))
    return (patroni if is_apart else internal).operator.ca, trusted


def _sign(session: Session, role: str | None, days: int, trusted: str) -> KeyPair:
    """Only a role's has a common name: etcd would take an operator's for its user."""
    request = CertificateRequest(
        f"the certificate of {role or 'an operator'}",
        authority="",
        common_name=role,
        organization="pgstead",
        server=False,
        client=True,
        validity_hours=days * 24,
    )
    pair = session.materials.certificate_once(request, trusted)
    if not session.materials.is_trusted(pair.ca):
        raise NotReady(
            "the servers do not trust the stack file's certificate authority yet",
            hint=f"run `pgstead up {session.file}` first",
        )
    return pair


def _write(pair: KeyPair, folder: Path, role: str | None, *, overwrite: bool) -> Issued:
    """Write the files. No role's name gives those of another role, or the operator's."""
    stem = f"role-{quote(role, safe='')}" if role else "operator"
    ca = "ca.crt" if role else "operator-ca.crt"
    certificate, key, authority = (
        folder.absolute() / n for n in (f"{stem}.crt", f"{stem}.key", ca)
    )
    texts = {key: pair.key, certificate: pair.certificate, authority: pair.ca}
    try:
        if authority.is_file() and authority.read_bytes() == pair.ca.encode():
            del texts[authority]
        if not overwrite and (taken := [one for one in texts if os.path.lexists(one)]):
            raise Refused(
                f"{taken[0]} exists already; nothing was written",
                hint="choose another folder with --output, or add --overwrite",
            )
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for place, text in texts.items():
            place.unlink(missing_ok=True)
            mode = 0o600 if place == key else 0o644
            with os.fdopen(os.open(place, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
                out.write(text.encode())
    except OSError as error:
        raise SpecError(
            f"cannot write {error.filename or folder}: {error.strerror}",
            hint="choose another folder with --output",
        ) from None
    return Issued(role, certificate, key, authority, read(pair.certificate).not_after, "")


def _with_certificate(uri: str, issued: Issued) -> str:
    """The role's usual URI, with the certificate in place of its password."""
    place, _, query = uri.partition("?")
    kept = (one for one in query.split("&") if not one.startswith("passfile="))
    files = (f"sslcert={quote(str(issued.certificate))}", f"sslkey={quote(str(issued.key))}")
    return f"{place}?{'&'.join((*kept, *files))}"


def _without_rule(session: Session, role: str) -> Iterator[str]:
    """A warning if nothing in the stack file asks this role for a certificate."""
    for module in session.stack.modules.values():
        server = module.variables.get("postgres", module.variables)
        if not isinstance(server, Mapping):
            return
        for rule in server.get("access") or ():
            if not isinstance(rule, Mapping):
                return
            roles = rule.get("roles") or [role]
            named = role in ([roles] if isinstance(roles, str) else roles)
            if named and rule.get("by") == "certificate":
                return
        if server.get("pg_hba"):
            return
    yield (
        f"no rule lets {role} in by certificate: add `{{roles: [{role}], by: certificate}}` to"
        " `access`, and run `pgstead up`"
    )
