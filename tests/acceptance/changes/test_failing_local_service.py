"""On this computer too, a service that keeps failing is named with its reason."""

import re

import pytest

from pgstead.waiting import wait
from support.processes import those
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


def test_status_says_why_haproxy_does_not_start(stack: Stack) -> None:
    file = stack.machine("load-balancer-1") / "etc/haproxy/haproxy.cfg"
    text = file.read_text()
    file.write_text(f"{text}  no-such-keyword\n")
    try:
        for process in those(stack.processes(), lambda one: one.name() == "haproxy"):
            process.kill()
        words = r"load-balancer-1: does not answer.* \(haproxy has failed with exit code 1,"
        words += r" restarted \d+ times?: \[ALERT\].*no-such-keyword.*; see `pgstead logs"
        wait(
            lambda: any(re.match(words, one) for one in stack.status()["problems"]),
            deadline=120,
            what="the reason",
            error=lambda: str(stack.status()["problems"]),
        )
    finally:
        file.write_text(text)
    stack.becomes_whole(120)
    assert "the versions on" not in str(stack.status()["notices"])
