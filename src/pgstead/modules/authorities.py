"""Which certificate authorities of a stack have an internal one beside them.

Patroni, etcd and HAProxy accept every client certificate of an authority that they trust. So they
must not trust the one that signs for roles: an internal authority signs their clients'
certificates, and etcd's own, with which its members are clients of each other.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from pydantic import ValidationError

from pgstead.certificates import Authority
from pgstead.modules.base import Context
from pgstead.modules.checks import Built
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.parts.certificates import Issuing, has_internal, identity
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.references import Resolver
from pgstead.spec import ModuleSource, Stack

_ETCD, _PATRONI = "etcd-server", "patroni-server"
_BY_CERTIFICATE = re.compile(r"\s(cert(\s|$)|clientcert=)")
"""In a line of pg_hba.conf."""


def with_internal(stack: Stack, context: Context) -> frozenset[str]:
    """The authorities that sign for both Patroni and etcd of this stack, by their `identity`.

    An etcd elsewhere knows no internal authority. Neither do certificates that users make with an
    authority of their own, for the Terraform modules or for members without `ca`.
    """
    resolver = Resolver(stack, context)
    members = [
        (module.source, _identity(resolver, module, context))
        for module in stack.modules.values()
        if module.source.endswith((_ETCD, _PATRONI))
    ]
    etcd = {ca for source, ca in members if ca and source.endswith(_ETCD)}
    both = {ca for source, ca in members if ca in etcd and source.endswith(_PATRONI)}
    if any(ca is None or source not in (_ETCD, _PATRONI) for source, ca in members):
        both &= {
            identity(context, name)
            for name, source in context.authorities.items()
            if not isinstance(source, Authority) or (stack.cluster and name == stack.name)
        }
    return frozenset(filter(None, both))


def _identity(resolver: Resolver, module: ModuleSource, context: Context) -> str | None:
    try:
        ca = Issuing.model_validate({"ca": resolver.variable(module, "ca")}).ca
    except ValidationError:  # reported later, with the module's other problems
        return None
    return None if ca is None else identity(context, ca)


def shared_with_roles(built: Sequence[Built], context: Context) -> Iterator[tuple[str, str]]:
    """Servers whose roles' certificates also open Patroni or etcd, each with a warning."""
    etcd = {
        identity(context, ca)
        for one in built
        if isinstance(one.variables, EtcdServer)
        and (ca := one.variables.ca) is not None
        and not has_internal(context, ca)
    }
    for one in built:
        server = one.variables
        if isinstance(server, PatroniServer) and not has_internal(context, server.ca):
            rules, lines = server.postgres.access, server.postgres.pg_hba
            opened = "Patroni's API, and all else that trusts their authority"
        elif isinstance(server, PostgresServer) and server.ca:
            if identity(context, server.ca) not in etcd:
                continue
            rules, lines, opened = server.access, server.pg_hba, "etcd"
        else:
            continue
        if any(rule.by == "certificate" for rule in rules) or any(
            map(_BY_CERTIFICATE.search, lines)
        ):
            words = f"certificates with which roles log in also open {opened}"
            yield one.module.key, f"{words}; see docs/certificates.md."
