"""When etcd is asked as whom: logins are slow, and some questions need one."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

import pytest

from pgstead.clients.etcd import EtcdClient, EtcdError, Token
from pgstead.clients.http import Answer, Https
from pgstead.clusters.etcd.view import RootDenied, glance, look
from pgstead.clusters.groups import EtcdCluster
from pgstead.membership import EtcdAccess, EtcdMember, TlsClient

TLS = TlsClient("ca", "crt", "key")
MEMBERS = {"members": [{"ID": "7", "name": "etcd-1", "peerURLs": ["https://10.0.0.1:2380"]}]}
AUTHENTICATE, LIST = "/v3/auth/authenticate", "/v3/cluster/member/list"


@dataclass
class Server:
    """A member; `guarded` ones list members to users alone. `asked` are the paths, in order."""

    password: str | None = "right"
    guarded: bool = True
    alarm: str = ""
    asked: list[str] = field(default_factory=list)

    def ask(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        headers: dict[str, str] | None = None,
        timeout: float | None = None,
    ) -> Answer:
        del timeout
        self.asked.append(path)
        if path.startswith("/health"):
            ill = self.alarm and self.alarm not in path
            return _answer({"health": "false" if ill else "true"})
        if path == "/version":
            return _answer({"etcdserver": "3.5.30", "etcdcluster": "3.5.0"})
        assert method == "POST"
        assert (headers or {})["Accept"], "etcd would take nobody for itself"
        token = (headers or {}).get("Authorization")
        if path == AUTHENTICATE:
            return self._login(body)
        if self.password and self.guarded and token != "token":
            return _refusal("invalid auth token" if token else "user name is empty")
        return _answer(MEMBERS)

    def _login(self, body: object) -> Answer:
        if self.password is None:
            return _refusal("authentication is not enabled")
        assert isinstance(body, dict)
        if body["password"] != self.password:
            return _refusal("authentication failed, invalid user ID or password")
        return _answer({"token": "token"})


def _answer(said: object, status: int = 200) -> Answer:
    return Answer("asked", status, json.dumps(said))


def _refusal(reason: str) -> Answer:
    """As etcd 3.6 words it; 3.5 has the same under `error` as well."""
    return _answer({"code": 3, "message": f"etcdserver: {reason}"}, 400)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    made = Server()
    monkeypatch.setattr(Https, "ask", lambda _self, *args, **options: made.ask(*args, **options))
    return made


def client(password: str = "right", **options: object) -> EtcdClient:
    return EtcdClient([("10.0.0.1", 2379)], TLS, "root", password, **options)


def test_who_must_log_in_does_so_once(server: Server) -> None:
    asking = client()
    for _ in range(2):
        assert [one.name for one in asking.at("10.0.0.1", 2379).members()] == ["etcd-1"]
    assert server.asked == [LIST, AUTHENTICATE, LIST, LIST]


@pytest.mark.parametrize("password", [None, "right"])
def test_nobody_logs_in_where_everybody_is_told(server: Server, password: str | None) -> None:
    server.password, server.guarded = password, False
    assert client().members()
    assert server.asked == [LIST]


def test_one_whose_token_has_aged_logs_in_again(server: Server) -> None:
    assert client(token=Token("old")).members()
    assert server.asked == [LIST, AUTHENTICATE, LIST]


def test_a_password_that_is_about_to_change_still_works(server: Server) -> None:
    assert client("new", earlier=lambda: ("other", "right")).members()
    with pytest.raises(EtcdError, match="invalid user ID or password"):
        client("new", earlier=lambda: ("other",)).members()
    del server


def test_what_lacks_space_is_seen_without_a_login(server: Server) -> None:
    asking = client()
    assert asking.health("10.0.0.1", 2379).ok
    server.alarm = "NOSPACE"
    health = asking.health("10.0.0.1", 2379)
    assert (health.ok, health.no_space, health.serves) == (False, True, True)
    server.alarm = "CORRUPT"
    assert not asking.health("10.0.0.1", 2379).serves
    assert AUTHENTICATE not in server.asked


def cluster(password: str) -> EtcdCluster:
    names = ("etcd-1", "etcd-2")
    access = EtcdAccess(password)
    members = {
        name: EtcdMember("main", name, f"10.0.0.{n}", TLS, access=access if n == 1 else None)
        for n, name in enumerate(names, 1)
    }
    return EtcdCluster("main", members)


def test_a_cluster_that_lets_nobody_in_is_not_taken_for_a_silent_one(server: Server) -> None:
    """Silence would mean that nobody can be disturbed any more."""
    seen = look(cluster("right").without("etcd-1"))
    assert seen is not None
    assert [seat.id for seat in seen.seats] == [7]
    with pytest.raises(RootDenied):
        look(cluster("lost"))
    told = glance(cluster("lost"))
    assert told is not None
    assert [(seat.name, seat.healthy) for seat in told.seats] == [
        ("etcd-1", True),
        ("etcd-2", True),
    ]
    del server
