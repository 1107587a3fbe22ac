"""A load balancer as a machine."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from hashlib import sha256
from itertools import count

from pgstead.agent.pooler.supervisor import LOGIN_SECONDS
from pgstead.certificates import KeyPair
from pgstead.connection import as_network, bracketed, host_port
from pgstead.machine import (
    Directory,
    File,
    Machine,
    Package,
    Probe,
    Service,
    Software,
    User,
    binary,
    path,
)
from pgstead.membership import (
    API_PORT,
    ETCD_PORT,
    METRICS_USER,
    NUMBERS_PORT,
    PAUSE_SECONDS,
    POSTGRES_PORT,
    READ_ONLY_PORT,
    LoadBalancer,
    TlsClient,
)
from pgstead.modules.base import Context
from pgstead.modules.logs.fluentd import fluentd_software
from pgstead.modules.outputs import Output, OutputValue, Source
from pgstead.modules.parts.certificates import (
    SigningAuthority,
    has_internal,
    issue,
    lifetime_cautions,
    operator,
    tls_files,
    too_long,
)
from pgstead.modules.parts.common import common_software
from pgstead.modules.parts.containers import (
    READY_SECONDS,
    Container,
    container_command,
    container_software,
    qualified,
    registry_cautions,
)
from pgstead.modules.parts.guest import guest, without_effect
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.software import combine, reloaded_file
from pgstead.modules.pooler.pgbouncer import pooler_cautions, pooler_software
from pgstead.modules.postgres_load_balancer.variables import (
    HAProxy,
    MetricsWithPassword,
    PostgresLoadBalancer,
)
from pgstead.modules.postgres_load_balancer.virtual_ip import LUA, sharing_with, virtual_ip_software
from pgstead.render import haproxy_word, render
from pgstead.timings.rules import POSTGRES_ANSWER, findings, grace
from pgstead.timings.settings import Settings
from pgstead.timings.table import seconds

CONFIGURATION = "/etc/haproxy/haproxy.cfg"
TLS = "/etc/haproxy/tls"
RELOAD = "/etc/haproxy/reload.lua"
POOLER_SCRIPT = "/etc/haproxy/pooler.lua"
GRACE = "/etc/haproxy/grace.lua"
CHECKS = "/etc/haproxy/checks.lua"
READERS = "/etc/haproxy/readers.lua"
ROUTE = "/etc/haproxy/route.lua"
SESSIONS = "/etc/haproxy/sessions.lua"
LEADER = "/etc/haproxy/leader.lua"
RUN = "/run/haproxy"
ADMIN_SOCKET = f"{RUN}/admin.sock"
MASTER_SOCKET = f"{RUN}/master.sock"
HANDOVER_SOCKET = f"{RUN}/hold.sock"
POOLER_SOCKET = f"{RUN}/pooler.sock"
STATES = f"{RUN}/servers"
HELD_SECONDS = 3
"""How many seconds a new client waits while no member accepts its connection."""

SIDE_CONNECTIONS = 1000
"""For each of the ports of the API, the statistics and the metrics, beside `max_connections`."""

RESUMED = "ssl-max-ver TLSv1.2"
"""For checks. Patroni closes each connection, and only TLS 1.2 resumes a verified session without
another key exchange, which would be most of a check's cost on both sides."""

IMAGE = "haproxy:3.0"
"""Used if only a registry is given: a release with long-term support."""


def machine(variables: PostgresLoadBalancer, context: Context) -> Machine:
    address = context.materials.address(variables.name, variables.wanted_ip)
    issuing, name = _with_authority(variables), variables.name
    client = issue(context, issuing, "patroni-client", common_name=name, client=True)
    server = issue(context, issuing, "server", common_name=name, hosts=(address, name), server=True)
    tls = operator(context, issuing, server)
    software = combine(
        _program(variables, context),
        _haproxy(issuing, context, address, client=client, server=server),
        _pooler(issuing, context, address),
        virtual_ip_software(variables, context, address, _steady_port(variables, context)),
        common_software(variables, context, address),
        fluentd_software(
            variables.fluentd,
            context,
            variables.name,
            service="haproxy",
            install=variables.install_dependencies,
        ),
    )
    return Machine(
        name=variables.name,
        module=context.module,
        address=address,
        software=software,
        membership=_membership(variables, address, tls),
        warnings=tuple(cautions(variables, context)),
        guest=guest(variables, context, address),
    )


def _with_authority(variables: PostgresLoadBalancer) -> PostgresLoadBalancer:
    """The variables, with `haproxy.patroni_client` translated to `ca` and the keys beside it."""
    given = variables.haproxy.patroni_client
    if given is None:
        return variables
    if given.ca_key is None or given.ca_certificate is None:
        periods = given.model_dump(exclude_unset=True, exclude_none=True)
        return variables.model_copy(update=periods)
    ca = SigningAuthority(key=given.ca_key, certificate=given.ca_certificate)
    return variables.model_copy(
        update={
            "ca": ca,
            "certificate_validity_period": given.certificate_validity_period,
            "certificate_early_renewal_period": given.certificate_early_renewal_period,
        }
    )


def _program(variables: PostgresLoadBalancer, context: Context) -> Software:
    """Install HAProxy as a package or a container."""
    if not _in_container(variables, context):
        return Software(packages=(Package("haproxy"),))
    container = Container(
        name="haproxy",
        image=qualified(variables.haproxy_image or IMAGE, variables.container_registry.host),
        user="haproxy",
        runtime=variables.container_runtime,
        mounts={"/etc/haproxy": "/etc/haproxy:ro", RUN: RUN},
        environment={},
        registry=variables.container_registry,
    )
    return container_software(container)


def _in_container(variables: PostgresLoadBalancer, context: Context) -> bool:
    return variables.wants_container and context.facts.alone


def _haproxy(
    variables: PostgresLoadBalancer,
    context: Context,
    address: str,
    *,
    client: KeyPair,
    server: KeyPair,
) -> Software:
    # The file with the authority of etcd, and of the statistics' clients.
    internal = "internal-ca.crt" if has_internal(context, variables.ca) else "ca.crt"
    texts = {
        "ca.crt": server.ca,
        internal: client.ca,
        "patroni-client.pem": _joined(client),
        "server.pem": _joined(server),
    }
    scripts = {script.path: script for script in _scripts(variables, context)}
    text = _configuration(variables, context, address, path(f"{TLS}/{internal}"), scripts)
    return Software(
        users=(User("haproxy"),),
        directories=(
            Directory("/etc/haproxy", mode=0o755, owner="haproxy"),
            Directory(TLS, mode=0o750, owner="haproxy"),
            Directory(RUN, mode=0o755, owner="haproxy"),
        ),
        files=(
            reloaded_file(CONFIGURATION, text, "haproxy", service="haproxy"),
            *scripts.values(),
            *tls_files(TLS, texts, owner="haproxy", service="haproxy"),
        ),
        services=(_service(variables, context),),
    )


def _steady_port(variables: PostgresLoadBalancer, context: Context) -> int:
    """A port that is open while HAProxy runs.

    One of several load balancers closes the ports that lead to no server, so that clients try the
    next one. That takes another port by which to see that it runs.
    """
    haproxy = variables.haproxy
    others = [one.port for one in (haproxy.statistics, haproxy.api) if one.enabled]
    return others[0] if others and context.balancers > 1 else haproxy.port


def _scripts(variables: PostgresLoadBalancer, context: Context) -> Iterator[File]:
    """HAProxy's Lua scripts."""
    haproxy, is_current = variables.haproxy, context.is_current
    checked = "primary_checks" if haproxy.members else "primary"
    hands_over = is_current and haproxy.statistics.enabled
    suspends_checks = is_current and haproxy.read_only.enabled and bool(haproxy.members)
    connecting = (_retries(haproxy) + 1) * seconds(haproxy.timeouts.connect)
    cut = haproxy.checks.shutdown_sessions_on_marked_down
    # Keeps what HAProxy itself does not keep across a reload, and closes ports.
    yield _lua(
        RELOAD,
        admin_socket=path(ADMIN_SOCKET),
        states=path(STATES),
        rechecks=cut and not context.unreachable,  # not worth replacing a machine for
        checked=checked,
        cut=cut,
        connecting_seconds=round(connecting, 1) if is_current else 0,
        closes=_steady_port(variables, context) != haproxy.port,
        read_only=haproxy.read_only,
        handover=hands_over,
        suspends_checks=suspends_checks,
    )
    if is_current:
        # Ends the sessions of a server that is down.
        yield _lua(SESSIONS, admin_socket=path(ADMIN_SOCKET), cut=cut)
    if suspends_checks:
        # Spares the members the checks that can only fail.
        yield _lua(CHECKS)
    if haproxy.read_only.enabled and not context.unreachable:
        # Lets pgstead drain a standby.
        readers = "read_only_checks" if haproxy.members else "read_only"
        yield _lua(
            READERS,
            checked=readers,
            fallback=haproxy.read_only.fallback == "primary",
            suspends_checks=suspends_checks,
        )
    if _pooler_way(variables, context) is not None:
        # Holds the pooler's new connections until a leader answers.
        yield _lua(POOLER_SCRIPT, checked=checked, socket=path(POOLER_SOCKET))
    length = grace(haproxy.timings)
    if (is_current and length) or (hands_over and haproxy.checks.fall > 1):
        # Keeps the sessions of a leader whose Patroni alone does not answer.
        yield _lua(
            GRACE,
            backend=checked,
            grace=length,
            answer=POSTGRES_ANSWER,
            suspends_checks=suspends_checks,
        )
    if context.balancers != 1:
        # Leaves a leader which is out of reach to the other load balancers.
        yield _lua(ROUTE, suspends_checks=suspends_checks, has_sessions=is_current)
    if hands_over:
        # Lets a handover hold new writers, and then name the new leader.
        yield _lua(LEADER, socket=path(HANDOVER_SOCKET), checked=checked, longest=PAUSE_SECONDS)


def _pooler_way(variables: PostgresLoadBalancer, context: Context) -> int | None:
    """The port that HAProxy has for its pooler alone: 16432 for 6432, and never an ephemeral one.

    It follows the pooler's port, which differs between stacks that share a host.
    """
    if variables.pooler is None or context.unreachable:  # not worth replacing a machine for
        return None
    first = 10_000 + variables.pooler.port % 20_000
    return next(port for port in count(first) if port not in variables.haproxy.ports.values())


def _lua(place: str, **values: object) -> File:
    """A script of HAProxy, from the template of its name."""
    text = render("pgstead.agent", f"load_balancer/{place.rpartition('/')[2]}.j2", **values)
    return reloaded_file(place, text, "haproxy", service="haproxy")


def _service(variables: PostgresLoadBalancer, context: Context) -> Service:
    """A master that stays in the foreground, and workers that it replaces.

    USR2 starts a new worker on the same sockets; the old one stops listening and ends with
    its last session (`agent/load_balancer/reload.lua.j2`).
    """
    socket = f"{path(MASTER_SOCKET)},mode,600"
    words = ("-W", "-db", "-f", path(CONFIGURATION), "-S", socket)
    contained = _in_container(variables, context)
    in_container = container_command("haproxy", "run", "haproxy", *words)
    port = _steady_port(variables, context)
    return Service(
        name="haproxy",
        command=in_container if contained else (binary("haproxy"), *words),
        # A container is started by root, with the user's numbers.
        user="root" if contained else "haproxy",
        reload_signal="USR2",
        stop_signal="TERM",
        stop_seconds=10,
        ready=Probe(port, READY_SECONDS) if contained else Probe(port),
        afterwards=container_command("haproxy", "end") if contained else (),
    )


def _configuration(
    variables: PostgresLoadBalancer,
    context: Context,
    address: str,
    internal: str,
    scripts: Collection[str],
) -> str:
    haproxy, virtual_address = variables.haproxy, variables.virtual_address
    client = haproxy_word(path(f"{TLS}/patroni-client.pem"))
    ca = haproxy_word(path(f"{TLS}/ca.crt"))
    lag, tcp = haproxy.read_only.maximum_lag, haproxy.tcp
    addresses = [(address, "")]
    if virtual_address is not None:  # which another machine may have at the moment
        addresses.append((virtual_address, " transparent"))
    verified = f"verify required ca-file {ca} crt {client}"
    api_port = context.facts.port(API_PORT)
    check_server, read_downinter = f"check check-ssl port {api_port} {verified}", ""
    if context.is_current:
        check_server += f" {RESUMED}"
        if haproxy.timings.downinter < haproxy.timings.inter:
            read_downinter = haproxy.checks.inter
    cut = haproxy.checks.shutdown_sessions_on_marked_down
    return render(
        "pgstead.modules.postgres_load_balancer",
        "haproxy.cfg.j2",
        quiet=context.is_current,
        side_connections=SIDE_CONNECTIONS if context.is_current else 0,
        takes_leases=GRACE in scripts,
        checks_state=not context.former_first_boot,
        address=address,
        addresses=addresses,
        bracketed=bracketed,
        peer=lambda member: bracketed(context.facts.peer_address(member)),
        log_format="iso" if context.facts.shares_kernel else "raw",  # a journal adds the time
        haproxy=haproxy,
        postgres_port=context.facts.port(POSTGRES_PORT),
        api_port=api_port,
        admin_socket=path(ADMIN_SOCKET),
        states=path(STATES),
        script=path(RELOAD),
        scripts=[path(place) for place in scripts if place not in (RELOAD, POOLER_SCRIPT)],
        handover_socket=path(HANDOVER_SOCKET) if LEADER in scripts else "",
        handover_seconds=PAUSE_SECONDS + 1,
        handing_over=_members(haproxy, context),
        others=sharing_with(variables, context, address),
        steady_port=_steady_port(variables, context),
        virtual_ip_script=path(LUA),
        pooler_way=_pooler_way(variables, context),
        pooler_script=path(POOLER_SCRIPT),
        pooler_socket=path(POOLER_SOCKET),
        pooler_seconds=2 * LOGIN_SECONDS,  # the pooler gives up first
        check_options=_check_options(haproxy, cut=cut and SESSIONS not in scripts),
        cut_by_script=cut and SESSIONS in scripts,
        bind_options=f" tcp-ut {tcp.user_timeout}ms" if tcp.user_timeout else "",
        held_seconds=HELD_SECONDS,
        retries=_retries(haproxy),
        silence=tcp.keepalives_idle + tcp.keepalives_interval * tcp.keepalives_count,
        check_server=check_server,
        read_downinter=read_downinter,
        ask_server=f"ssl {verified}",
        ask_etcd=f"ssl verify required ca-file {haproxy_word(internal)} crt {client}",
        pages=[
            (page, host_port(context.facts.peer_address(ip), context.facts.port(port)))
            for page, ip, port in _pages(haproxy)
        ],
        known=_digests(haproxy.metrics, context) if haproxy.metrics else "",
        # At a site that follows, a standby leader answers this too: the pooler, the virtual address
        # and the fallback for reads then work as ever, and PostgreSQL refuses writes.
        leader_path="/leader" if context.other_site else "/primary",
        replica_path=f"/replica?lag={lag.replace(' ', '')}" if lag else "/replica",
        tls={"server": path(f"{TLS}/server.pem"), "ca": internal},
    )


def _members(haproxy: HAProxy, context: Context) -> tuple[str, ...]:
    """The networks from which a leader's machine holds the clients during a handover."""
    return tuple(as_network(member.ip) for member in haproxy.members) if context.is_current else ()


def _pages(haproxy: HAProxy) -> Iterator[tuple[str, str, int]]:
    """The paths of all pages with metrics but HAProxy's own, and the servers that have them."""
    if haproxy.metrics is None:
        return
    for member in haproxy.members:
        yield f"patroni/{member.name}", member.ip, API_PORT
        yield f"postgres/{member.name}", member.ip, NUMBERS_PORT
    for member in haproxy.metrics.etcd:
        yield f"etcd/{member.name}", member.ip, ETCD_PORT


def _digests(metrics: MetricsWithPassword, context: Context) -> str:
    """The hashes that HAProxy compares a login with: it never has a password itself."""
    password = reveal(metrics.password)
    logins = (f"{METRICS_USER}:{one}" for one in (password, *context.replaced_by(password)))
    return " ".join(sha256(login.encode()).hexdigest().upper() for login in logins)


def _retries(haproxy: HAProxy) -> int:
    """How often a refused connection is tried again within `HELD_SECONDS`.

    HAProxy pauses for `timeout connect`, at most a second, before it tries the same server again
    (configuration manual, "retries"): the shorter it is, the sooner a new primary is found.
    """
    pause = min(seconds(haproxy.timeouts.connect), 1.0)
    return max(int(HELD_SECONDS / pause) - 1, 0) if pause else 0


def _check_options(haproxy: HAProxy, *, cut: bool) -> str:
    checks = haproxy.checks
    words = [f"inter {checks.inter}"]
    words += [f"fastinter {checks.fastinter}"] if checks.fastinter else []
    words += [f"downinter {checks.downinter}"] if checks.downinter else []
    words += [f"fall {checks.fall}", f"rise {checks.rise}"]
    if cut:
        words.append("on-marked-down shutdown-sessions")
    if haproxy.tcp.user_timeout:
        words.append(f"tcp-ut {haproxy.tcp.user_timeout}ms")
    return " ".join(words)


def _joined(pair: KeyPair) -> str:
    """Certificate and key in one text, the way HAProxy wants them."""
    return f"{pair.certificate.rstrip()}\n{pair.key.rstrip()}\n"


def _membership(variables: PostgresLoadBalancer, address: str, tls: TlsClient) -> LoadBalancer:
    haproxy = variables.haproxy
    return LoadBalancer(
        name=variables.name,
        address=address,
        operator=tls,
        members=tuple(member.name for member in haproxy.members),
        port=haproxy.port,
        read_only_port=haproxy.read_only.port if haproxy.read_only.enabled else None,
        api_port=haproxy.api.port if haproxy.api.enabled else None,
        statistics_port=haproxy.statistics.port if haproxy.statistics.enabled else None,
        metrics_port=haproxy.metrics.port if haproxy.metrics else None,
        metrics_pages=tuple(page for page, _, _ in _pages(haproxy)),
        virtual_ip=variables.virtual_address,
        pooler_port=None if variables.pooler is None else variables.pooler.port,
        pooler_password=reveal(variables.pooler.password) if variables.pooler else "",
        allow_from=tuple(haproxy.allow_from),
    )


def _pooler(variables: PostgresLoadBalancer, context: Context, address: str) -> Software:
    """PgBouncer, if there is one; its certificate has every name by which clients reach it."""
    pooler, virtual = variables.pooler, variables.virtual_address
    if pooler is None:
        return Software()
    hosts = filter(None, (address, virtual, variables.name, *pooler.certificate_names))
    return pooler_software(
        pooler,
        (address, variables.haproxy.port),
        issue(context, variables, "pooler", common_name=variables.name, hosts=hosts, server=True),
        listen=address if virtual is None else "*",  # which another machine may have at the moment
        password=reveal(pooler.password),
        allow_from=variables.haproxy.allow_from,
        console_from=(
            as_network(address),
            *_members(variables.haproxy, context),
            *variables.haproxy.allow_from,
        ),
        user="haproxy",
        install=variables.install_dependencies,
        context=context,
        waiting_port=_pooler_way(variables, context),
    )


def cautions(variables: PostgresLoadBalancer, context: Context) -> Iterator[str]:
    """Warnings about these variables, in whole sentences."""
    yield from lifetime_cautions(variables)
    if (client := variables.haproxy.patroni_client) is not None:
        name = "haproxy.patroni_client.certificate_validity_period"
        yield from too_long(name, client.certificate_validity_period)
    yield from (found.warning for found in findings(Settings(balancer=variables.haproxy.timings)))
    if variables.wants_container and not context.facts.alone:
        yield (
            "haproxy_image and container_registry have no effect on this platform: the HAProxy"
            " that is installed runs, not a container."
        )
    yield from registry_cautions(variables.container_registry)
    yield from pooler_cautions(variables.pooler)
    yield from without_effect(variables, context, "container_runtime", "fluentd")


def _primary(source: Source) -> OutputValue:
    """The endpoint that leads to the primary."""
    haproxy = source.get("haproxy") or {}
    return OutputValue(source.endpoint(haproxy.get("port", POSTGRES_PORT)))


def _read_only(source: Source) -> OutputValue:
    """The endpoint for reading, if it is served."""
    read_only = (source.get("haproxy") or {}).get("read_only") or {}
    if not read_only.get("enabled", False):
        return OutputValue(None)
    return OutputValue(source.endpoint(read_only.get("port", READ_ONLY_PORT)))


def _virtual_ip(source: Source) -> OutputValue:
    """The virtual address, without its prefix length."""
    given = source.get("virtual_ip")
    return OutputValue(None if given is None else str(given).partition("/")[0])


OUTPUTS: Mapping[str, Output] = {
    "endpoint": _primary,
    "read_only_endpoint": _read_only,
    "virtual_ip": _virtual_ip,
}
