"""An etcd member as a machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from pgstead.certificates import KeyPair
from pgstead.connection import host_port
from pgstead.machine import (
    BOOTSTRAP_ONLY,
    Directory,
    Disk,
    File,
    Machine,
    OnChange,
    Package,
    Probe,
    Service,
    Software,
    User,
    binary,
    path,
)
from pgstead.membership import (
    ETCD_PEER_PORT,
    ETCD_PORT,
    EtcdAccess,
    EtcdMember,
    EtcdUser,
    TlsClient,
)
from pgstead.modules.base import Context
from pgstead.modules.etcd_server.variables import EtcdServer
from pgstead.modules.logs.fluentbit import fluentbit_software
from pgstead.modules.outputs import Output, OutputValue, Source, endpoint
from pgstead.modules.parts.certificates import (
    issue,
    lifetime_cautions,
    operator,
    server_files,
    tls_paths,
)
from pgstead.modules.parts.common import common_software
from pgstead.modules.parts.downloads import Archive, download_software, downloaded, etcd_release
from pgstead.modules.parts.etcd_versions import next_minor_cautions, refused_minor, release_of
from pgstead.modules.parts.guest import guest, without_effect
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.software import combine, numbers
from pgstead.render import render

CONFIGURATION = "/etc/etcd/conf.yml"
TLS = "/etc/etcd/tls"
DATA = "/var/lib/etcd"

STAGGER = 0.08
"""Seconds between the starts of members. If all start at once, each connects to ports that are open
but do not answer yet, and then waits for two seconds."""


def machine(variables: EtcdServer, context: Context) -> Machine:
    address = context.materials.address(variables.name, variables.wanted_ip)
    pair = _server_pair(variables, context, address)
    software = combine(
        _etcd(variables, context, address, pair),
        common_software(variables, context, address),
        fluentbit_software(
            variables.fluentbit,
            variables.fluentbit_dynamic_config,
            context,
            variables.name,
            service="etcd",
            install=variables.install_dependencies,
        ),
    )
    member = _membership(variables, context, address, pair)
    version = _version(variables, context)
    return Machine(
        name=variables.name,
        module=context.module,
        address=address,
        software=software,
        membership=member,
        warnings=(*cautions(variables, context), *next_minor_cautions(context, version, member)),
        guest=guest(
            variables, context, address, data=Disk("data", mount=DATA, owner="etcd", mode=0o700)
        ),
        release=release_of(version),
        refused=refused_minor(context, version, member),
        private_address=member.private_address,
    )


def shared(variables: EtcdServer) -> tuple[str, dict[str, object]]:
    """The cluster a member belongs to, and what all of its members must agree on."""
    return f"etcd cluster {variables.cluster.initial_token!r}", {
        f"etcd.{key}": value for key, value in variables.etcd.model_dump().items()
    }


def _server_pair(variables: EtcdServer, context: Context, address: str) -> KeyPair:
    """Its certificate for both server and client authentication, since it connects to its peers.

    It is valid for 127.0.0.1 because peers on one machine seem to come from there, and an
    administrator on the machine connects to it.
    """
    if variables.tls is not None:
        given = variables.tls
        return KeyPair(given.server_cert, reveal(given.server_key), given.ca_cert)
    return issue(
        context,
        variables,
        "server",
        common_name=variables.common_name,
        hosts=(address, "127.0.0.1"),
        server=True,
        client=True,
    )


def _etcd(variables: EtcdServer, context: Context, address: str, pair: KeyPair) -> Software:
    service = Service(
        name="etcd",
        command=(_program(variables, context, "etcd"), "--config-file", path(CONFIGURATION)),
        user="etcd",
        ready=Probe(context.facts.port(ETCD_PORT)),
        stagger=STAGGER,
    )
    own = Software(
        users=(User("etcd"),),
        directories=(
            Directory("/etc/etcd", mode=0o755, owner="etcd"),
            Directory(TLS, mode=0o750, owner="etcd"),
            Directory(DATA, mode=0o700, owner="etcd", data=True),
        ),
        files=(
            File(
                CONFIGURATION,
                _configuration(variables, context, address),
                mode=0o640,
                owner="etcd",
                on_change=OnChange.RESTART,
                service="etcd",
                bootstrap=True,
            ),
            *_certificates(pair),
        ),
        services=(service,),
    )
    return combine(_programs(variables, context), own, _one_thread(context))


def _one_thread(context: Context) -> Software:
    """Beside PostgreSQL, from etcd's next start on. Patroni's few requests need no more.

    With several, Go wakes further threads at each heartbeat, which only look for work.
    """
    if not (context.facts.shares_host and context.patroni_members):
        return Software()
    place = "/etc/systemd/system/etcd.service.d/pgstead-threads.conf"
    text = "[Service]\nEnvironment=GOMAXPROCS=1\n"
    return Software(files=(File(place, text, mode=0o644, on_change=OnChange.RELOAD),))


def _certificates(pair: KeyPair) -> tuple[File, ...]:
    """Certificates reload by themselves, at each handshake; a new CA needs a restart."""
    ca, *own = server_files(TLS, pair, owner="etcd", service=None)
    return replace(ca, on_change=OnChange.RESTART, service="etcd"), *own


def _archive(variables: EtcdServer, context: Context) -> Archive | None:
    """The archive with the programs, if one is wanted and machines install their own."""
    if context.facts.shares_kernel or not variables.install_dependencies:
        return None
    if (download := variables.etcd_download) is not None:
        return Archive(download.url, download.sha256, name=download.sha256[:12])
    return None if variables.etcd_version is None else etcd_release(variables.etcd_version)


def _programs(variables: EtcdServer, context: Context) -> Software:
    """Install etcd and etcdctl from packages or an archive."""
    archive = _archive(variables, context)
    if archive is None:
        return Software(packages=(Package("etcd-server"), Package("etcd-client")))
    names: tuple[str, ...] = ("etcd", "etcdctl")
    if numbers(_version(variables, context) or "") >= (3, 6):
        names += ("etcdutl",)  # restores snapshots since then
    return download_software(archive, "etcd", names)


def _program(variables: EtcdServer, context: Context, name: str) -> str:
    archive = _archive(variables, context)
    return binary(name) if archive is None else downloaded(archive, "etcd", name)


def _version(variables: EtcdServer, context: Context) -> str | None:
    """The version that will run; None if it depends on the machine's packages."""
    if context.facts.shares_kernel:
        return context.facts.versions.get("etcd")
    archive = _archive(variables, context)
    return None if archive is None else archive.url.rpartition("/download/")[2]


def _configuration(variables: EtcdServer, context: Context, address: str) -> str:
    cluster = variables.cluster
    facts = context.facts
    listen = [_url(one, facts.port(ETCD_PORT)) for one in facts.listen_addresses(address)]
    if context.facts.alone:
        listen.append(f"https://127.0.0.1:{ETCD_PORT}")
    # The file names the clients' authority only if they need a certificate: with one, etcd
    # asks for it whatever client-cert-auth says (ServerConfig of 3.4 and 3.5's transport).
    return render(
        "pgstead.modules.etcd_server",
        "conf.yml.j2",
        name=variables.name,
        data=path(DATA),
        client_url=_url(facts.peer_address(address), facts.port(ETCD_PORT)),
        peer_url=_url(facts.peer_address(address), facts.port(ETCD_PEER_PORT)),
        listen_client_urls=listen,
        initial_cluster=_initial_cluster(variables, context, address),
        token=cluster.initial_token,
        state="new" if cluster.is_initializing else "existing",
        etcd=variables.etcd,
        # pgstead uses this gateway to set up users, and to replace members.
        gateway=variables.etcd.grpc_gateway_enabled
        or cluster.initial_token in context.etcd_managed,
        tls=tls_paths(TLS),
        bootstrap_only=BOOTSTRAP_ONLY,
    )


def _url(address: str, port: int) -> str:
    return f"https://{host_port(address, port)}"


def _initial_cluster(variables: EtcdServer, context: Context, address: str) -> str:
    members = {member.name: member.ip for member in variables.cluster.initial_members}
    members[variables.name] = address
    peer, port = context.facts.peer_address, context.facts.port(ETCD_PEER_PORT)
    return ",".join(f"{name}={_url(peer(ip), port)}" for name, ip in members.items())


def _membership(variables: EtcdServer, context: Context, address: str, pair: KeyPair) -> EtcdMember:
    if variables.ca is None:
        tls = TlsClient(ca=pair.ca, certificate=pair.certificate, key=pair.key)
    else:
        tls = operator(context, variables, pair)
    return EtcdMember(
        cluster=variables.cluster.initial_token,
        name=variables.name,
        address=address,
        operator=tls,
        client_port=context.facts.port(ETCD_PORT),
        peer_port=context.facts.port(ETCD_PEER_PORT),
        access=_access(variables, context),
        control=_program(variables, context, "etcdctl"),
        private_address=context.facts.private_address(address),
        private_network=tuple(context.facts.private_network().items()),
    )


def _access(variables: EtcdServer, context: Context) -> EtcdAccess | None:
    given = variables.authentication_bootstrap
    if not given.bootstrap:
        return None
    password = reveal(given.root_password) or None
    own = None if password else context.materials.password(f"{context.module}/operator")
    return EtcdAccess(
        root_password=password,
        operator_password=own,
        users=tuple(
            EtcdUser(
                user.name,
                reveal(user.password),
                user.prefixes,
                user.read_prefixes,
                user.write_keys,
            )
            for user in given.users
        ),
    )


LARGEST_QUOTA = 8 * 1024**3
NOT_LOCAL = ("etcd_download", "etcd_version", "fluentbit", "fluentbit_dynamic_config")


def cautions(variables: EtcdServer, context: Context) -> Iterator[str]:
    """Warnings about these variables, in whole sentences."""
    yield from lifetime_cautions(variables)
    if (quota := variables.etcd.space_quota) > LARGEST_QUOTA:
        yield (
            f"etcd.space_quota {quota} is more than 8 GiB: etcd keeps its data in memory,"
            " and members with more take long to start."
        )
    yield from without_effect(variables, context, *NOT_LOCAL)


def outputs_of_a_member(bootstraps: Callable[[Source], bool]) -> Mapping[str, Output]:
    """Its endpoint, and the certificate of the user root, if root has no password.

    `bootstraps` says whether a member sets up such a user; the outputs of others are empty.
    """

    def of_root(part: Callable[[KeyPair], str], *, secret: bool = False) -> Output:
        def output(source: Source) -> OutputValue:
            wanted = bootstraps(source)
            pair = source.client_certificate("root", common_name="root") if wanted else None
            return OutputValue("" if pair is None else part(pair), secret)

        return output

    return {
        "endpoint": endpoint(ETCD_PORT),
        "root_ca_certificate": of_root(lambda pair: pair.ca),
        "root_certificate": of_root(lambda pair: pair.certificate),
        "root_key": of_root(lambda pair: pair.key, secret=True),
    }


def _has_such_a_root(source: Source) -> bool:
    given: Any = source.get("authentication_bootstrap")
    return isinstance(given, Mapping) and bool(
        given.get("bootstrap") and not given.get("root_password")
    )


OUTPUTS = outputs_of_a_member(_has_such_a_root)
