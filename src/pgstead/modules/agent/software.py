"""The agent's program, settings and service, for a machine that has tasks for it."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict

from pgstead.agent.common.user_data import WHOLE_ONLY
from pgstead.agent.daemon.keys import ALERTS_TASK
from pgstead.agent.daemon.member import EtcdLogin, LocalMember, Tls
from pgstead.connection import host_port
from pgstead.machine import (
    Directory,
    File,
    Machine,
    OnChange,
    Package,
    Service,
    Software,
    directory_of,
    path,
)
from pgstead.membership import AGENT, POOLER, PatroniMember, StandaloneServer
from pgstead.modules.agent import upkeep
from pgstead.modules.agent.activity import activity_task
from pgstead.modules.agent.alerts import CHECKS_TASK, alerts_task, checks_task, services_task
from pgstead.modules.agent.failover import (
    COLLATIONS_TASK,
    balancers_of,
    collations_task,
    failover_task,
    lease_task,
    readiness_task,
    roster,
    succession_task,
)
from pgstead.modules.agent.repair import repair_task
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.agent.timeline import timeline_task, writes_task
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import AGENT_NOTES, FOLDER, folders, python
from pgstead.modules.parts.software import combine, secret_file
from pgstead.modules.patroni_server import machine as patroni
from pgstead.modules.patroni_server.credentials import credentials
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server import installation as standalone

PROGRAM = f"{FOLDER}/agent.py"
CONFIGURATION = "/etc/pgstead-agent"
SETTINGS = f"{CONFIGURATION}/settings.json"
NOTES = AGENT_NOTES

TASKS: Sequence[Callable[[Site], Task | None]] = (
    failover_task,
    succession_task,
    lease_task,
    readiness_task,
    alerts_task,
    checks_task,
    collations_task,
    services_task,
    upkeep.backup_task,
    upkeep.second_backup_task,
    upkeep.damaged_pages_task,
    upkeep.lost_clients_task,
    upkeep.idle_clients_task,
    upkeep.lost_slots_task,
    upkeep.missing_slots_task,
    upkeep.orphans_task,
    upkeep.refused_logins_task,
    upkeep.shutdown_task,
    upkeep.subscribers_task,
    upkeep.subscriptions_task,
    repair_task,
    writes_task,
    timeline_task,
    activity_task,
)
"""Each gives a machine's task, or None if it has no need of it."""


def left_out(site: Site) -> list[str]:
    """The tasks for which OpenStack's user data has no room, even with the server's metadata.

    The rule does not measure: the size differs with each certificate, and each change replaces the
    machine.
    """
    if not site.context.in_user_data:
        return []
    machine = site.machine
    large = [CHECKS_TASK, COLLATIONS_TASK] if isinstance(machine.membership, PatroniMember) else []
    if machine.fallback or upkeep.backup_task(site):
        large = ["failover", ALERTS_TASK, CHECKS_TASK, COLLATIONS_TASK]
    return [task.name for task in _tasks(site) if task.name in large]


def has_checks(machine: Machine) -> bool:
    """Whether its agent checks what goes on inside its server."""
    settings = (one.content for one in machine.software.files if one.path == SETTINGS)
    return any(CHECKS_TASK in json.loads(one)["tasks"] for one in settings)


def _tasks(site: Site) -> list[Task]:
    return [found for one in TASKS if (found := one(site)) is not None]


def agent_software(site: Site) -> Software:
    """No change to it disturbs PostgreSQL."""
    without = left_out(site)
    tasks = [one for one in _tasks(site) if one.name not in without]
    if not tasks:
        return Software()
    settings = {
        "member": _member_settings(site),
        "folder": path(NOTES),
        "tasks": {one.name: one.settings for one in tasks},
    }
    sources = dict.fromkeys((*(one.source for one in tasks), "daemon/main.py"))
    command = (python(site.context.facts), "-IS", path(PROGRAM), path(SETTINGS))
    filters = any(one.filters for one in tasks)
    is_early = any(one.precedes_patroni for one in tasks)
    outlived = next((task.outlives for task in tasks if task.outlives), None)
    reloaded = OnChange.RELOAD
    never = WHOLE_ONLY if isinstance(site.machine.membership, PatroniMember) else ""
    own = Software(
        packages=(Package("python3"),),
        directories=(
            *folders(),
            # The settings steer what the agent does with its capability, so they are root's.
            Directory(CONFIGURATION, mode=0o755),
            Directory(NOTES, mode=0o700, owner="postgres"),
        ),
        files=(
            *installed_program(site.context, PROGRAM, *sources, service=AGENT, never=never),
            File(
                SETTINGS,
                json.dumps(settings, indent=1) + "\n",
                mode=0o640,
                group="postgres",
                secret=True,
                on_change=reloaded,
                service=AGENT,
            ),
        ),
        services=(
            Service(
                AGENT,
                command,
                user="postgres",
                stop_seconds=20,
                on_change=reloaded,
                beforehand=(*command, "before") if is_early else (),
                afterwards=(*command, "after") if filters else (),
                before="patroni" if is_early else outlived,
                capabilities=("CAP_NET_ADMIN",) if filters else (),
                groups=("systemd-journal",) if any(one.reads_journal for one in tasks) else (),
            ),
        ),
    )
    return combine(*(one.software for one in tasks), own)


def hook_settings(site: Site) -> Software:
    """The settings of the programs that Patroni runs. They do not depend on the agent."""
    if not any(file.path in patroni.HOOKS for file in site.machine.software.files):
        return Software()
    settings = {
        "member": _member_settings(site),
        "roster": roster(site),
        "has_site": site.context.other_site is not None,
    }
    if isinstance(site.variables, PatroniServer) and patroni.asks_other_site(site.context):
        address = site.machine.address
        settings["other_site"] = patroni.other_site_settings(site.variables, site.context, address)
    member = site.machine.membership
    if isinstance(member, PatroniMember) and not site.context.unreachable:
        for role in member.access.roles:
            if role.name == POOLER:
                settings["pooler_password"] = role.password
        if not site.context.facts.shares_kernel:  # for a handover in a reboot
            keys = ("name", "address", "statistics_port", "pooler_port")
            places = ({key: getattr(one, key) for key in keys} for one in balancers_of(site))
            settings["balancers"] = list(places)
    text = json.dumps(settings, indent=1) + "\n"
    return Software(files=(secret_file(patroni.HOOK_SETTINGS, text, "postgres"),))


def _member_settings(site: Site) -> dict[str, object]:
    member = asdict(_member(site))
    if not member["public_address"]:
        del member["public_address"]
    return member


def _member(site: Site) -> LocalMember:
    variables, member = site.variables, site.machine.membership
    assert isinstance(member, PatroniMember | StandaloneServer)  # noqa: S101 - by its variables
    superuser, address = member.access.superuser, site.machine.peer_address
    cluster, api, etcd = member.name, None, None
    data, sockets, tls = standalone.DATA, standalone.SOCKETS, Tls(path(f"{standalone.TLS}/ca.crt"))
    if isinstance(variables, PatroniServer) and isinstance(member, PatroniMember):
        files = credentials(variables, site.context, member.address).paths
        cluster, api = member.scope, f"https://{host_port(address, member.api_port)}"
        data, sockets = patroni.DATA, patroni.SOCKETS
        tls = Tls(str(files["ca"]), files["client_certificate"], files["client_key"])
        etcd = EtcdLogin(
            endpoints=list(patroni.etcd_endpoints(variables, site.context)),
            prefix=member.prefix,
            tls=Tls(str(files["etcd_ca"]), files["etcd_certificate"], files["etcd_key"]),
            user=variables.etcd.username,
            password=reveal(variables.etcd.password),
        )
    return LocalMember(
        name=member.name,
        cluster=cluster,
        address=address,
        port=member.port,
        data=path(data),
        sockets=path(sockets),
        programs=directory_of("postgresql"),
        superuser=superuser.name,
        password=superuser.password,
        tls=tls,
        api=api,
        etcd=etcd,
        public_address="" if address == member.address else member.address,
    )
