"""A host loses all that it had, and `up` sets its members up again."""

from __future__ import annotations

import pytest

from support.hosts.lab import Lab
from support.hosts.stacks import SPARE, editing, platform
from support.ledger import writing
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


def test_a_host_that_was_reinstalled_gets_its_members_back(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn("--with-password")) as ledger:
        ledger.goes_on()
        lab.hosts["db2"].reinstall()
        missing = {f"machine.{kind}-2" for kind in ("etcd", "postgres", "load-balancer")}
        assert missing <= set(stack.plan())
        stack.up()
        stack.becomes_whole(300)
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_a_host_is_replaced_by_another(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn("--with-password")) as ledger:
        ledger.goes_on()
        lab.hosts["db3"].power_off()
        with editing(stack) as document:
            document["platform"] |= platform(lab, "db1", "db2", SPARE)
        stack.up()
        stack.becomes_whole(300)
    assert stack.plan() == {}
    addresses = {member["machine"]: member["address"] for member in stack.status()["members"]}
    assert addresses["postgres-3"] == f"{lab.hosts[SPARE].address}:5432"
