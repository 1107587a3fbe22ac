"""A cluster's whole life on three hosts, from a computer without Linux's calls and programs."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest

from pgstead.waiting import wait
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, NETWORK, THREE, Lab
from support.hosts.stacks import leader_and_host, platform
from support.macos import answer, on_macos
from support.s3 import WEED, s3
from support.stack import FEW_CHECKS, LONG_STALL, Stack, assert_no_crash, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3000),  # the system may have to be made first
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def mac(lab: Lab, folder: Path) -> Iterator[Stack]:
    with (
        s3(folder / "s3", GATEWAY) as bucket,
        stack_in(folder, "t-macos", deadline=1200) as stack,
        on_macos(stack) as mac,
    ):
        mac.write(
            {"postgres": {"allowed_networks": [str(NETWORK)]}, "timings": FEW_CHECKS | LONG_STALL},
            platform=platform(lab, *THREE),
            backup={"verify": False, "repository": {"s3": bucket.settings}},
            alerts={"command": "cat"},
        )
        mac.run("doctor", code=None)
        answer(mac, "yes", "up")
        yield mac
        answer(mac, "yes", "destroy", "--delete-data")
        mac.file.unlink()


def sql(mac: Stack, statement: str) -> str:
    return mac.run("psql", "--", "-XqAtc", statement).stdout.strip()


def test_commands_that_read(mac: Stack) -> None:
    assert mac.plan() == {}
    mac.becomes_whole(300)
    assert mac.dsn("--for", "libpq").startswith("postgresql://")
    for command in ("logs postgres-1", "inspect activity", "env --to app", "alerts test"):
        mac.run(*command.split())
    mac.run("render", "--output", "rendered")


def test_a_restore_brings_rows_back(mac: Stack) -> None:
    sql(mac, "CREATE TABLE kept AS SELECT 1")
    mac.run("backup", "--full")
    mac.run("restore-point", "before")
    sql(mac, "DROP TABLE kept")
    mac.run("restore", "--to-point", "before", "--yes")
    mac.becomes_whole(300)
    assert sql(mac, "TABLE kept") == "1"


def test_the_console_shows_the_cluster(mac: Stack) -> None:
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor())
    console = mac.start("console", "--port", "0", "--measure-writes")
    try:
        assert console.stdout
        url = console.stdout.readline().strip()
        browser.open(url).close()

        def shows_members() -> bool:
            with browser.open(url.partition("?")[0]) as page:
                return bool(re.search(rb'class="machine \w+ leads', page.read()))

        wait(shows_members, deadline=120, what="the console", interval=(1, 2))
    finally:
        console.terminate()
        assert_no_crash(console.communicate(timeout=120)[1])


def test_a_sentinel_watches(mac: Stack) -> None:
    leads, sentinel = f"{mac.leader()} leads", mac.start("sentinel")
    try:
        wait(
            lambda: leads in mac.run("sentinel", "--events").stdout,
            deadline=120,
            what="the sentinel",
            interval=(1, 2),
        )
    finally:
        sentinel.send_signal(signal.SIGINT)
        assert_no_crash(sentinel.communicate(timeout=120)[1])


def test_a_drill_loses_no_row(mac: Stack) -> None:
    limit = ("--assert", "write_outage <= 50s")
    (report,) = mac.json("drill", "--yes", "--fault", "leader-dead", *limit)["rounds"]
    assert (report["rows"]["lost"]["count"], report["rivals"]) == (0, False)


def test_a_host_is_rebooted(lab: Lab, mac: Stack) -> None:
    mac.becomes_whole(300)
    _, host = leader_and_host(lab, mac)
    boot = host.boot_id
    mac.run("maintenance", host.name, "--reboot", "--yes")
    assert host.boot_id != boot
