"""Which load balancer is asked for whose metrics."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from pgstead.errors import SpecError
from pgstead.machine import Machine, Software
from pgstead.membership import LoadBalancer, TlsClient
from pgstead.operations.monitoring.metrics import pages

TLS = TlsClient("ca", "certificate", "key")
PAGES = ("patroni/a", "postgres/a", "patroni/b", "postgres/b", "patroni/c", "postgres/c", "etcd/x")


def session(*ports: int | None) -> Any:
    """A stack with a load balancer for each port, which is None for one without metrics."""
    members = [
        LoadBalancer(f"lb-{at}", f"127.9.0.{at}", TLS, metrics_port=port, metrics_pages=PAGES)
        for at, port in enumerate(ports, 1)
    ]
    machines = [Machine(one.name, one.name, one.address, Software(), one) for one in members]
    return cast(
        "Any", SimpleNamespace(machines=machines, stack=SimpleNamespace(name="shop"), file="f")
    )


def test_servers_are_asked_through_different_load_balancers() -> None:
    """On hosts, each through the one beside it, so that a host that is down hides no other."""
    found = {(one.job, one.instance): one.balancer.name for one in pages(session(8405, 8405, 8405))}
    assert found == {
        **{("haproxy", f"lb-{at}"): f"lb-{at}" for at in (1, 2, 3)},
        **{(job, "a"): "lb-1" for job in ("patroni", "postgres")},
        **{(job, "b"): "lb-2" for job in ("patroni", "postgres")},
        **{(job, "c"): "lb-3" for job in ("patroni", "postgres")},
        ("etcd", "x"): "lb-1",
    }


def test_one_load_balancer_serves_all() -> None:
    found = pages(session(8405))
    assert [one.path for one in found] == ["/haproxy", *(f"/{page}" for page in PAGES)]


def test_a_stack_without_metrics_is_told_how_to_get_them() -> None:
    with pytest.raises(SpecError, match="the stack shop serves no metrics") as raised:
        pages(session(None))
    assert "add `metrics: {}` to cluster.load_balancer" in (raised.value.hint or "")
