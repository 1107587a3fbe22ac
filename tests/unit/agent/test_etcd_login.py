"""When the agent keeps its login to etcd, when it asks for a new one, and how long it waits."""

from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from pgstead.agent.daemon import etcd as client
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
    write_seconds: float = 0.0
    now: float = 0.0

    def answer(self, place: str, path: str, token: str, timeout: float) -> tuple[int, object]:
        seconds = 0.0 if path.endswith("range") else self.write_seconds
        if place in self.frozen or int(token or 0) > self.log or seconds > timeout:
            self.now += timeout
            raise TimeoutError(place)
        self.now += seconds
        if path.endswith("authenticate"):
            self.logins += 1
            return 200, {"token": str(self.log)}
        if not token:
            return 400, {"message": "user name is empty"}
        return 200, {"header": {}, "succeeded": True}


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
        timeout: float,
    ) -> tuple[int, object]:
        return made.answer(link.place, path, headers.get("Authorization", ""), timeout)

    monkeypatch.setattr(WebLink, "request", request)
    monkeypatch.setattr(client, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


def logged_in(*, patient: bool = False) -> Etcd:
    login = EtcdLogin(MEMBERS, "/service/shop/", Tls(""), "patroni", "secret")
    etcd = Etcd(login, timeout=1.0, patient=patient)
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


def writes_after_a_read(etcd: Etcd) -> bool:
    with suppress(TimeoutError):
        etcd.read()
        return etcd.write({"key": "value"})
    return False


def seconds_to_fail(etcd: Etcd, gateway: Gateway) -> float:
    began = gateway.now
    with pytest.raises(TimeoutError):
        etcd.read()
    return gateway.now - began


def test_slow_writes_get_through_between_quick_reads_and_keep_doing_so(gateway: Gateway) -> None:
    etcd = logged_in(patient=True)
    gateway.write_seconds = 3.0
    assert [writes_after_a_read(etcd) for _ in range(9)] == [False] * 6 + [True] * 3


@pytest.mark.parametrize(("patient", "rounds"), [(True, [1, 2, 4, 8, 8]), (False, [1] * 5)])
def test_a_timeout_grows_only_while_all_members_fail(
    gateway: Gateway, rounds: list[int], *, patient: bool
) -> None:
    etcd = logged_in(patient=patient)
    gateway.frozen = set(MEMBERS)
    for seconds in rounds:
        assert {seconds_to_fail(etcd, gateway) for _ in MEMBERS} == {seconds}
    gateway.frozen = set()
    etcd.read()
    gateway.frozen = set(MEMBERS)
    assert seconds_to_fail(etcd, gateway) == 1
