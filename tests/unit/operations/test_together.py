"""What cannot change in one `up`."""

import pytest

from pgstead.engine.compare import make_plan
from pgstead.engine.resource import Attribute, Present, Recorded, Resource
from pgstead.errors import Refused
from pgstead.machine import OnChange
from pgstead.operations.planning.plan import _check_together

FILE = "file:/etc/patroni/patroni.yml"
COMMAND = "service:patroni"


def member(content: str, command: str) -> Resource:
    attributes = {
        FILE: Attribute(content, OnChange.RELOAD, "file", hidden=True),
        COMMAND: Attribute(command, OnChange.RESTART, "command", hidden=True),
    }
    return Resource("machine.postgres-1", "machine", attributes, ("etcd.main",))


def etcd(user: str, password: str) -> Resource:
    attributes = {f"user:{user}": Attribute(password, OnChange.RELOAD, "password", hidden=True)}
    return Resource("etcd.main", "etcd", attributes)


def check(password: str, content: str, command: str, *, user: str = "patroni") -> None:
    before = [etcd(user, "old"), member("old", "old")]
    known = {one.address: Recorded(one.address, one.kind, one.values) for one in before}
    seen = {one.address: Present(one.values) for one in before}
    plan = make_plan([etcd(user, password), member(content, command)], known, seen)
    _check_together(plan, logins={"patroni"})


def test_a_password_of_etcd_and_a_restart_of_its_patroni_are_refused() -> None:
    with pytest.raises(Refused, match=r"machine.postgres-1 needs a restart, and passwords in etcd"):
        check("new", "new", "new")


@pytest.mark.parametrize(
    "wanted", [("new", "new", "old"), ("old", "new", "new"), ("new", "old", "new")]
)
def test_either_alone_is_fine(wanted: tuple[str, str, str]) -> None:
    check(*wanted)


def test_the_password_of_a_user_that_patroni_does_not_log_in_as_is_no_obstacle() -> None:
    check("new", "new", "new", user="sentinel")
