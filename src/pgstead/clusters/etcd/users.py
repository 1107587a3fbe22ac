"""The resource `etcd.<cluster>`: authentication, users and their permissions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from pgstead.clients.etcd import EtcdClient, Permission
from pgstead.clients.http import Unreachable
from pgstead.clusters.etcd.view import RootDenied, as_root, insist, serving
from pgstead.clusters.groups import EtcdCluster, Previous, user_key
from pgstead.clusters.provider import ClusterProvider
from pgstead.connection import host_port
from pgstead.engine.resource import (
    WHOLE_CLUSTER,
    Attribute,
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
    Value,
)
from pgstead.errors import ClientError
from pgstead.machine import File, OnChange, path
from pgstead.membership import ROOT, EtcdAccess, EtcdMember, EtcdUser, TlsClient, administrator
from pgstead.parallel import together
from pgstead.platforms.base import Digest, Platform
from pgstead.reach.base import Reach
from pgstead.waiting import LONGEST, SHORTEST, wait

KIND = "etcd"
AUTHENTICATION = "authentication"
ADMINISTRATOR = "administrator"
LET_IN, DENIED = "let in", "denied"
OTHER = "unknown to pgstead"
HEALTHY_SECONDS = 60.0

Certificate = Callable[[EtcdCluster], TlsClient]
"""Gives a client certificate for root, signed by an authority that the cluster trusts."""

_ROOT_FOLDER = "/run/pgstead-etcd-root"
"""The file on the machine that holds root's certificate and the new password for a moment."""


def resource_of(cluster: EtcdCluster, digest: Digest) -> Resource | None:
    """The cluster's resource; None if no member says anything about authentication.

    Users and permissions are only compared if the administrator has a password: pgstead reads them
    through etcd's gateway, which does not accept certificates of users.
    """
    access = cluster.access
    if access is None:
        return None
    return Resource(
        cluster.address,
        KIND,
        dict(_attributes(access, digest)),
        tuple(f"machine.{name}" for name in cluster.members),
        place={"cluster_name": cluster.name},
        body=cluster,
    )


def _attributes(access: EtcdAccess, digest: Digest) -> Iterator[tuple[str, Attribute]]:
    yield AUTHENTICATION, Attribute("on", OnChange.RELOAD, "authentication")
    admin = administrator(access)
    if admin is None:
        return
    # This may need a restart of etcd first, so it comes after that.
    label = f"etcd's administrator {admin[0]}"
    yield ADMINISTRATOR, Attribute(LET_IN, OnChange.IN_PLACE, label)
    for name, password in _passwords(access).items():
        label = f"password of etcd user {name}"
        yield user_key(name), Attribute(digest(password), OnChange.RELOAD, label, hidden=True)
    for user in access.users:
        label = f"prefixes of etcd user {user.name}"
        yield (
            f"prefixes:{user.name}",
            Attribute(_permissions_text(_permissions(user)), OnChange.RELOAD, label),
        )


def _passwords(access: EtcdAccess) -> dict[str, str]:
    """Users and their passwords, the administrator last: its login is needed for all others."""
    users = {user.name: user.password for user in access.users}
    admin = administrator(access)
    return users if admin is None else {**users, admin[0]: admin[1]}


def passwords(cluster: EtcdCluster) -> dict[str, str]:
    """The users' passwords by attribute key."""
    if cluster.access is None:
        return {}
    return {user_key(name): password for name, password in _passwords(cluster.access).items()}


class EtcdProvider(ClusterProvider):
    """Implements `engine.resource.Provider` for `etcd` resources: users and authentication.

    `root` gives a certificate for root, with which a lost password is set again.
    """

    def __init__(
        self,
        clusters: Mapping[str, EtcdCluster],
        platform: Platform,
        digest: Digest,
        *,
        recorded: Mapping[str, Recorded],
        previous: Previous,
        root: Certificate,
    ) -> None:
        super().__init__(recorded)
        self.clusters = {cluster.address: cluster for cluster in clusters.values()}
        self.platform, self.digest = platform, digest
        self.previous, self.root = previous, root

    def _observe(self, address: str) -> Observed:
        cluster = self.clusters.get(address)
        if cluster is None or cluster.access is None:
            return Present({})
        try:
            return Present(dict(self._seen(cluster, cluster.access)))
        except Unreachable as error:
            return Unknown(error.message) if self._was_made(address) else None
        except ClientError as error:
            return Unknown(error.message)

    def _seen(
        self, cluster: EtcdCluster, access: EtcdAccess
    ) -> Iterator[tuple[str, Value | Unknown]]:
        client = serving(cluster)
        enabled = client.authentication_enabled()
        yield AUTHENTICATION, "on" if enabled else "off"
        admin = administrator(access)
        if admin is None or not enabled:
            return
        seen = partial(self._password_seen, cluster, client)
        users = {user.name: user for user in access.users}
        with ThreadPoolExecutor(1) as pool:  # etcd checks passwords slowly: all at the same time
            asked = pool.submit(as_root, cluster, self.previous, endpoints=client.endpoints)
            found = together(seen, {user_key(name): user for name, user in users.items()})
            yield from found.items()
            try:
                root = asked.result()
            except RootDenied as error:
                yield from _denied(admin[0], access, error.message)
                return
        yield ADMINISTRATOR, LET_IN
        yield user_key(admin[0]), self.digest(root.password or "")
        yield from self._prefixes_seen(root, access)

    def _password_seen(self, cluster: EtcdCluster, client: EtcdClient, user: EtcdUser) -> Value:
        """A digest of the password that works: the wanted one or an earlier one."""
        earlier = self.previous(f"{cluster.address}/{user_key(user.name)}")
        for password in dict.fromkeys((user.password, *earlier)):
            if client.accepts(user.name, password):
                return self.digest(password)
        return OTHER

    def _prefixes_seen(
        self, root: EtcdClient, access: EtcdAccess
    ) -> Iterator[tuple[str, Value | Unknown]]:
        users, roles = root.users(), root.roles()
        for user in access.users:
            there = user.name in users and user.name in roles
            granted = there and user.name in root.user_roles(user.name)
            text = _permissions_text(root.role_permissions(user.name)) if granted else None
            yield f"prefixes:{user.name}", text

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Correct users and authentication; what is right already is left alone."""
        del changed
        cluster = self.clusters[resource.address]
        access = cluster.access
        if access is None:
            return
        yield Step(f"wait for etcd cluster {cluster.name}", partial(_wait_healthy, cluster))
        yield Step(
            f"users and authentication of etcd cluster {cluster.name}",
            partial(self._converge, cluster, access),
            holds=WHOLE_CLUSTER,  # a new password ends the sessions of Patroni and the agents
        )

    def _converge(self, cluster: EtcdCluster, access: EtcdAccess) -> None:
        try:
            _converge_patiently(cluster, access, self.previous)
        except RootDenied:
            reset_administrator_password(cluster, self.platform, self.root)
            _converge_patiently(cluster, access, self.previous)


def _converge_patiently(cluster: EtcdCluster, access: EtcdAccess, previous: Previous) -> None:
    """Hashing passwords can keep etcd on a small machine from answering in time."""

    def is_done() -> bool:
        converge(cluster, access, previous)
        return True

    what = f"etcd cluster {cluster.name} to take its users"
    wait(is_done, deadline=HEALTHY_SECONDS, what=what, interval=(1.0, 5.0), despite=Unreachable)


def _denied(admin: str, access: EtcdAccess, why: str) -> Iterator[tuple[str, Value | Unknown]]:
    """What is known while no login works; users' permissions cannot be read then."""
    yield ADMINISTRATOR, DENIED
    yield user_key(admin), OTHER
    for user in access.users:
        yield f"prefixes:{user.name}", Unknown(why)


def _wait_healthy(cluster: EtcdCluster) -> None:
    client = cluster.client()

    def ready(reasons: list[str]) -> bool:
        for member in cluster.members.values():
            health = client.health(member.address, member.client_port)
            if health.serves:
                return True
            reasons[:] = [health.reason]
        return False

    what = f"a member of etcd cluster {cluster.name} that serves"
    insist(ready, HEALTHY_SECONDS, what, (SHORTEST, LONGEST))


def converge(cluster: EtcdCluster, access: EtcdAccess, previous: Previous) -> None:
    """Bring users, roles and authentication to what they should be; safe to repeat."""
    admin = administrator(access)
    client = cluster.client() if admin is None else as_root(cluster, previous)
    enabled = client.authentication_enabled()
    if enabled and admin is None:
        return
    users = client.users()
    if ROOT not in users:
        client.user_add(ROOT, access.root_password)
    if ROOT not in client.roles():
        client.role_add(ROOT)
    client.user_grant(ROOT, ROOT)
    if admin is not None and admin[0] != ROOT:
        if admin[0] not in users:
            client.user_add(*admin)
        client.user_grant(admin[0], ROOT)
    for user in access.users:
        _ensure_user(client, user.name, user.password, present=user.name in users)
        _ensure_role(client, user.name, _permissions(user))
    # The administrator's password comes last: it ends the old one, which the steps before need.
    if admin is not None and (client.password != admin[1] if enabled else admin[0] in users):
        client.user_change_password(*admin)
        client.password = admin[1]
    if not enabled:
        client.authentication_enable()


def _ensure_user(client: EtcdClient, name: str, password: str, *, present: bool) -> None:
    if not present:
        client.user_add(name, password)
    elif not client.accepts(name, password):
        client.user_change_password(name, password)


def _permissions(user: EtcdUser) -> frozenset[Permission]:
    """The permissions that a user's role should have."""
    return frozenset(
        (
            *map(Permission, user.prefixes),
            *(Permission(prefix, "READ") for prefix in user.read_prefixes),
            *(Permission(key, "WRITE", exact=True) for key in user.write_keys),
        )
    )


def _permissions_text(granted: Iterable[Permission]) -> str:
    """The permissions in words, in a fixed order: `/service/main/, write only /other/key`."""
    return ", ".join(sorted(map(_words, granted))) or "none"


def _words(permission: Permission) -> str:
    kind = "" if permission.kind == "READWRITE" else f"{permission.kind.lower()} only "
    return f"{kind}{permission.key}"


def _ensure_role(client: EtcdClient, name: str, wanted: frozenset[Permission]) -> None:
    """Give the user its role, of the same name, with exactly those permissions."""
    if name not in client.roles():
        client.role_add(name)
    there = client.role_permissions(name)
    for permission in _in_order(wanted - there):
        client.role_grant(name, permission)
    kept = {(one.key, one.exact) for one in wanted}  # a grant replaces what there was
    for permission in _in_order(there):
        if (permission.key, permission.exact) not in kept:
            client.role_revoke(name, permission)
    if name not in client.user_roles(name):
        client.user_grant(name, name)


def _in_order(some: Iterable[Permission]) -> list[Permission]:
    return sorted(some, key=lambda one: (one.key, one.kind, one.exact))


def reset_administrator_password(
    cluster: EtcdCluster, platform: Platform, certificate: Certificate
) -> None:
    """Give etcd's administrator the password that it should have, when nobody knows the old one.

    Only root can do that. Besides a password, etcd accepts a certificate with the common name root,
    but not through its gateway: so etcdctl sets the password, on a member's machine.

    Raises `ClientError` if etcd refuses, and `PlatformError` if no machine can be entered.
    """
    admin, places = administrator(cluster.access), serving(cluster).endpoints
    for name, member in cluster.members.items():
        if admin is not None and (member.address, member.client_port) in places:
            _set_password(platform.reach(name), member, admin, certificate(cluster))
            return


def _set_password(
    reach: Reach, member: EtcdMember, admin: tuple[str, str], root: TlsClient
) -> None:
    """Secrets are passed in files that nobody else can read, and that are deleted afterwards."""
    user, password = admin
    texts = {"ca": root.ca, "cert": root.certificate, "key": root.key, "password": f"{password}\n"}
    try:
        _run_or_raise(reach, ["mkdir", "-p", "-m", "700", path(_ROOT_FOLDER)])
        for name, text in texts.items():
            reach.push(File(f"{_ROOT_FOLDER}/{name}", text, mode=0o600, secret=True))
        _run_or_raise(reach, _passwd_command(member, user))
    finally:
        reach.run(["rm", "-rf", path(_ROOT_FOLDER)])


def _passwd_command(member: EtcdMember, user: str) -> Sequence[str]:
    """The password comes on standard input."""
    options = {"--cacert": "ca", "--cert": "cert", "--key": "key"}
    return [
        "sh",
        "-c",
        'exec "$@" <"$0"',
        path(f"{_ROOT_FOLDER}/password"),
        member.control,
        f"--endpoints=https://{host_port(member.address, member.client_port)}",
        *(f"{option}={path(f'{_ROOT_FOLDER}/{name}')}" for option, name in options.items()),
        *("user", "passwd", user, "--interactive=false"),
    ]


def _run_or_raise(reach: Reach, argv: Sequence[str]) -> None:
    done = reach.run(argv)
    if done.code != 0:
        said = (done.stderr or done.stdout).strip()[-500:]
        raise ClientError(f"etcd's password cannot be set by certificate: {said}")
