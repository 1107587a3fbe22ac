"""The command `pgstead-host` on a machine: its program, and the card that describes the machine."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace

from pgstead.agent.backups.repository_names import SECOND
from pgstead.agent.common.user_data import WHOLE_ONLY
from pgstead.agent.on_call.cards import (
    BALANCER,
    CARD_FILE,
    CARDS,
    COMMAND,
    ETCD,
    POSTGRES,
    PROGRAM_FILE,
    Card,
    Peer,
)
from pgstead.connection import passfile_line
from pgstead.machine import Directory, File, Machine, OnChange, Software, path, unit_of, unit_prefix
from pgstead.membership import (
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
    administrator,
)
from pgstead.modules.agent import software as agents
from pgstead.modules.agent.alerts import host_names
from pgstead.modules.backups import pgbackrest
from pgstead.modules.base import Context
from pgstead.modules.checks import Built, etcd_access
from pgstead.modules.etcd_server import machine as etcd
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.patroni_server import machine as patroni
from pgstead.modules.postgres_load_balancer.machine import ADMIN_SOCKET
from pgstead.modules.postgres_server import installation as standalone
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.modules.tuning.servers import Tuned
from pgstead.render import render
from pgstead.spec import Stack
from pgstead.spec.backup import limits_by_repository

_PLATFORMS = ("hosts", "libvirt", "openstack")
"""Elsewhere, pgstead itself is at hand."""

_HAS_TIMELINE = "archives_of(cards)"
"""A condition in the program. In user data, there is no room for the agent's task or for this."""

_ETCD_LOGIN = "/etc/etcd/on-call-login"
_PASSFILE = f"{standalone.FOLDER}/on-call-pgpass"


def on_call_software(
    stack: Stack,
    built: Built,
    machines: Sequence[Machine],
    context: Context,
    tunings: Sequence[Tuned] = (),
) -> Software:
    """No service reads any of it. A machine that pgstead cannot reach gets it only when created."""
    machine = built.machine
    own = _peer(machine)
    if own is None or context.facts.platform not in _PLATFORMS:
        return Software()
    prefix = unit_prefix(stack.name, machine.name) if context.facts.shares_host else ""
    secrets = tuple(_secrets(machine, machines))
    peers = [peer for one in machines if (peer := _peer(one))]
    hosts, member = host_names(stack, context, machines), machine.membership
    settings = member.settings if isinstance(member, PatroniMember) else {}
    synchronous = bool(settings.get("synchronous_mode"))
    card = Card(
        stack.name,
        own,
        peers=peers,
        units={one.name: unit_of(f"{prefix}{one.name}") for one in machine.software.services},
        folders=[path(one.path) for one in machine.software.directories if one.data],
        programs=dict(_programs(machine, built.variables, context)),
        files={name: path(one) for name, one in _files(machine, secrets)},
        strict=synchronous and bool(settings.get("synchronous_mode_strict")),
        synchronous=synchronous,
        target=member.scope if isinstance(member, PatroniMember) else machine.name,
        backup_limits=limits_by_repository(stack.backup),
        hosts={
            peer.name: hosts[each.name]
            for each in machines
            if each.name in hosts and (peer := _peer(each))
        },
        virtual_ips={
            one.name: one.membership.virtual_ip
            for one in machines
            if isinstance(one.membership, LoadBalancer) and one.membership.virtual_ip
        },
    )
    told = {key: value for key, value in asdict(card).items() if "memory" not in key}
    for tuned in tunings if context.facts.shares_host else ():
        if memory := tuned.memory.get(machine.name):
            told |= {"memory": memory, "is_memory_given": tuned.given_memory is not None}
    folder = f"{CARDS}/{stack.name}/{machine.name}"
    command = render(
        "pgstead.agent", "on_call/pgstead-host.sh.j2", folder=CARDS, program=PROGRAM_FILE
    )
    never = _HAS_TIMELINE if own.kind == POSTGRES else WHOLE_ONLY
    files = (
        *secrets,
        File(f"{folder}/{CARD_FILE}", json.dumps(told, indent=1) + "\n", mode=0o644),
        *installed_program(
            context, f"{folder}/{PROGRAM_FILE}", "on_call/main.py", alone=True, never=never
        ),
        File(COMMAND, command, mode=0o755),
    )
    if context.unreachable:  # folders would be compared, and cloud-init makes them
        return Software(files=tuple(replace(one, on_change=OnChange.CREATE_ONLY) for one in files))
    return Software(
        directories=tuple(
            Directory(one, 0o755) for one in (CARDS, f"{CARDS}/{stack.name}", folder)
        ),
        files=tuple(replace(one, on_change=OnChange.RELOAD) for one in files),
    )


def _peer(machine: Machine) -> Peer | None:
    name, member, private = machine.name, machine.membership, machine.private_address
    match member:
        case PatroniMember():
            port = member.api_port
            return Peer(member.name, POSTGRES, member.prefix, member.address, port, private)
        case StandaloneServer():
            return Peer(name, POSTGRES, name, member.address, member.port)
        case EtcdMember():
            return Peer(name, ETCD, member.cluster, member.address, member.client_port, private)
        case LoadBalancer():
            return Peer(name, BALANCER, "", member.address, member.port)
    return None


def _secrets(machine: Machine, machines: Sequence[Machine]) -> Iterator[File]:
    """The logins that the machine's servers do not need themselves."""
    member = machine.membership
    access = etcd_access(machines).get(member.cluster) if isinstance(member, EtcdMember) else None
    if login := administrator(access):
        yield File(_ETCD_LOGIN, f"{login[0]}:{login[1]}\n", mode=0o400, owner="etcd", secret=True)
    # The system user postgres needs no password for the role of its own name.
    if (
        isinstance(member, StandaloneServer)
        and (role := member.access.superuser).name != "postgres"
    ):
        line = passfile_line(role.name, role.password)
        yield File(_PASSFILE, line, mode=0o600, owner="postgres", secret=True)


def _programs(
    machine: Machine, variables: object, context: Context
) -> Iterator[tuple[str, list[str]]]:
    member = machine.membership
    if isinstance(member, EtcdMember):
        yield "etcdctl", [member.control]
    if isinstance(member, PatroniMember):
        yield "patronictl", [f"{patroni.patroni_program(machine)}ctl"]
    if isinstance(member, PatroniMember | StandaloneServer):
        role = member.access.superuser.name
        settings = {"HOST": path(patroni.SOCKETS), "USER": role, "DATABASE": "postgres"}
        settings |= {"PORT": str(member.port)}
        settings |= {} if role == "postgres" else {"PASSFILE": path(_PASSFILE)}
        yield "psql", ["env", *(f"PG{name}={one}" for name, one in settings.items()), "psql"]
    if isinstance(variables, PostgresServer) and variables.postgres_image and context.facts.alone:
        yield "container", [variables.container_runtime, standalone.CONTAINER]


def _files(machine: Machine, secrets: Sequence[File]) -> Iterator[tuple[str, str]]:
    member = machine.membership
    if isinstance(member, LoadBalancer):
        yield "socket", ADMIN_SOCKET
    elif isinstance(member, EtcdMember):
        tls = {"cacert": "ca.crt", "cert": "server.crt", "key": "server.key"}
        yield from ((name, f"{etcd.TLS}/{file}") for name, file in tls.items())
        yield from (("login", one.path) for one in secrets)
    else:
        yield "events", f"{agents.NOTES}/events"
    if isinstance(member, PatroniMember):
        yield "patroni", patroni.FOLDER
        yield "agent", agents.SETTINGS
    if any(one.path == pgbackrest.PROGRAM for one in machine.software.files):
        yield "backups", pgbackrest.PROGRAM_SETTINGS
        yield "backup program", pgbackrest.PROGRAM
        second = pgbackrest.configuration_of(SECOND)
        if any(file.path == second for file in machine.software.files):
            yield "second repository", second
