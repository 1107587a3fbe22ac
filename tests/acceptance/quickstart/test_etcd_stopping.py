"""An etcd member that pgstead stops gives no answer that makes Patroni's leader step down."""

import json
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection

import pytest

from pgstead.clients.etcd import THROUGH_GATEWAY
from pgstead.clients.tls import client_context
from support.ledger import writing
from support.members import mains, members
from support.stack import Stack
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.exhaustive]

THREE = ("etcd-1", "etcd-2", "etcd-3")


@contextmanager
def renewing(stack: Stack) -> Iterator[None]:
    """Renew a lease at each member without a pause; an error must be one that Patroni retries."""
    etcd, ended = members(stack).etcd, threading.Event()
    body = json.dumps({"ID": etcd.call("/v3/lease/grant", {"TTL": 600})["ID"]})
    headers = {**THROUGH_GATEWAY, "Authorization": etcd.token.text or ""}

    def renew(place: tuple[str, int]) -> dict[int, bytes]:
        answers = {}
        connection = HTTPSConnection(*place, context=client_context(etcd.tls), timeout=30)
        with closing(connection), suppress(OSError, HTTPException):
            connection.connect()
            # As with Patroni, the body follows 40 ms after the headers: a request is always open.
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)
            while not ended.is_set():
                connection.request("POST", "/v3/lease/keepalive", body, headers)
                with connection.getresponse() as answer:
                    answers[answer.status] = answer.read()
        return answers

    with ThreadPoolExecutor(len(THREE)) as pool:
        results = pool.map(renew, etcd.endpoints)
        try:
            yield
        finally:
            ended.set()
    for answers in results:
        assert answers.keys() - {HTTPStatus.SERVICE_UNAVAILABLE} == {HTTPStatus.OK}, answers


@pytest.mark.timeout(600)
def test_etcd_members_restart_stop_and_leave_and_no_write_fails(stack: Stack) -> None:
    up_restarts_all_members(stack)
    a_leader_that_is_stopped_hands_over(stack)
    members_leave(stack)
    stack.destroy()  # other tests need three members, and no data of former ones
    stack.file.unlink()


def up_restarts_all_members(stack: Stack) -> None:
    before = {name: mains(stack, name, "etcd") for name in THREE}
    with writing(stack.dsn()) as ledger, renewing(stack):
        edit(stack, etcd={"space_quota": 1 << 30})
        stack.up()
    assert ledger.errors == []
    assert all(mains(stack, name, "etcd") != before[name] for name in THREE)
    assert stack.plan() == {}


def a_leader_that_is_stopped_hands_over(stack: Stack) -> None:
    found = stack.status()["members"]
    (leader,) = (one["machine"] for one in found if one["role"] == "etcd leader")
    log = stack.machine(leader) / "log/etcd.log"
    before = log.stat().st_size
    with writing(stack.dsn()) as ledger, renewing(stack):
        stack.run("stop", str(stack.file), leader, "--yes")
        assert not mains(stack, leader, "etcd")
        stack.run("start", str(stack.file), leader)
    assert ledger.errors == []
    assert b"leadership transfer finished" in log.read_bytes()[before:]


def members_leave(stack: Stack) -> None:
    with writing(stack.dsn()) as ledger, renewing(stack):
        edit(stack, etcd={"members": 1})
        stack.up()
    assert ledger.errors == []
