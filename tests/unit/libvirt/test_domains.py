"""Defining domains."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

pytest.importorskip("libvirt")

import libvirt

from pgstead.platforms.libvirt import domains
from pgstead.platforms.libvirt.connection import Host


@pytest.mark.parametrize("is_same_daemon", [True, False])
def test_a_daemon_checks_one_definition_at_a_time(
    monkeypatch: pytest.MonkeyPatch, *, is_same_daemon: bool
) -> None:
    """A real daemon fails in only a few of a thousand starts, so this looks for the overlap."""
    both = threading.Barrier(2, timeout=0.3 if is_same_daemon else 30)

    class Connection:
        def defineXMLFlags(self, xml: str, flags: int) -> bool:  # noqa: N802 - libvirt's name
            assert flags == libvirt.VIR_DOMAIN_DEFINE_VALIDATE
            try:
                both.wait()
            except threading.BrokenBarrierError:
                return False
            return True

    monkeypatch.setattr(Host, "connection", Connection())
    uris = ("test:///one", "test:///one" if is_same_daemon else "test:///other")
    hosts = [Host(uri, uri, "default", None, None, None) for uri in uris]
    with ThreadPoolExecutor(2) as pool:
        overlapped = list(pool.map(domains.define, hosts, ["<domain/>"] * 2))
    assert overlapped == [not is_same_daemon] * 2
