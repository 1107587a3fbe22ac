"""Build the machines of a stack from its modules.

blueprint = build(stack, Context(facts, materials))
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from types import MappingProxyType

from pydantic import BaseModel, SecretStr

from pgstead.certificates import Authority
from pgstead.connection import host_port
from pgstead.errors import SpecError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember, PatroniMember
from pgstead.modules.agent.alerts import heartbeat_warnings
from pgstead.modules.agent.snapshot_alerts import snapshot_alerts_software
from pgstead.modules.agent.software import agent_software, hook_settings, left_out
from pgstead.modules.agent.tasks import Site
from pgstead.modules.authorities import shared_with_roles, with_internal
from pgstead.modules.base import Context, Edition
from pgstead.modules.checks import (
    Built,
    check_agreement,
    check_etcd_users,
    check_leaders,
    check_names,
    check_nics,
    check_single_bootstrap,
    check_virtual_ips,
    etcd_access,
    mixed_patroni,
    narrow_balancers,
    refuse_old_patroni,
    unnamed_balancers,
)
from pgstead.modules.closed_servers import (
    with_temporary_passwords,
    without_heartbeat,
    without_slots,
)
from pgstead.modules.connections.servers import budgets, oversized_pools
from pgstead.modules.etcd_server.backup import snapshot_software
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.on_call import on_call_software
from pgstead.modules.outputs import OutputValue
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.parts.guest import SystemVariables
from pgstead.modules.parts.interfaces import existing_port, wanted_address
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.software import combine
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.ports import with_moved_ports
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.reboot import reboot_software
from pgstead.modules.references import Resolver
from pgstead.modules.registry import KINDS, MODELS
from pgstead.modules.server_settings import ServerSettings, server_settings
from pgstead.modules.sites import pairing_of, with_inherited
from pgstead.modules.timings import ClusterTimings, cluster_timings, joint_cautions
from pgstead.modules.tuning.servers import Tuned, with_tuning
from pgstead.modules.watchdog import watchdog_cautions, with_fitted_timings
from pgstead.spec import ModuleSource, Stack
from pgstead.spec.nearest import suggestion
from pgstead.spec.parser import Collected
from pgstead.spec.settings import is_unreachable
from pgstead.spec.source import TreePath, dotted

__all__ = ["KINDS", "MODELS", "Blueprint", "OutputValue", "build", "secrets_of"]

_KEEPS_FILES = (
    "it keeps the files of an earlier release, which do not protect it from idle clients. A newer"
    " image, or any setting that changes its files, replaces it with today's and keeps its data."
)


@dataclass(frozen=True, slots=True)
class Blueprint:
    """The machines of a stack, in the file's order, and its modules' outputs.

    `outputs` are by module and output, `warnings` whole sentences, `timings` those of each Patroni
    cluster, `servers` the settings of each PostgreSQL server, and `secrets` those in the modules'
    variables. `tunings` say which settings are sized to the machines. `variables` are by module.
    `withheld` are the passwords that the superusers of closed servers get with their data.
    """

    machines: tuple[Machine, ...]
    outputs: Mapping[str, Mapping[str, OutputValue]]
    warnings: tuple[str, ...]
    timings: tuple[ClusterTimings, ...] = ()
    servers: tuple[ServerSettings, ...] = ()
    secrets: frozenset[str] = field(default=frozenset(), repr=False)
    tunings: tuple[Tuned, ...] = ()
    variables: Mapping[str, Issuing] = field(default_factory=dict, repr=False, compare=False)
    withheld: Mapping[str, str] = field(default_factory=dict, repr=False)


def build(stack: Stack, context: Context, former: Mapping[str, Edition] | None = None) -> Blueprint:
    """The machines and outputs of all modules. Raises `SpecError` and `MissingSoftware`.

    The machines named in `former` get those editions of their files.
    """
    stack = _with_spellings(stack)
    with stack.located():
        return _blueprint(stack, context, former or {})


def _with_spellings(stack: Stack) -> Stack:
    """The stack whose errors name a variable as the file does, if that uses its other name."""
    aliases = {
        (*module.path, *ours): (*module.path, *theirs)
        for module in stack.modules.values()
        if module.source in KINDS
        for ours, (theirs, _) in KINDS[module.source].respelled(module.variables).items()
    }
    return replace(stack, source=replace(stack.source, aliases={**stack.source.aliases, **aliases}))


def _blueprint(stack: Stack, context: Context, former: Mapping[str, Edition]) -> Blueprint:
    in_user_data = getattr(stack.platform, "delivery", None) == "user_data"
    unreachable = is_unreachable(stack.platform)
    context = replace(
        context, authorities=_authorities(stack), unreachable=unreachable, in_user_data=in_user_data
    )
    context = replace(context, with_internal=with_internal(stack, context))
    resolver = Resolver(stack, context)
    modules = tuple(stack.modules.values())
    _reserve(stack, modules, resolver, context)
    given = with_moved_ports(stack, _parsed(stack, modules, resolver), context.facts)
    given = with_inherited(stack, given, context)
    parsed, tunings = with_tuning(stack, with_fitted_timings(given, context), context)
    parsed, withheld = with_temporary_passwords(parsed, context)
    context = replace(
        _with_members(context, parsed.values()),
        other_site=pairing_of(context.materials).other if stack.cluster else None,
        starts_following=bool(stack.cluster and stack.cluster.postgres.follow),
        own_parameters={name: each for one in tunings for name, each in one.own.items()},
        tuned=bool(tunings) and all(one.share for one in tunings),
    )
    budget_of = budgets(parsed, tunings, context)
    made = []
    for module in modules:
        edition = former.get(resolver.name(module), Edition.CURRENT)
        own = replace(context, edition=edition, budget=budget_of.get(module.key))
        made.append(_built(stack, module, resolver, parsed, own))
    built = refuse_old_patroni(_with_snapshots(_with_etcd_clusters(made), context))
    built = _with_agents(without_heartbeat(stack, context.closed), built, context, former)
    built = [
        one.with_software(snapshot_alerts_software(stack, one.machine, context)) for one in built
    ]
    machines = [one.machine for one in built]
    built = [
        one.with_software(on_call_software(stack, one, machines, context, tunings)) for one in built
    ]
    built = [
        one.with_software(reboot_software(stack.name, one.machine, machines, context))
        for one in built
    ]
    check_nics(stack, built)
    check_agreement(stack, built)
    check_single_bootstrap(built)
    check_leaders(built)
    check_virtual_ips(stack, built)
    check_etcd_users(stack, built)
    timings = cluster_timings(built, given, context)
    of_timings = (*joint_cautions(timings), *watchdog_cautions(stack, parsed, context))
    of_editions = (
        (module.key, _KEEPS_FILES)
        for module in modules
        if former.get(resolver.name(module), Edition.CURRENT) is not Edition.CURRENT
    )
    of_others = (*shared_with_roles(built, context), *oversized_pools(parsed, budget_of))
    return Blueprint(
        machines=tuple(without_slots(_finished(one), context.closed) for one in built),
        outputs={module.key: resolver.outputs(module) for module in modules},
        warnings=_warnings(stack, built, (*of_timings, *of_editions, *of_others)),
        timings=timings,
        servers=tuple(server_settings(stack, built)),
        secrets=frozenset(
            text
            for one in (*parsed.values(), stack.backup, stack.alerts)
            for text in secrets_of(one)
        ).union(withheld.values()),
        tunings=tunings,
        variables=parsed,
        withheld=withheld,
    )


def _authorities(stack: Stack) -> Mapping[str, Authority | int]:
    return MappingProxyType(
        {
            name: given.generation
            if given.certificate is None
            else Authority(given.certificate, reveal(given.key) or None)
            for name, given in stack.certificate_authorities.items()
        }
    )


def _reserve(
    stack: Stack, modules: Sequence[ModuleSource], resolver: Resolver, context: Context
) -> None:
    """Reserve addresses for all machines at once: a platform searches only once then."""
    for module in modules:
        resolver.kind(module)  # report an unknown one before anything else
    names = [(module, resolver.name(module)) for module in modules]
    check_names(stack, names)
    for module, _ in names:
        get = module.variables.get
        if existing_port(get) is not None or get("host") or ":" in str(get("ip")):
            resolver.address(module)  # a port or host has one; few platforms take one of IPv6
    virtual = (resolver.variable(module, "virtual_ip") for module in modules)
    context.materials.reserve(
        (name for module, name in names if wanted_address(module.variables.get) is None),
        besides={str(one).partition("/")[0] for one in virtual if one is not None},
    )


def _parsed(
    stack: Stack, modules: Sequence[ModuleSource], resolver: Resolver
) -> Mapping[str, Issuing]:
    """The variables of each module, by key. All problems are reported at once."""
    trees = [(module, resolver.variables(module)) for module in modules]
    found = Collected(stack.source)

    each = {one.key: found.attempt(partial(resolver.parsed, one, tree)) for one, tree in trees}
    found.tell()
    return {key: one for key, one in each.items() if one is not None}


def _with_members(context: Context, parsed: Iterable[Issuing]) -> Context:
    """The context with what each module must know of the others in its cluster."""
    managed: set[str] = set()
    members: dict[tuple[str, str], tuple[str, ...]] = {}
    balancers: list[str] = []
    virtual_ips: dict[str, tuple[str, ...]] = {}
    for variables in parsed:
        if isinstance(variables, EtcdServer) and variables.authentication_bootstrap.bootstrap:
            managed.add(variables.cluster.initial_token)
        elif isinstance(variables, PatroniServer):
            cluster = (variables.patroni.namespace, variables.patroni.scope)
            address = context.materials.address(variables.name, variables.wanted_ip)
            members[cluster] = (*members.get(cluster, ()), address)
        elif isinstance(variables, PostgresLoadBalancer):
            address = context.materials.address(variables.name, variables.wanted_ip)
            balancers.append(address)
            if (shared := variables.virtual_address) is not None:
                virtual_ips[shared] = (*virtual_ips.get(shared, ()), address)
    return replace(
        context,
        etcd_managed=frozenset(managed),
        patroni_members=members,
        virtual_ips=virtual_ips,
        balancers=len(balancers),
        balancer_addresses=tuple(balancers),
    )


def _built(
    stack: Stack,
    module: ModuleSource,
    resolver: Resolver,
    parsed: Mapping[str, Issuing],
    context: Context,
) -> Built:
    kind, variables = resolver.kind(module), parsed[module.key]
    if isinstance(variables.ca, str) and variables.ca not in stack.certificate_authorities:
        known = suggestion(variables.ca, stack.certificate_authorities)
        words = f"there is no certificate authority {variables.ca!r}{known}"
        raise stack.source.error((*module.path, "ca"), words)

    def problem(path: TreePath, words: str) -> str:
        return stack.source.line((*module.path, *path), words)

    try:
        machine = kind.machine(variables, replace(context, module=module.key, problem=problem))
    except SpecError as error:
        error.about(dotted(module.path))
        raise
    return Built(module, kind, variables, machine)


def _with_etcd_clusters(built: Sequence[Built]) -> Sequence[Built]:
    """Add to each Patroni member the etcd cluster that it uses."""
    members = {
        host_port(member.address, member.client_port): (member.cluster, one.machine.name)
        for one in built
        if isinstance(member := one.machine.membership, EtcdMember)
    }
    return [_with_etcd(one, members) for one in built]


def _with_etcd(one: Built, members: Mapping[str, tuple[str, str]]) -> Built:
    membership, variables = one.machine.membership, one.variables
    if not isinstance(membership, PatroniMember) or not isinstance(variables, PatroniServer):
        return one
    used = [members[endpoint] for endpoint in variables.etcd.endpoints if endpoint in members]
    clusters = sorted({cluster for cluster, _ in used})
    if len(clusters) > 1:
        raise SpecError(
            f"belong to several clusters: {', '.join(clusters)}",
            hint="Name the members of one cluster.",
        ).about(f"modules.{one.module.key}.etcd.endpoints")
    if not clusters:
        return one
    return one.with_machine(
        membership=replace(membership, etcd_cluster=clusters[0]),
        after=tuple(dict.fromkeys(name for _, name in used)),
    )


def _with_snapshots(built: Sequence[Built], context: Context) -> Sequence[Built]:
    """Add snapshots of each etcd cluster that no Patroni of the stack uses.

    Patroni writes its state to an empty etcd again; a snapshot would name a former leader.
    """
    if context.backups is None:
        return built
    memberships = [one.machine.membership for one in built]
    used = {one.etcd_cluster for one in memberships if isinstance(one, PatroniMember)}
    access = etcd_access(one.machine for one in built)
    return [
        one.with_software(snapshot_software(context, member, access.get(member.cluster)))
        if isinstance(member, EtcdMember) and member.cluster not in used
        else one
        for one, member in zip(built, memberships, strict=True)
    ]


def _with_agents(
    stack: Stack, built: Sequence[Built], context: Context, former: Mapping[str, Edition]
) -> Sequence[Built]:
    """Add the agent to each machine with PostgreSQL. Its tasks know of the other machines."""
    machines = [one.machine for one in built]

    def added(one: Built) -> Built:
        machine, variables = one.machine, one.variables
        if not isinstance(variables, PatroniServer | PostgresServer):
            return one
        edition = former.get(machine.name, Edition.CURRENT)
        own = replace(context, module=one.module.key, edition=edition)
        site = Site(stack, own, variables, machine, machines)
        # Patroni's hooks get their settings before an update writes the hooks.
        software = combine(hook_settings(site), machine.software, agent_software(site))
        if without := left_out(site):
            warning = (
                f"the agent runs without {' and '.join(without)}: with platform.delivery user_data,"
                " there is no room beside the machine's other programs, such as that for backups."
                " Use delivery reach."
            )
            machine = replace(machine, warnings=(*machine.warnings, warning))
        machine = replace(machine, warnings=(*machine.warnings, *heartbeat_warnings(site)))
        return replace(one, machine=replace(machine, software=software), left_out=tuple(without))

    return [added(one) for one in built]


def _finished(built: Built) -> Machine:
    """The machine. Its parts name their packages even if its image holds them already."""
    machine, variables = built.machine, built.variables
    if isinstance(variables, SystemVariables) and not variables.install_dependencies:
        return replace(machine, software=replace(machine.software, packages=()))
    return machine


def _warnings(
    stack: Stack, built: Sequence[Built], joint: Iterable[tuple[str, str]]
) -> tuple[str, ...]:
    """Each warning once, with the names of its modules, or of the cluster's part."""
    about: dict[str, list[str]] = {}
    own = [(one.module.key, text) for one in built for text in one.machine.warnings]
    across = (*unnamed_balancers(built), *narrow_balancers(built), *mixed_patroni(built))
    for key, warning in (*own, *across, *joint):
        about.setdefault(warning, []).append(dotted(stack.source.known(("modules", key))))
    return tuple(
        f"{', '.join(dict.fromkeys(places))}: {warning}" for warning, places in about.items()
    )


_DERIVED = "derived_secrets"
"""The property of a model that gives other forms of its secrets, e.g. in base64."""


def secrets_of(value: object) -> Iterator[str]:
    """Every secret text in a model, at any depth.

    Secrets of several lines, such as private keys, are given line by line: in other texts, each
    line may be indented. A line that only names the kind of key is not secret.
    """
    if isinstance(value, SecretStr):
        yield from _texts(value.get_secret_value())
    elif isinstance(value, BaseModel):
        for name in type(value).model_fields:
            yield from secrets_of(getattr(value, name))
        if hasattr(type(value), _DERIVED):
            yield from secrets_of(getattr(value, _DERIVED))
    elif isinstance(value, Mapping):
        for below in value.values():
            yield from secrets_of(below)
    elif isinstance(value, list | tuple | frozenset):
        for below in value:
            yield from secrets_of(below)


def _texts(text: str) -> Iterator[str]:
    lines = text.splitlines()
    if len(lines) > 1:
        yield from (line for line in lines if line and not line.startswith("-----"))
    elif text:
        yield text
