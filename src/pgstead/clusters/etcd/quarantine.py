"""Run etcd so that only this command can use it, while it holds keys that are out of date.

Its client port then has a certificate authority of its own. The port stays the same, since a
firewall may let no other through.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from pgstead.certificates.signing import issue, make_authority
from pgstead.certificates.types import CertificateRequest
from pgstead.clients.etcd import Token
from pgstead.clusters.groups import EtcdCluster, Groups
from pgstead.machine import File, path
from pgstead.membership import TlsClient
from pgstead.modules.etcd_server.machine import CONFIGURATION, TLS
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user

_MARK = "\n# Until the recovery has ended:\n"
_SECTION, _IGNORED = "\nclient-transport-security:", "\nusual-client-transport-security:"
_FILES = {name: f"{TLS}/quarantine-{name}.pem" for name in ("trusted-ca", "cert", "key")}

_ALONE = "\nforce-new-cluster: true\n"
"""With it, etcd starts with its keys and users, and drops all other members at every start."""


def impose(
    platform: Platform, groups: Groups, cluster: EtcdCluster, *, alone: bool = False
) -> EtcdCluster:
    """Configure the members for their next start. Returns the cluster as it is reached then."""
    authority = make_authority("quarantine", "pgstead")
    addresses = tuple(member.address for member in cluster.members.values())
    request = CertificateRequest("etcd", "quarantine", None, "pgstead", addresses, client=True)
    pair = issue(request, authority, now=datetime.now(UTC))
    texts = {"trusted-ca": authority.certificate, "cert": pair.certificate, "key": pair.key}
    options = "".join(f'\n  {name}-file: "{path(file)}"' for name, file in _FILES.items())
    added = f"{_MARK}{_SECTION}{options}\n  client-cert-auth: true\n{_ALONE if alone else ''}"
    for machine in cluster.members:
        reach, usual = platform.reach(machine), _usual_file(platform, groups, machine)
        for name, file in _FILES.items():
            reach.push(File(file, texts[name], mode=0o600, owner="etcd", secret=True))
        reach.push(replace(usual, content=usual.content.replace(_SECTION, _IGNORED) + added))
    operator = TlsClient(authority.certificate, pair.certificate, pair.key)
    members = {name: replace(member, operator=operator) for name, member in cluster.members.items()}
    return replace(cluster, members=members, token=Token())


def lift(platform: Platform, groups: Groups, cluster: EtcdCluster) -> None:
    """Configure the members to serve everybody from their next start on."""
    for machine in cluster.members:
        reach = platform.reach(machine)
        reach.push(_usual_file(platform, groups, machine))
        reach.run(as_user("etcd", ["rm", "-f", *map(path, _FILES.values())]))


def _usual_file(platform: Platform, groups: Groups, machine: str) -> File:
    """The machine's own configuration, since the stack file may have changes that are pending."""
    (file,) = (f for f in groups.machines[machine].software.files if f.path == CONFIGURATION)
    text = (platform.reach(machine).read(CONFIGURATION) or "").partition(_MARK)[0]
    return replace(file, content=text.replace(_IGNORED, _SECTION).replace(_ALONE, ""))
