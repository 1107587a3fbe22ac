"""When the agent keeps its login to etcd, and when it asks for a new one."""

from dataclasses import dataclass, field

import pytest

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import EtcdLogin, Tls
from pgstead.agent.daemon.web import WebLink

MEMBERS = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]


@dataclass
class Gateway:
    """Like etcd, it leaves a token unanswered that is further than its log."""

    log: int = 1000
    logins: int = 0
    frozen: set[str] = field(default_factory=set)

    def answer(self, place: str, path: str, token: str) -> tuple[int, object]:
        if place in self.frozen or int(token or 0) > self.log:
            raise TimeoutError(place)
        if path.endswith("authenticate"):
            self.logins += 1
            return 200, {"token": str(self.log)}
        return (200, {"header": {}}) if token else (400, {"message": "user name is empty"})


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Gateway:
    made = Gateway()

    def request(
        link: WebLink,
        _method: str,
        path: str,
        _body: object,
        *,
        headers: dict[str, str],
        **_: float,
    ) -> tuple[int, object]:
        return made.answer(link.place, path, headers.get("Authorization", ""))

    monkeypatch.setattr(WebLink, "request", request)
    return made


def logged_in() -> Etcd:
    etcd = Etcd(EtcdLogin(MEMBERS, "/service/shop/", Tls(""), "patroni", "secret"))
    etcd.read()
    return etcd


def test_a_failover_needs_no_login_when_members_of_etcd_fail_in_turn(gateway: Gateway) -> None:
    etcd = logged_in()
    for member in MEMBERS:
        gateway.frozen = {member}
        with pytest.raises(TimeoutError):
            etcd.read()
        assert etcd.read() == {}
    assert gateway.logins == 1


def test_an_etcd_that_was_made_anew_gets_a_new_login(gateway: Gateway) -> None:
    etcd = logged_in()
    gateway.log = 10
    for _ in MEMBERS:
        with pytest.raises(TimeoutError):
            etcd.read()
    assert etcd.read() == {}
    assert gateway.logins == 2
