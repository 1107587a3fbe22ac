"""What a cluster knows of its other site, and what it has taken over from there.

Two sites hold the same roles, and a standby cannot run with lower limits than its primary. So the
passwords and limits of the site that leads replace those of the other's stack file. They stay after
a promotion, until that file changes its own value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from pydantic import SecretStr

from pgstead.membership import POOLER, OtherSite
from pgstead.modules.base import Context, Materials
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.patroni_server.settings import access
from pgstead.modules.patroni_server.variables import PatroniServer, Postgres
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.spec import Stack

PASSWORD, LIMIT = "password:", "limit:"
"""How the keys of `OtherSite.values` begin; a role or a parameter follows."""

_KEPT = "site"
_FIELDS = {
    "postgres": "superuser_password",
    "replicator": "replicator_password",
    "rewind": "rewind_password",
    POOLER: "pooler_password",
}


@dataclass(frozen=True, slots=True)
class Pairing:
    """A stack's record of its other site, among its materials."""

    other: OtherSite | None = None
    file: str | None = None
    """The other site's stack file, from this one's folder."""
    is_declared: bool = False
    """Whether this stack's file named the other site at its last `up`."""
    is_applied: bool = True
    """False while an `up` of the other site brings `other` to this site's machines."""
    published: OtherSite | None = None
    """This site as its last complete `up` left it, for the other to read."""
    prefix: str = ""
    """Of the names of Patroni's members, if the cluster began as a copy. A standby leader streams
    under its name: with that of the other site's synchronous standby, it would confirm writes."""
    locale: str | None = None
    application: tuple[str, ...] = ()
    """Role and database that came with the data."""
    inherited: Mapping[str, str] = field(default_factory=dict, repr=False)
    replaced: Mapping[str, str] = field(default_factory=dict, repr=False)
    """This stack's own values, in whose place the `inherited` ones stand."""


def pairing_of(materials: Materials) -> Pairing:
    """The record; an empty one for a stack that never had another site."""
    kept = _frozen(json.loads(materials.recall(_KEPT) or "{}"))
    sites: dict[str, Any] = {
        key: OtherSite(**_frozen(kept[key])) for key in ("other", "published") if kept.get(key)
    }
    return Pairing(**(kept | sites))


def _frozen(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {key: tuple(one) if isinstance(one, list) else one for key, one in fields.items()}


def keep_pairing(materials: Materials, pairing: Pairing) -> None:
    """Replace the record."""
    if pairing != Pairing() or materials.recall(_KEPT):
        materials.remember(_KEPT, json.dumps(asdict(pairing), sort_keys=True))


def with_inherited(
    stack: Stack, parsed: Mapping[str, Issuing], context: Context
) -> Mapping[str, Issuing]:
    """The modules' variables with what the cluster has from its other site."""
    pairing = pairing_of(context.materials)
    if pairing == Pairing() or stack.cluster is None:
        return parsed
    has_application = "application" in stack.cluster.postgres.model_fields_set
    members = {
        key: _as_copy(one, pairing, has_application=has_application)
        for key, one in parsed.items()
        if isinstance(one, PatroniServer)
    }
    own = _own(next(iter(members.values())), context, pairing)
    replaced = {key: pairing.replaced.get(key, value) for key, value in own.items()}
    changed = {key for key, value in own.items() if replaced[key] != value}
    inherited = {key: one for key, one in pairing.inherited.items() if key not in changed}
    replaced = {key: one for key, one in replaced.items() if key not in changed}
    keep_pairing(context.materials, replace(pairing, inherited=inherited, replaced=replaced))
    used = {key: inherited[key] for key in replaced}
    found = dict(parsed)
    for key, member in members.items():
        found[key] = member.model_copy(update={"postgres": _with_values(member.postgres, used)})
    for key, one in parsed.items():
        if isinstance(one, PostgresLoadBalancer) and one.pooler and PASSWORD + POOLER in used:
            pooler = one.pooler.model_copy(update={"password": SecretStr(used[PASSWORD + POOLER])})
            found[key] = one.model_copy(update={"pooler": pooler})
    return found


def _as_copy(member: PatroniServer, pairing: Pairing, *, has_application: bool) -> PatroniServer:
    """The member with its name, and with what came with the data unless the file says it."""
    postgres = member.postgres
    update: dict[str, object] = {"locale": postgres.locale or pairing.locale}
    if pairing.application and postgres.application and not has_application:
        names = dict(zip(("role", "database"), pairing.application, strict=True))
        update["application"] = postgres.application.model_copy(update=names)
    patroni = member.patroni.model_copy(update={"name": pairing.prefix + member.member})
    return member.model_copy(
        update={"postgres": postgres.model_copy(update=update), "patroni": patroni}
    )


def _own(member: PatroniServer, context: Context, pairing: Pairing) -> dict[str, str]:
    """This stack's own values for the inherited keys; empty for a limit that is not set."""
    found = {key: "" for key in pairing.inherited if key.startswith(LIMIT)}
    found |= {LIMIT + name: str(value) for name, value in member.postgres.given_parameters.items()}
    roles = access(member, context).roles
    found |= {PASSWORD + role.name: role.password for role in roles if role.password}
    return {key: value for key, value in found.items() if key in pairing.inherited}


def _with_values(postgres: Postgres, values: Mapping[str, str]) -> Postgres:
    words = {
        key.removeprefix(PASSWORD): SecretStr(one)
        for key, one in values.items()
        if key.startswith(PASSWORD)
    }
    limits = {key.removeprefix(LIMIT): one for key, one in values.items() if key.startswith(LIMIT)}
    update: dict[str, object] = {
        name: words[role] for role, name in _FIELDS.items() if role in words
    }
    if (application := postgres.application) and application.role in words:
        update["application"] = application.model_copy(update={"password": words[application.role]})
    update["roles"] = {
        name: role.model_copy(update={"password": words[name]}) if name in words else role
        for name, role in postgres.roles.items()
    }
    update["params"] = postgres.params_with(limits)
    return postgres.model_copy(update=update)
