"""Check the values of a stack file that only a machine would find wrong.

These are your own certificates, the log server, disk sizes and package sources. Only `validate`
and plans ask, so `status`, `switchover` and `destroy` work with such a mistake in the file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from pgstead.certificates import read
from pgstead.certificates.signing import is_key_of
from pgstead.errors import SpecError
from pgstead.machine import Machine
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.logs.forward import Forward
from pgstead.modules.parts.model import reveal
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.operations.session import Session
from pgstead.spec.source import TreePath

_FROM_FILE = "write ${file:PATH} for one in a file"
_WITH_PORT = re.compile(r"(\[.*\]|[^:]*):\d+|.*://.*")
_BYTES = 10**9
"""No disk has so many GiB, and none with a system or a database has fewer bytes."""


class _Problem(NamedTuple):
    """What is wrong with the key at `path`. One that `may_work` is only a warning."""

    path: TreePath
    words: str
    may_work: bool = False


def check_inputs(session: Session) -> None:
    """Raise `SpecError` for values that cannot work, and warn of those that may not."""
    found, recorded = list(_package_sources(session)), session.state.recorded()
    for machine in session.blueprint.machines:
        # A machine runs without its log server, so that must not block its other changes.
        runs = f"machine.{machine.name}" in recorded
        problems = (
            *_own_certificates(session, machine),
            *(one._replace(may_work=one.may_work or runs) for one in _log_server(session, machine)),
            *_disks(session, machine),
        )
        found += [one._replace(path=("modules", machine.module, *one.path)) for one in problems]
    errors = []
    for one in found:
        line = session.stack.source.line(one.path, one.words)
        if one.may_work:
            session.warn(line)
        else:
            errors.append(line)
    if errors:
        raise SpecError("\n".join(dict.fromkeys(errors)))


def _own_certificates(session: Session, machine: Machine) -> Iterator[_Problem]:
    variables, stand_ins = session.blueprint.variables[machine.module], session.stand_ins
    is_known = stand_ins is None or stand_ins.told(machine.address) == machine.address
    address = machine.address if is_known else None
    if isinstance(variables, EtcdServer) and (tls := variables.tls):
        yield from _certificate(("tls", "ca_cert"), tls.ca_cert)
        yield from _certificate(("tls", "server_cert"), tls.server_cert, address)
        yield from _key(("tls", "server_key"), reveal(tls.server_key), tls.server_cert)
    elif isinstance(variables, PatroniServer) and variables.ca is None:
        postgres, patroni = variables.postgres, variables.patroni
        server, client = postgres.server_certificate or "", patroni.client_certificate or ""
        yield from _certificate(("postgres", "ca_certificate"), postgres.ca_certificate or "")
        yield from _certificate(("postgres", "server_certificate"), server, address)
        yield from _key(("postgres", "server_key"), reveal(postgres.server_key), server)
        yield from _certificate(("etcd", "ca_cert"), variables.etcd.ca_cert or "")
        yield from _certificate(("patroni", "client_certificate"), client)
        yield from _key(("patroni", "client_key"), reveal(patroni.client_key), client)


def _certificate(path: TreePath, text: str, address: str | None = None) -> Iterator[_Problem]:
    """OpenSSL reads some PEM that `cryptography` does not, so that is no error."""
    if "CERTIFICATE-----" not in text:
        yield _Problem(path, f"must be a certificate in PEM; {_FROM_FILE}")
        return
    try:
        addresses = read(text).addresses
    except SpecError, ValueError:
        words = "pgstead cannot read this certificate; check it with `openssl x509 -in FILE`"
        yield _Problem(path, words, may_work=True)
        return
    if address and address not in addresses:
        words = (
            f"is not valid for the machine's address {address}, so connections to it may be"
            f" rejected; issue it with the subject alternative name IP:{address}"
        )
        yield _Problem(path, words, may_work=True)


def _key(path: TreePath, text: str, certificate: str) -> Iterator[_Problem]:
    if "PRIVATE KEY-----" not in text:
        yield _Problem(path, f"must be a private key in PEM; {_FROM_FILE}")
        return
    try:
        if not is_key_of(text, certificate):
            words = "does not belong to its certificate; give the key that it was made with"
            yield _Problem(path, f"{words}, and put the certificate before those of its issuers")
    except SpecError as error:
        yield _Problem(path, f"was not checked: {error.message}; {error.hint}", may_work=True)


def _log_server(session: Session, machine: Machine) -> Iterator[_Problem]:
    variables = session.blueprint.variables[machine.module]
    if session.facts.shares_kernel:
        return
    if isinstance(variables, PostgresLoadBalancer) and variables.fluentd.enabled:
        yield from _forward(("fluentd", "forward"), variables.fluentd.forward)
    elif isinstance(variables, EtcdServer | PatroniServer) and variables.fluentbit.enabled:
        # A configuration that is fetched need not use these variables.
        is_fetched = variables.fluentbit_dynamic_config.enabled or (
            isinstance(variables, EtcdServer) and variables.fluentbit.etcd.enabled
        )
        for one in _forward(("fluentbit", "forward"), variables.fluentbit.forward):
            yield one._replace(may_work=one.may_work or is_fetched)


def _forward(path: TreePath, forward: Forward) -> Iterator[_Problem]:
    if _WITH_PORT.fullmatch(forward.domain or ""):
        words = "must be only a name or an address, such as 10.0.0.5; give the port as `port`"
        yield _Problem((*path, "domain"), words)
    if forward.ca_cert:
        yield from _certificate((*path, "ca_cert"), forward.ca_cert)


def _disks(session: Session, machine: Machine) -> Iterator[_Problem]:
    disks = {"os_size": machine.guest.os_disk, "data_size": machine.guest.data_disk}
    for key, disk in disks.items():
        if disk and disk.size and disk.size >= _BYTES:
            words = f"must be in GiB, not in bytes: write {-(-disk.size // 2**30)} for {disk.size}"
            # Unless a server boots from a volume, its flavor decides.
            may_work = key == "os_size" and session.facts.platform == "openstack"
            yield _Problem((key,), words, may_work)


def _package_sources(session: Session) -> Iterator[_Problem]:
    platform, line = session.stack.platform, "`package_source: postgresql`"
    modules = session.blueprint.variables.values()
    parts = (*modules, *(getattr(one, "pooler", None) for one in modules))
    is_used = any(getattr(one, "package_source", None) == "postgresql" for one in parts)
    if getattr(platform, "postgresql_mirror", None) and not is_used:
        words = f"has no effect, since the file has no {line}"
        yield _Problem(("platform", "postgresql_mirror"), words, may_work=True)
    if getattr(platform, "packages", None) == "push" and is_used:
        words = (
            f"push cannot bring the packages of {line}; remove that line, and add PostgreSQL's"
            " apt repository to the hosts' own sources"
        )
        yield _Problem(("platform", "packages"), words, may_work=True)
