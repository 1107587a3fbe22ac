"""The providers of a stack's resources, and the observation of resources through them."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from pgstead.certificates import CertificateRequest
from pgstead.membership import TlsClient
from pgstead.parallel import for_each
from pgstead.waiting import waiting_for

if TYPE_CHECKING:
    from pgstead.clusters.groups import EtcdCluster
    from pgstead.engine.resource import Observed, Provider, Recorded, Resource
    from pgstead.engine.secrets.materials import StoredMaterials
    from pgstead.operations.session import Session


def real_providers(session: Session) -> Mapping[str, Provider]:
    """The provider of each kind of resource, on a platform that has servers."""
    from pgstead.clusters.etcd.users import EtcdProvider  # noqa: PLC0415 - start-up time
    from pgstead.clusters.machines import MachineProvider  # noqa: PLC0415
    from pgstead.clusters.patroni.config import PatroniProvider  # noqa: PLC0415
    from pgstead.clusters.pooler.provider import PoolerProvider  # noqa: PLC0415
    from pgstead.clusters.postgres.extensions import ExtensionsProvider  # noqa: PLC0415
    from pgstead.clusters.postgres.provider import PostgresProvider  # noqa: PLC0415

    platform, digest = session.platform, session.materials.digest
    machines, recorded = session.machines, session.state.recorded()
    previous = session.materials.server_passwords
    groups = session.groups_with_reach
    return {
        "machine": MachineProvider(
            platform,
            machines,
            digest,
            recorded=recorded,
            previous=previous,
            stack=session.stack.name,
            tell=session.drain_warnings.append,
        ),
        "etcd": EtcdProvider(
            groups.etcd,
            platform,
            digest,
            recorded=recorded,
            previous=previous,
            root=partial(_root_certificate, session.materials),
        ),
        "patroni": PatroniProvider(groups, platform, recorded=recorded, previous=previous),
        "postgres": PostgresProvider(
            groups, platform, digest, recorded=recorded, previous=previous
        ),
        "pooler": PoolerProvider(groups, recorded=recorded, previous=previous),
        "extensions": ExtensionsProvider(
            groups, recorded=recorded, previous=previous, warn=session.warn
        ),
    }


def _root_certificate(materials: StoredMaterials, cluster: EtcdCluster) -> TlsClient:
    """A client certificate for etcd's root user, valid for an hour."""
    trusted = cluster.client().tls.ca
    request = CertificateRequest(
        f"root of {cluster.name}",
        "",
        "root",
        "pgstead",
        server=False,
        client=True,
        validity_hours=1,
    )
    pair = materials.certificate_once(request, trusted)
    return TlsClient(trusted, pair.certificate, pair.key)


def observe(
    targets: Mapping[str, Resource | Recorded], providers: Mapping[str, Provider]
) -> Mapping[str, Observed]:
    """Check these resources; the providers of the different kinds work in parallel."""

    def of_kind(kind: str) -> Mapping[str, Observed]:
        return providers[kind].observe({key: t for key, t in targets.items() if t.kind == kind})

    with waiting_for("all machines and servers to answer", math.inf):
        answers = for_each(of_kind, {target.kind for target in targets.values()})
    return {address: one for answer in answers.values() for address, one in answer.items()}
