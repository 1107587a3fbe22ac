"""Checks that span several modules of a stack."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pgstead.errors import SpecError
from pgstead.machine import Command, Machine, Software, path
from pgstead.membership import EtcdAccess, EtcdMember, LoadBalancer, PatroniMember, key_prefix
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.parts.etcd_versions import asks_for_login, tells_root_alone
from pgstead.modules.parts.scripts import DONE, folders
from pgstead.modules.parts.software import combine, numbers, version_text
from pgstead.modules.patroni_server.machine import patroni_program
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.modules.registry import Kind
from pgstead.render import render
from pgstead.spec import ModuleSource, Stack
from pgstead.spec.expansion import SPARE_SESSIONS, connections_of
from pgstead.spec.nearest import suggestion

LOGS_IN = (4, 1, 1)
"""The first Patroni that logs in to etcd before it asks who its members are (release notes)."""


@dataclass(frozen=True, slots=True)
class Built:
    """A module, its variables, and the machine that was built from them."""

    module: ModuleSource
    kind: Kind
    variables: Issuing
    machine: Machine
    left_out: tuple[str, ...] = ()
    """The agent's tasks for which the machine's user data has no room."""

    def with_machine(self, **changes: Any) -> Built:
        """The same, with other values for these fields of its machine."""
        return replace(self, machine=replace(self.machine, **changes))

    def with_software(self, more: Software) -> Built:
        return self.with_machine(software=combine(self.machine.software, more))


def etcd_access(machines: Iterable[Machine]) -> dict[str, EtcdAccess]:
    """The users of each etcd cluster that has some, by its token."""
    members = (machine.membership for machine in machines)
    return {m.cluster: m.access for m in members if isinstance(m, EtcdMember) and m.access}


def check_names(stack: Stack, named: Iterable[tuple[ModuleSource, str]]) -> None:
    """Raise `SpecError` if two modules make machines of the same name."""
    owners: dict[str, ModuleSource] = {}
    for module, name in named:
        other = owners.setdefault(name, module)
        if other is not module:
            raise stack.source.error(
                (*module.path, "name"), f"modules.{other.key} has the name {name!r} already"
            )


def check_nics(stack: Stack, built: Sequence[Built]) -> None:
    """Raise `SpecError` if two interfaces have one MAC address, or one address of one network."""
    owners: dict[tuple[object, ...], str] = {}
    for one in built:
        for nic in one.machine.guest.nics:
            network = nic.network_id, nic.network_name, nic.macvtap
            for what, key in (("MAC", (nic.mac,)), ("address", (nic.address, *network))):
                other = owners.setdefault((what, *key), one.machine.name)
                if key[0] is not None and other != one.machine.name:
                    raise stack.source.error(
                        one.module.path,
                        f"machine {other!r} has the {what} {key[0]} already",
                    )


def check_agreement(stack: Stack, built: Sequence[Built]) -> None:
    """Raise `SpecError` if members of one cluster differ in what belongs to all of it."""
    first: dict[str, tuple[ModuleSource, dict[str, object]]] = {}
    for one in built:
        if one.kind.shared is None:
            continue
        group, values = one.kind.shared(one.variables)
        if (names := one.kind.setting_names) is not None:
            values = {names[key]: value for key, value in values.items() if key in names}
        other, expected = first.setdefault(group, (one.module, dict(values)))
        # Members by different modules have different names for it, and are not compared.
        alike = [key for key in values if key in expected]
        different = next((key for key in alike if values[key] != expected[key]), None)
        if different is not None:
            raise stack.source.error(
                (*one.module.path, *different.split(".")),
                f"differs from modules.{other.key}: {different} is the same for all members of"
                f" {group}",
                hint="Give both modules the same value.",
            )


def check_single_bootstrap(built: Sequence[Built]) -> None:
    """Raise `SpecError` if several members of an etcd cluster set up its authentication."""
    first: dict[str, str] = {}
    for one in built:
        membership = one.machine.membership
        if not isinstance(membership, EtcdMember) or membership.access is None:
            continue
        other = first.setdefault(membership.cluster, one.module.key)
        if other != one.module.key:
            raise SpecError(
                f"modules.{other} and modules.{one.module.key} both set up authentication of etcd"
                f" cluster {membership.cluster!r}",
                hint="Leave authentication_bootstrap.bootstrap true on one of them.",
            ).about(
                f"modules.{one.module.key}.authentication_bootstrap",
                f"modules.{one.module.key}.bootstrap_authentication",
            )


def check_leaders(built: Sequence[Built]) -> None:
    """Raise `SpecError` for a Patroni cluster in which no member may lead."""
    found = ((one.module.key, one.machine.membership) for one in built)
    members = {key: one for key, one in found if isinstance(one, PatroniMember)}
    led = {one.scope for one in members.values() if not one.never_leads}
    for key, one in members.items():
        if one.scope not in led:
            raise SpecError(
                f"no member of Patroni cluster {one.scope!r} may lead",
                hint="Leave never_leads out for at least one of them.",
            ).about(f"modules.{key}.patroni.never_leads")


def check_virtual_ips(stack: Stack, built: Sequence[Built]) -> None:
    """Raise `SpecError` for a virtual address that is a machine's own."""
    owners = {one.machine.address: one.machine.name for one in built}
    owners |= {nic.address: one.machine.name for one in built for nic in one.machine.guest.nics}
    for one in built:
        member = one.machine.membership
        if isinstance(member, LoadBalancer) and member.virtual_ip in owners:
            raise stack.source.error(
                (*one.module.path, "virtual_ip"),
                f"{member.virtual_ip} is the address of the machine {owners[member.virtual_ip]}",
                hint="Choose an address that nothing has.",
            )


def check_etcd_users(stack: Stack, built: Sequence[Built]) -> None:
    """Raise `SpecError` if Patroni's etcd user cannot write where Patroni keeps its state.

    Users of an etcd cluster outside the stack are not known.
    """
    access = etcd_access(made.machine for made in built)
    for one in built:
        membership = one.machine.membership
        if isinstance(membership, PatroniMember) and isinstance(one.variables, PatroniServer):
            found = access.get(membership.etcd_cluster or "")
            if found is not None:
                _check_etcd_user(stack, one.module, one.variables, found)


def _check_etcd_user(
    stack: Stack, module: ModuleSource, variables: PatroniServer, access: EtcdAccess
) -> None:
    name, patroni = variables.etcd.username, variables.patroni
    place = key_prefix(patroni.namespace, patroni.scope)
    users = {user.name: user for user in access.users}
    if name == "root":
        return
    if name not in users:
        unknown = f"etcd has no user {name!r}{suggestion(name, users)}"
        words = unknown if name else "is required: the etcd cluster has users, with passwords"
        raise stack.source.error((*module.path, "etcd", "username"), words)
    if not place.startswith(users[name].prefixes):
        raise stack.source.error(
            (*module.path, "etcd", "username"),
            f"etcd's user {name!r} may not write to {place}, where Patroni keeps its state",
            hint=f"Add {place} to the user's prefixes.",
        )


def refuse_old_patroni(built: Sequence[Built]) -> Sequence[Built]:
    """Refuse each machine whose Patroni is too old for the stack's etcd.

    This matters only if etcd has users. Nothing is known about an etcd outside the stack.
    """
    members = [(one.machine.membership, one.machine.release) for one in built]
    etcd = [(member, release) for member, release in members if isinstance(member, EtcdMember)]
    guarded = etcd_access(one.machine for one in built)
    releases = {m.cluster: release for m, release in etcd if release and m.cluster in guarded}
    return [_checked_patroni(one, releases) for one in built]


def _checked_patroni(one: Built, releases: Mapping[str, str]) -> Built:
    machine, variables, member = one.machine, one.variables, one.machine.membership
    if not isinstance(member, PatroniMember) or not isinstance(variables, PatroniServer):
        return one
    etcd = releases.get(member.etcd_cluster or "")
    if etcd is None:
        return one
    if tells_root_alone(numbers(etcd)) and variables.etcd.username != "root":
        reasons = _lists_to_root_alone(etcd)
    elif not asks_for_login(numbers(etcd)):
        return one
    elif machine.release is None:
        there = Software(directories=folders(), setup=(_check_on_machine(machine, etcd),))
        return one.with_software(there)
    elif numbers(machine.release) < LOGS_IN:
        reasons = _without_login(machine.release, etcd)
    else:
        return one
    return one.with_machine(refused=(*machine.refused, *reasons))


def _check_on_machine(machine: Machine, etcd: str) -> Command:
    """A command that compares the versions on the machine, before Patroni starts there."""
    name = f"patroni-for-etcd-{etcd}"
    reason, hint = _without_login("$found", etcd)
    script = render(
        "pgstead.agent",
        "patroni/check-version.sh.j2",
        least=version_text(LOGS_IN),
        reason=reason,
        hint=hint,
    ).rstrip()
    done = f"{DONE}/{name}"
    argv = ("/bin/sh", "-c", script, name, patroni_program(machine), path(done))
    return Command(name, argv, creates=done)


def _lists_to_root_alone(etcd: str) -> tuple[str, str]:
    *minor, patch = numbers(etcd)
    following = version_text((*minor, patch + 1))
    reason = f"etcd {etcd} lists its members to root alone, and Patroni needs the list"
    return reason, f"install etcd {following} or newer"


def _without_login(patroni: str, etcd: str) -> tuple[str, str]:
    reason = f"Patroni {patroni} asks for etcd's members without a login, which etcd {etcd} refuses"
    return reason, "install Patroni 4.1.1 or newer, from PyPI: patroni[etcd3,psycopg3]"


def unnamed_balancers(built: Sequence[Built]) -> Iterator[tuple[str, str]]:
    """Modules whose certificate lacks a load balancer in front of it, each with a warning."""
    balancers = _balancers_by_address(built)
    for one in built:
        variables = one.variables
        if not isinstance(variables, PatroniServer) or variables.ca is None:
            continue
        in_front = balancers.get(one.machine.address, set())
        lacking = sorted(in_front - set(variables.certificate_names))
        if lacking:
            warning = (
                f"certificate_names lacks {', '.join(lacking)}: clients that verify the server"
                " (sslmode=verify-full) are refused through that load balancer."
            )
            yield one.module.key, warning


def mixed_patroni(built: Sequence[Built]) -> Iterator[tuple[str, str]]:
    """Members with a named Patroni that others of their cluster lack, each with a warning."""
    members = [
        (made.module.key, member.prefix, made.machine.release)
        for made in built
        if isinstance(member := made.machine.membership, PatroniMember)
    ]
    for key, cluster, release in members:
        if release and any(its != release for _, of, its in members if of == cluster):
            warning = (
                f"only some members have Patroni {release}, and the agents predict"
                " its election: set patroni_version to one version for all."
            )
            yield key, warning


def narrow_balancers(built: Sequence[Built]) -> Iterator[tuple[str, str]]:
    """Load balancers that take fewer sessions than the servers behind them, each with a warning."""
    servers = {
        one.machine.address: connections_of((p.key, p.value) for p in one.variables.postgres.params)
        for one in built
        if isinstance(one.variables, PatroniServer)
    }
    for one in built:
        if not isinstance(one.variables, PostgresLoadBalancer):
            continue
        haproxy = one.variables.haproxy
        behind = [servers[member.ip] for member in haproxy.members if member.ip in servers]
        needed = sum(behind) if haproxy.read_only.enabled else max(behind, default=0)
        if haproxy.max_connections <= needed:
            warning = (
                f"max_connections {haproxy.max_connections} of the load balancer is not more than"
                f" the {needed} sessions that the PostgreSQL servers behind it take: further"
                f" clients wait without an error. {needed + SPARE_SESSIONS} is enough."
            )
            yield one.module.key, warning


def _balancers_by_address(built: Sequence[Built]) -> Mapping[str, set[str]]:
    """The addresses of the load balancers in front of each member's address."""
    balancers: dict[str, set[str]] = {}
    for one in built:
        if isinstance(one.variables, PostgresLoadBalancer):
            own, virtual = one.machine.address, one.variables.virtual_address
            for member in one.variables.haproxy.members:
                balancers.setdefault(member.ip, set()).update([own, virtual] if virtual else [own])
    return balancers
