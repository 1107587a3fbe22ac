"""etcd over its HTTP gateway (`/v3`, etcd 3.4 and newer).

The gateway refuses client certificates that have a common name while authentication is
on, so the operator's has none and users come by name and password.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from pgstead import debug_log
from pgstead.clients.etcd_answers import (
    Health,
    KeyValue,
    Member,
    Permission,
    Status,
    prefix_end,
)
from pgstead.clients.http import TIMEOUT, Answer, Https, Unreachable
from pgstead.errors import ClientError
from pgstead.membership import TlsClient

__all__ = [
    "Alarm",
    "EtcdClient",
    "EtcdError",
    "Health",
    "KeyValue",
    "Member",
    "Permission",
    "Status",
    "Token",
    "alarms",
    "compact",
    "defragment",
    "disarm",
    "encoded",
    "prefix_end",
]

THROUGH_GATEWAY = {"Accept": "application/json"}
"""With this header etcd reports that its gateway is the client. Without it, etcd takes a
request without a token for the user in the gateway's own certificate (`AuthInfoFromTLS`)."""

NOT_ENABLED = "authentication is not enabled"
EXCLUDING_SPACE = "/health?exclude=NOSPACE"
"""A member's health without the alarm about space; etcd 3.4 accepts this too."""

WRONG_PASSWORD = "invalid user ID or password"  # noqa: S105 - etcd's words
OUT_OF_SPACE = "alarm NOSPACE: etcd takes no writes; `pgstead etcd defrag` frees space"
STALE_TOKEN = "invalid auth token"  # noqa: S105 - etcd's words
REVISION = "revision of auth store is old"
NO_USER = "user name is empty"
LOGIN_AGAIN = (STALE_TOKEN, REVISION, NO_USER)
"""What etcd answers to a token that has expired, or to none once authentication is on."""


class EtcdError(ClientError):
    """etcd refused the request; `reason` is what it said."""

    def __init__(self, message: str, reason: str, *, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason


def encoded(text: str) -> str:
    """A key or value in base64, as the gateway expects it."""
    return base64.b64encode(text.encode()).decode()


@dataclass(slots=True)
class Token:
    """A login's token, shared by all clients of one user; None before the first login.

    Every member accepts it. It is empty where the cluster asks for none.
    """

    text: str | None = None


@dataclass(slots=True)
class EtcdClient:
    """A client of one cluster: asks the first endpoint that answers, as one user or as none.

    `endpoints` are (host, port). With a user, it logs in when authentication is on, and again
    when the token has expired. `earlier` are further passwords that the user may still have.
    """

    endpoints: Sequence[tuple[str, int]]
    tls: TlsClient
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    timeout: float = TIMEOUT
    earlier: Callable[[], Sequence[str]] = field(default=tuple, repr=False)
    token: Token = field(default_factory=Token, repr=False)

    def at(self, host: str, port: int, *, timeout: float | None = None) -> EtcdClient:
        """A client for one endpoint only, which shares this client's login."""
        seconds = self.timeout if timeout is None else timeout
        who = self.user, self.password
        return EtcdClient([(host, port)], self.tls, *who, seconds, self.earlier, self.token)

    # -- health and membership ---------------------------------------------------------

    def health(self, host: str, port: int) -> Health:
        """Whether that member serves, that is, knows a leader; a silent one does not.

        This needs no login. etcd 3.4 gives no reason here.
        """
        server = Https(host, port, self.tls, self.timeout)
        try:
            health = Health.parse(server.ask("GET", "/health"))
            if health.ok or not Health.parse(server.ask("GET", EXCLUDING_SPACE)).ok:
                return health
            again = Health.parse(server.ask("GET", "/health"))  # it may be healthy by now
        except Unreachable as error:
            return Health(False, error.message, answered=False)
        return again if again.ok else Health(False, OUT_OF_SPACE, no_space=True)

    def version(self) -> str:
        """The server's version, e.g. "3.4.23", of the endpoint that answers."""
        return str(self._ask("GET", "/version", None).json().get("etcdserver", ""))

    def cluster_version(self) -> str | None:
        """The version of the cluster's data, e.g. "3.4.0"; None while the members do not agree."""
        said = str(self._ask("GET", "/version", None).json().get("etcdcluster", ""))
        return said if said[:1].isdigit() else None

    def status(self) -> Status:
        """The state of the endpoint that answers: leader, raft term, version, alarms."""
        return Status.parse(self.question("/v3/maintenance/status"))

    def members(self) -> tuple[Member, ...]:
        """The members of the cluster, voters and learners."""
        answer = self.question("/v3/cluster/member/list")
        return tuple(Member.parse(member) for member in answer.get("members", ()))

    def member_add(self, peer_url: str, *, learner: bool) -> Member:
        """Add a member; gives it with its new id and no name."""
        answer = self.call("/v3/cluster/member/add", {"peerURLs": [peer_url], "isLearner": learner})
        return Member.parse(answer["member"])

    def member_promote(self, member: int) -> None:
        """Make a learner a voter. `EtcdError` while it is not in sync with the leader."""
        self.call("/v3/cluster/member/promote", {"ID": str(member)})

    def member_remove(self, member: int) -> None:
        """Remove a member for good; its data folder can never be started again."""
        self.call("/v3/cluster/member/remove", {"ID": str(member)})

    def move_leader(self, member: int) -> None:
        """Move the raft leadership to another member; must be sent to the leader."""
        self.call("/v3/maintenance/transfer-leadership", {"targetID": str(member)})

    # -- authentication ------------------------------------------------------------------

    def authentication_enabled(self) -> bool:
        """Whether authentication is on.

        etcd 3.4 has no call for that, but an attempt to log in tells, for any user.
        """
        try:
            self._login("-", "-")
        except EtcdError as error:
            if NOT_ENABLED in error.reason:
                return False
            if WRONG_PASSWORD in error.reason:
                return True
            raise
        return True

    def accepts(self, user: str, password: str) -> bool:
        """Whether that user has that password; False also when authentication is off.

        For this client's own user the token is kept: etcd's logins are slow.
        """
        try:
            token = self._login(user, password)
        except EtcdError as error:
            if NOT_ENABLED in error.reason or WRONG_PASSWORD in error.reason:
                return False
            raise
        if (user, password) == (self.user, self.password):
            self.token.text = token
        return True

    def authentication_enable(self) -> None:
        """Turn authentication on; needs a user root with the role root."""
        self.call("/v3/auth/enable")

    def users(self) -> tuple[str, ...]:
        return tuple(self.call("/v3/auth/user/list").get("users", ()))

    def roles(self) -> tuple[str, ...]:
        return tuple(self.call("/v3/auth/role/list").get("roles", ()))

    def user_roles(self, user: str) -> tuple[str, ...]:
        return tuple(self.call("/v3/auth/user/get", {"name": user}).get("roles", ()))

    def user_add(self, user: str, password: str | None) -> None:
        """Add a user; without password it can log in by certificate only."""
        body = {"name": user, "password": password or ""}
        options = {"options": {"no_password": True}} if password is None else {}
        self.call("/v3/auth/user/add", {**body, **options})

    def user_change_password(self, user: str, password: str) -> None:
        """Set a password; this ends the user's tokens."""
        self.call("/v3/auth/user/changepw", {"name": user, "password": password})

    def user_grant(self, user: str, role: str) -> None:
        """Give a role to a user; giving it twice is fine."""
        self.call("/v3/auth/user/grant", {"user": user, "role": role})

    def user_delete(self, user: str) -> None:
        self.call("/v3/auth/user/delete", {"name": user})

    def role_add(self, role: str) -> None:
        """Add a role without permissions."""
        self.call("/v3/auth/role/add", {"role": role, "name": role})

    def role_delete(self, role: str) -> None:
        """Remove a role, and take it from its users."""
        self.call("/v3/auth/role/delete", {"role": role})

    def role_grant(self, role: str, permission: Permission) -> None:
        """Give a role a permission; it replaces one of another kind for the same keys."""
        given = {
            "permType": permission.kind,
            "key": encoded(permission.key),
            "range_end": encoded(permission.range_end),
        }
        self.call("/v3/auth/role/grant", {"name": role, "perm": given})

    def role_revoke(self, role: str, permission: Permission) -> None:
        """Take a permission back."""
        keys = {"key": encoded(permission.key), "range_end": encoded(permission.range_end)}
        self.call("/v3/auth/role/revoke", {"role": role, **keys})

    def role_permissions(self, role: str) -> frozenset[Permission]:
        """A role's permissions; ranges that are neither a prefix nor one key are left out."""
        answer = self.call("/v3/auth/role/get", {"role": role})
        found = map(Permission.parse, answer.get("perm", ()))
        return frozenset(permission for permission in found if permission is not None)

    def role_prefixes(self, role: str) -> tuple[str, ...]:
        """The prefixes that a role may read and write, sorted; other permissions are left out."""
        found = self.role_permissions(role)
        return tuple(sorted(one.key for one in found if one == Permission(one.key)))

    # -- keys ------------------------------------------------------------------------------

    def range(self, prefix: str) -> tuple[KeyValue, ...]:
        """All keys that begin with `prefix`, with their values, as of now."""
        body = {"key": encoded(prefix), "range_end": encoded(prefix_end(prefix))}
        answer = self.call("/v3/kv/range", body)
        return tuple(KeyValue.parse(item) for item in answer.get("kvs", ()))

    def put(self, key: str, value: str) -> None:
        self.call("/v3/kv/put", {"key": encoded(key), "value": encoded(value)})

    def delete_prefix(self, prefix: str) -> int:
        """Delete all keys that begin with `prefix`; gives how many there were."""
        body = {"key": encoded(prefix), "range_end": encoded(prefix_end(prefix))}
        return int(self.call("/v3/kv/deleterange", body).get("deleted", 0))

    def delete_key(self, key: str) -> bool:
        """Delete that key alone; whether it was there."""
        return int(self.call("/v3/kv/deleterange", {"key": encoded(key)}).get("deleted", 0)) > 0

    # -- transport ---------------------------------------------------------------------------

    def call(self, path: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Call the gateway, with a token where the cluster asks for one.

        Raises `EtcdError` if etcd refuses, `Unreachable` if no endpoint answers.
        """
        if self.user is not None and self.token.text is None:
            self.token.text = self._fetch_token()
        try:
            return self._said(path, body)
        except EtcdError as error:
            if self.user is None or not any(each in error.reason for each in LOGIN_AGAIN):
                raise
        self.token.text = self._fetch_token()
        return self._said(path, body)

    def question(self, path: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """A call that only reads: it logs in only where etcd insists.

        Before authentication is on, and before etcd 3.4.42, 3.5.28 and 3.6.9, anybody may ask.
        A member that knows no leader then answers too, although nobody can log in.
        """
        if self.token.text:
            return self.call(path, body)
        try:
            return self._said(path, body)
        except EtcdError as error:
            if self.user is None or NO_USER not in error.reason:
                raise
        self.token.text = None
        return self.call(path, body)

    def _said(self, path: str, body: Mapping[str, Any] | None) -> dict[str, Any]:
        return _parsed(self._ask("POST", path, body or {}, self.token.text))

    def _fetch_token(self) -> str:
        """A new token; empty while the cluster asks for none."""
        user, password = self.user or "", self.password or ""
        try:
            return self._login(user, password)
        except EtcdError as error:
            if NOT_ENABLED in error.reason:
                return ""
            if WRONG_PASSWORD not in error.reason:
                raise
            refused = error
        for other in self.earlier():
            with suppress(EtcdError):
                return self._login(user, other)
        raise refused

    def _login(self, user: str, password: str) -> str:
        body = {"name": user, "password": password}
        return str(_parsed(self._ask("POST", "/v3/auth/authenticate", body))["token"])

    def _ask(self, method: str, path: str, body: object, token: str | None = None) -> Answer:
        headers = {**THROUGH_GATEWAY, **({"Authorization": token} if token else {})}
        failures = []
        for ask in self._servers():
            try:
                return ask(method, path, body, headers=headers)
            except Unreachable as error:
                failures.append(error.message)
        raise Unreachable(
            "etcd does not answer: " + "; ".join(failures),
            hint="see `pgstead status` and the members' logs",
        )

    def _servers(self) -> Iterator[Callable[..., Answer]]:
        """How to ask each member, in order. The sentinel's `LastingEtcd` overrides this."""
        for host, port in self.endpoints:
            yield Https(host, port, self.tls, self.timeout).ask


def _parsed(answer: Answer) -> dict[str, Any]:
    """The body of a good answer; etcd's refusals become `EtcdError`."""
    if answer.ok:
        parsed = answer.json()
        return parsed if isinstance(parsed, dict) else {}
    try:
        said = answer.json()
        reason = str(said.get("error") or said.get("message") or answer.text)
    except ClientError, AttributeError:
        reason = answer.text.strip()[:300]
    error = EtcdError(f"{answer.asked}: etcd says: {reason}", reason)
    debug_log.note(error.message)  # the status alone does not tell which refusal it is
    raise error


COMPACTED = "has been compacted"
DEFRAGMENT_SECONDS = 600.0
"""Enough for a file of 8 GiB on a slow disk; the member answers nothing else meanwhile."""

COMPACT_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm of a member, e.g. NOSPACE; it stays until it is cleared."""

    member: int
    kind: str


def alarms(client: EtcdClient) -> tuple[Alarm, ...]:
    """The alarms of all members."""
    answer = client.question("/v3/maintenance/alarm", {"action": "GET"})
    # Zero values are left out of the answer, and NONE is no alarm.
    found = (
        Alarm(int(one.get("memberID", 0)), str(one.get("alarm", "NONE")))
        for one in answer.get("alarms", ())
    )
    return tuple(alarm for alarm in found if alarm.kind != "NONE")


def disarm(client: EtcdClient, alarm: Alarm) -> None:
    """Clear an alarm; one that is cleared already is fine."""
    body = {"action": "DEACTIVATE", "memberID": str(alarm.member), "alarm": alarm.kind}
    client.call("/v3/maintenance/alarm", body)


def compact(client: EtcdClient, host: str, port: int, revision: int) -> None:
    """Drop the cluster's history before that revision; repeating it is fine.

    Returns when that member has removed it; the others follow by themselves.
    """
    body = {"revision": str(revision), "physical": True}
    try:
        client.at(host, port, timeout=COMPACT_SECONDS).call("/v3/kv/compaction", body)
    except EtcdError as error:
        if COMPACTED not in error.reason:
            raise


def defragment(client: EtcdClient, host: str, port: int) -> None:
    """Have that member rewrite its file without free pages; until then it does not answer."""
    client.at(host, port, timeout=DEFRAGMENT_SECONDS).call("/v3/maintenance/defragment")
