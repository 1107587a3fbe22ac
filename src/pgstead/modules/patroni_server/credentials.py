"""The certificates of a Patroni member, issued or given, and where they are on the machine."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from itertools import product

from pgstead.certificates import KeyPair
from pgstead.certificates.verification import rejection
from pgstead.machine import File, Machine, OnChange, path
from pgstead.membership import TlsClient
from pgstead.modules.base import Context
from pgstead.modules.parts.certificates import has_internal, issue, operator, tls_files
from pgstead.modules.parts.model import reveal
from pgstead.modules.patroni_server.variables import PatroniServer

FOLDER = "/etc/patroni/tls"
ROLES, INTERNAL = "roles-ca.crt", "internal-ca.crt"
"""Whose clients PostgreSQL accepts, and whose the API and the exporter do, where these differ."""

SITES = "sites-ca.crt"
"""The authorities of both sites. It only verifies servers: no client is admitted by it."""

ETCD = "etcd-ca.crt"
"""Etcd's authority, if the stack file names one. It verifies nothing but etcd."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """The files on the machine, their paths, and what pgstead itself connects with.

    `clients` is the name of the file with the authority of the API's clients.
    """

    files: tuple[File, ...]
    paths: Mapping[str, str | None]
    operator: TlsClient
    clients: str = "ca.crt"


def credentials(variables: PatroniServer, context: Context, address: str) -> Credentials:
    """Certificates that `ca` signs, or those that the stack file gives."""
    if variables.ca is None:
        return _given(variables)
    return _issued(variables, context, address)


def _issued(variables: PatroniServer, context: Context, address: str) -> Credentials:
    server = issue(
        context,
        variables,
        "server",
        common_name=variables.name,
        hosts=(address, variables.name, *variables.certificate_names),
        server=True,
    )
    # Without a common name: etcd takes one for its user, and refuses it at its gateway.
    client = issue(context, variables, "etcd-client", common_name=None, client=True)
    trusted = server.strict_ca or server.ca
    texts = {
        "ca.crt": trusted,
        "server.crt": server.certificate,
        "server.key": server.key,
        "etcd-client.crt": client.certificate,
        "etcd-client.key": client.key,
    }
    paths = {
        "client_certificate": _path("etcd-client.crt"),
        "client_key": _path("etcd-client.key"),
        "etcd_ca": _path("ca.crt"),
        "etcd_certificate": _path("etcd-client.crt"),
        "etcd_key": _path("etcd-client.key"),
    }
    if has_internal(context, variables.ca):
        # Servers of both authorities are checked against ca.crt: a running Patroni does not take
        # another path for etcd's (`reload_config` in its dcs/etcd.py).
        texts |= {"ca.crt": trusted + client.ca, ROLES: server.ca, INTERNAL: client.ca}
    elif server.strict_ca:
        texts[ROLES] = server.ca
    if context.other_site and context.other_site.ca:
        texts[SITES] = server.ca + context.other_site.ca
    # For the same reason, a member that had a file for etcd's authority keeps it, and one that
    # gets it restarts.
    recorded = context.recorded_values(f"machine.{variables.name}")
    had_etcd = any(key.endswith(f"/tls/{ETCD}") for key in recorded)
    if etcd := variables.etcd.ca_cert:
        texts[ETCD] = f"{etcd.strip()}\n{texts.get(INTERNAL, '')}"
    elif had_etcd:
        texts[ETCD] = texts["ca.crt"]
    if ETCD in texts:
        paths["etcd_ca"] = _path(ETCD)
    made = _credentials(texts, paths, operator(context, variables, server))
    new = None if had_etcd else f"{FOLDER}/{ETCD}"
    files = (
        replace(one, on_change=OnChange.RESTART) if one.path == new else one for one in made.files
    )
    return replace(made, files=tuple(files))


def _given(variables: PatroniServer) -> Credentials:
    postgres, patroni = variables.postgres, variables.patroni
    pair = KeyPair(
        certificate=postgres.server_certificate or "",
        key=reveal(postgres.server_key),
        ca=postgres.ca_certificate or "",
    )
    client = patroni.client_certificate or "", reveal(patroni.client_key)
    texts = {
        "ca.crt": pair.ca,
        "server.crt": pair.certificate,
        "server.key": pair.key,
        "patroni-client.crt": client[0],
        "patroni-client.key": client[1],
        ETCD: variables.etcd.ca_cert or "",
    }
    paths = {
        "client_certificate": _path("patroni-client.crt"),
        "client_key": _path("patroni-client.key"),
        "etcd_ca": _path(ETCD),
        "etcd_certificate": None,
        "etcd_key": None,
    }
    return _credentials(texts, paths, TlsClient(ca=pair.ca, certificate=client[0], key=client[1]))


def _credentials(
    texts: dict[str, str], paths: Mapping[str, str | None], tls: TlsClient
) -> Credentials:
    roles, clients = (name if name in texts else "ca.crt" for name in (ROLES, INTERNAL))
    # Patroni's API reads whom to trust again only where that is another file (its `reload_config`).
    api = f"api-{sha256(texts[clients].encode()).hexdigest()[:8]}-ca.crt"
    server: dict[str, str | None] = {
        "ca": _path("ca.crt"),
        "sites_ca": _path(SITES if SITES in texts else "ca.crt"),
        "roles_ca": _path(roles),
        "api_ca": _path(api),
        "server_certificate": _path("server.crt"),
        "server_key": _path("server.key"),
    }
    files = tls_files(FOLDER, {**texts, api: texts[clients]}, owner="postgres", service="patroni")
    return Credentials(files=files, paths={**server, **paths}, operator=tls, clients=clients)


def is_etcd_apart(machine: Machine) -> bool:
    """Whether a member's certificates are issued by an authority that need not be its etcd's."""
    texts = _texts(machine)
    return ETCD in texts and "etcd-client.crt" in texts and INTERNAL not in texts


def rejected_certificate(machine: Machine, *, strict: bool) -> str:
    """Why a member's certificate would be rejected by the other members; empty if it is not."""
    texts = _texts(machine)
    client = "patroni-client" if "patroni-client.crt" in texts else "etcd-client"
    checked = (("server", "ca.crt"), (client, INTERNAL if INTERNAL in texts else "ca.crt"))
    for (name, ca), strictly in product(checked, sorted({False, strict})):
        pair = KeyPair(texts[f"{name}.crt"], texts[f"{name}.key"], texts[ca])
        if reason := rejection(pair, strict=strictly, client=name == client):
            kind = "client" if name == client else "server"
            by = "Patroni on Python 3.13 or newer" if strictly else "OpenSSL"
            return f"{by} rejects the {kind} certificate of {machine.name}: {reason}"
    return ""


def _texts(machine: Machine) -> dict[str, str]:
    return {file.path.removeprefix(f"{FOLDER}/"): file.content for file in machine.software.files}


def _path(name: str) -> str:
    return path(f"{FOLDER}/{name}")
