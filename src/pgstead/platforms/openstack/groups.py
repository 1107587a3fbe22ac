"""Security groups of the stack's roles, and server groups of its clusters."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from pgstead.machine import Machine, Nic
from pgstead.platforms.guests.roles import ROLES, Wanted, cluster, role
from pgstead.platforms.openstack.catalog import SecurityGroup, security_group
from pgstead.platforms.openstack.deployment import Deployment, own_nics
from pgstead.platforms.openstack.errors import explained
from pgstead.platforms.software import plain_digest


def own(deployment: Deployment) -> dict[str, SecurityGroup]:
    """The security groups that the stack created, by role."""
    names = {deployment.naming.group(one): one for one in ROLES}
    return {
        names[group.name]: group
        for group in deployment.catalog.security_groups
        if group.description == deployment.naming.description and group.name in names
    }


def ensure_once(deployment: Deployment) -> None:
    """`ensure`, run once for the first machine that needs it; the others wait for that."""
    with deployment.making:
        wanted = deployment.wanted
        if deployment.grouped != wanted:
            ensure(deployment)
            deployment.grouped = wanted


def ensure(deployment: Deployment) -> None:
    """Create the security groups of all roles, with their rules.

    Roles allow each other in, so all groups exist before the first rule. What an interrupted
    run left is completed.
    """
    with deployment.making:
        roles = deployment.wanted
        if not roles:
            return
        deployment.catalog.forget()
        found = own(deployment)
        for name in sorted(roles.keys() - found.keys()):
            found[name] = _make(deployment, name)
        for name, wanted in sorted(roles.items()):
            _set_rules(deployment, found, name, wanted)
        deployment.catalog.forget()


def _make(deployment: Deployment, name: str) -> SecurityGroup:
    title = deployment.naming.group(name)
    with explained(f"security group {title}"):
        made = deployment.cloud.network.create_security_group(
            name=title, description=deployment.naming.description
        )
    return security_group(made)


def _set_rules(
    deployment: Deployment, found: Mapping[str, SecurityGroup], name: str, wanted: frozenset[Wanted]
) -> None:
    group = found[name]
    there = seen(found, group)
    missing = [_request(found, group.id, one) for one in sorted(wanted - set(there.values()))]
    with explained(f"rules of the security group {group.name}"):
        if missing:
            # Requests are only sent when their answers are read.
            list(deployment.cloud.network.create_security_group_rules(missing))
        for rule, one in there.items():
            if one not in wanted:
                deployment.cloud.network.delete_security_group_rule(rule)


def seen(found: Mapping[str, SecurityGroup], group: SecurityGroup) -> dict[str, Wanted | None]:
    """What a group of the stack allows in, by the rules' ids; None for rules of another kind."""
    roles = {one.id: name for name, one in found.items()}
    return {
        key: None
        if rule.first != rule.last
        else Wanted(rule.first, role=roles[rule.source])
        if rule.source in roles
        else Wanted(rule.first, network=rule.source)
        for key, rule in group.rules.items()
    }


def _request(found: Mapping[str, SecurityGroup], group: str, wanted: Wanted) -> dict[str, Any]:
    source = (
        {"remote_group_id": found[wanted.role].id}
        if wanted.role
        else {"remote_ip_prefix": wanted.network}
    )
    return {
        "security_group_id": group,
        "direction": "ingress",
        "ether_type": "IPv4",
        "protocol": "tcp",
        "port_range_min": wanted.port,
        "port_range_max": wanted.port,
        **source,
    }


def ids(deployment: Deployment, machine: Machine, nic: Nic) -> tuple[str, ...]:
    """The ids of the groups that a machine's interface should be in."""
    given = deployment.given_groups(nic)
    if given is None:
        return (own(deployment)[role(machine)].id,)
    return tuple(deployment.catalog.security_group(one).id for one in given)


# -- as an attribute of machines


def desired(deployment: Deployment, machine: Machine) -> str | None:
    """A digest of what may reach a machine; None where the stack does not control it."""
    nics = own_nics(machine).values()
    if not nics:
        return None
    return _digest(
        [_wanted_groups(deployment, nic) for nic in nics], deployment.wanted.get(role(machine))
    )


def observed(deployment: Deployment, machine: Machine, groups: list[tuple[str, ...]]) -> str:
    """A digest of what may reach a machine now; `groups` are the group ids of each of its ports."""
    found = own(deployment)
    names = {group.id: group for group in deployment.catalog.security_groups}
    nics = own_nics(machine).values()
    mine = found.get(role(machine))
    shown = [
        sorted(_shown(names.get(one), one, _wanted_groups(deployment, nic), mine) for one in ids)
        for nic, ids in zip(nics, groups, strict=False)
    ]
    there = seen(found, mine).values() if mine else ()
    return _digest(shown, None if role(machine) not in deployment.wanted else there)


def _wanted_groups(deployment: Deployment, nic: Nic) -> list[str]:
    """As the stack file says; a star stands for the role's own group."""
    given = deployment.given_groups(nic)
    return ["*"] if given is None else sorted(given)


def _shown(
    group: SecurityGroup | None, ident: str, wanted: list[str], mine: SecurityGroup | None
) -> str:
    """A group by its name in the stack file."""
    if group is None:
        return ident
    if mine is not None and group.id == mine.id:
        return "*"
    return group.id if group.id in wanted else group.name


def _digest(groups: list[list[str]], rules: Any) -> str:
    known = sorted(f"{one.port} {one.network}{one.role}" if one else "other" for one in rules or ())
    return plain_digest(json.dumps([groups, known]))


# -- server groups


def own_server_group(deployment: Deployment, machine: Machine) -> str | None:
    """The name of the server group that the stack creates for the machine's cluster, if any."""
    name, is_given = cluster(machine), machine.guest.cloud.server_group is not None
    if name is None or is_given or deployment.settings.server_group == "none":
        return None
    return deployment.naming.group(name)


def server_group(deployment: Deployment, machine: Machine) -> str | None:
    """The id of the server group of the machine's cluster; created if missing."""
    given = machine.guest.cloud.server_group
    if given is not None:
        return deployment.catalog.server_group(given).id
    title, policy = own_server_group(deployment, machine), deployment.settings.server_group
    if title is None:
        return None
    with deployment.making:
        found = deployment.catalog.find_server_group(title)
        if found is not None:
            return found.id
        with explained(f"server group {title}"):
            made = deployment.cloud.compute.create_server_group(name=title, policy=policy)
        deployment.catalog.forget()
        return str(made.id)


def remove(deployment: Deployment) -> None:
    """Delete the stack's own groups, once its machines are gone."""
    mark = f"-{deployment.naming.mark}"
    deployment.catalog.forget()
    network, compute = deployment.cloud.network, deployment.cloud.compute
    with explained("security groups of the stack"):
        own_groups = [
            one
            for one in deployment.catalog.security_groups
            if one.description == deployment.naming.description
        ]
        # A group that a rule names cannot be deleted, and they name each other.
        for group in own_groups:
            for rule in group.rules:
                network.delete_security_group_rule(rule, ignore_missing=True)
        for group in own_groups:
            network.delete_security_group(group.id, ignore_missing=True)
    with explained("server groups of the stack"):
        for one in compute.server_groups():
            if str(one.name).endswith(mark):
                compute.delete_server_group(one.id, ignore_missing=True)
    deployment.catalog.forget()
