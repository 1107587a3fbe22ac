"""A small client of etcd's JSON gateway. Keys are given without the cluster's prefix."""

from __future__ import annotations

import time
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from pgstead.agent.daemon.member import EtcdLogin, address_in
from pgstead.agent.daemon.web import WebLink

_LOGIN_ERRORS = ("auth token", "user name is empty", "auth store is old", "permission denied")
"""After these a login helps. Without one, the gateway acts as the user of its own certificate."""

_ENOUGH_SECONDS = 8.0
"""A timeout is not doubled from here on: by default, etcd itself gives up after 7 s."""


class EtcdValue(NamedTuple):
    """A key's value, the revisions that last wrote and that created it, and its lease or 0."""

    value: str
    revision: int
    created: int = 0
    lease: int = 0


class EtcdError(OSError):
    """Etcd refused a request."""


class Etcd:
    """Talks to one member, at first that on the host `near`. For one thread.

    Every method raises `OSError` if it fails; the next call then goes to another member.

    A `patient` client doubles the timeout of a kind of request each time that all members have
    failed it, until one answers in time again. A slow disk, for example, delays only writes.
    """

    def __init__(
        self, login: EtcdLogin, near: str = "", timeout: float = 3.0, *, patient: bool = False
    ) -> None:
        self.timeout, self._patient = timeout, patient
        self._failures_by_path: dict[str, int] = {}
        self.elections = 0
        """Raft's term at the last `read`."""
        self._login, self._token, self._failures = login, "", 0
        places = sorted(login.endpoints, key=lambda one: address_in(one) != near)
        self._links = [WebLink(one, login.tls) for one in places]

    @property
    def address(self) -> str:
        """That of the member which is asked next."""
        return address_in(self._links[0].place)

    def avoid(self, address: str) -> None:
        """Ask another member than the one at that address, if there is one."""
        if self.address == address and len(self._links) > 1:
            self._move_on()

    def read(self, below: str = "", revision: int = 0) -> dict[str, EtcdValue]:
        """All keys that begin so, as a quorum has them at one revision; 0 is the latest."""
        start = self._login.prefix + below
        end = start[:-1] + chr(ord(start[-1]) + 1)
        asked = {"key": _base64(start), "range_end": _base64(end), "revision": str(revision)}
        found = self._call("kv/range", asked)
        self.elections = int(found["header"].get("raft_term", 0))
        return {
            _from_base64(one["key"])[len(self._login.prefix) :]: EtcdValue(
                _from_base64(one.get("value", "")),
                int(one["mod_revision"]),
                int(one["create_revision"]),
                int(one.get("lease", 0)),
            )
            for one in found.get("kvs", ())
        }

    def write(
        self,
        put: Mapping[str, str] | None = None,
        *,
        delete: Collection[str] = (),
        leases: Mapping[str, int] | None = None,
        unchanged: Mapping[str, int] | None = None,
    ) -> bool:
        """Do all of it at once, if the `unchanged` keys have those revisions; 0 is no key.

        `leases` are those of the keys to `put`. Returns whether it was done.
        """
        compare = [
            {"key": self._key(key), "target": "MOD", "mod_revision": str(revision)}
            for key, revision in (unchanged or {}).items()
        ]
        steps: list[object] = [{"request_delete_range": {"key": self._key(one)}} for one in delete]
        for key, value in (put or {}).items():
            lease = str((leases or {}).get(key, 0))
            steps += [
                {"request_put": {"key": self._key(key), "value": _base64(value), "lease": lease}}
            ]
        return bool(self._call("kv/txn", {"compare": compare, "success": steps}).get("succeeded"))

    def grant(self, seconds: int) -> int:
        """A new lease."""
        return int(self._call("lease/grant", {"TTL": str(seconds)})["ID"])

    def renew(self, lease: int) -> bool:
        """Returns whether the lease still lives."""
        answer = self._call("lease/keepalive", {"ID": str(lease)})
        return int(answer["result"].get("TTL", 0)) > 0

    def seconds_left(self, lease: int) -> int:
        """Rounded down; negative once it has expired."""
        return int(self._call("kv/lease/timetolive", {"ID": str(lease)}).get("TTL", 0))

    def revoke(self, lease: int) -> None:
        """End a lease, with its keys, unless it has ended."""
        try:
            self._call("kv/lease/revoke", {"ID": str(lease)})
        except EtcdError as error:
            if "lease not found" not in str(error):
                raise

    def close(self) -> None:
        self._links[0].close()

    def _key(self, name: str) -> str:
        return _base64(self._login.prefix + name)

    def _call(self, path: str, body: object) -> Any:
        """Gives up its login once every member has failed.

        An etcd that was made anew does not refuse an old login: it leaves it unanswered until its
        log is as long as the former one was (`indexWaiter` in its auth/simple_token.go).
        """
        try:
            answer = self._post_logged_in(path, body)
        except OSError:
            self._failures += 1
            if self._failures >= len(self._links):
                self._token = ""
            self._move_on()
            raise
        self._failures = 0
        return answer

    def _post_logged_in(self, path: str, body: object) -> Any:
        try:
            return self._post(path, body, self._token)
        except EtcdError as error:
            if not self._login.user or not any(one in str(error) for one in _LOGIN_ERRORS):
                raise
        self._token = ""
        login = {"name": self._login.user, "password": self._login.password}
        self._token = self._post("auth/authenticate", login, "")["token"]
        return self._post(path, body, self._token)

    def _post(self, path: str, body: object, token: str) -> Any:
        link, headers = self._links[0], {"Authorization": token} if token else {}
        failures, began = self._failures_by_path.get(path, 0), time.monotonic()
        timeout = self.timeout * 2 ** (failures // len(self._links))
        try:
            status, answer = link.request(
                "POST", f"/v3/{path}", body, timeout=timeout, headers=headers
            )
        except OSError:
            if self._patient and timeout < _ENOUGH_SECONDS:
                self._failures_by_path[path] = failures + 1
            raise
        if status == 200 and time.monotonic() - began < self.timeout:  # noqa: PLR2004
            self._failures_by_path[path] = 0
        if status != 200 or not isinstance(answer, dict) or "error" in answer:  # noqa: PLR2004
            said = answer.get("message", answer) if isinstance(answer, dict) else answer
            raise EtcdError(f"etcd at {link.place}: {said}")
        return answer

    def _move_on(self) -> None:
        self.close()
        self._links.append(self._links.pop(0))


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def _from_base64(text: str) -> str:
    return b64decode(text).decode(errors="replace")
