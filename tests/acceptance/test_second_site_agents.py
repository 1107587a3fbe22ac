"""A second site on three hosts that nobody watches: its agents, its virtual address, its alerts."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgstead.waiting import wait
from support.backups import SLOWLY, backed_up, catalog
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, Lab
from support.sites import arrives, ask, following, platform, two_stacks
from support.stack import FEW_CHECKS, LONG_STALL, Stack
from support.webhook import Hook, webhook

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3000)]

VIRTUAL = "10.99.0.100"
TIMINGS = FEW_CHECKS | LONG_STALL
ONE = {"members": 1}
ALONE = {"postgres": ONE | {"synchronous": False}, "etcd": ONE, "load_balancer": ONE}
THREE = {"postgres": {"members": 3}, "load_balancer": {"virtual_ip": VIRTUAL}}


def test_a_second_site_by_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        hosts(dict.fromkeys(("a1", "b1", "b2", "b3"), "bookworm")) as lab,
        lab.inside(),
        webhook(GATEWAY) as hook,
        two_stacks(tmp_path, "t-site", deadline=1200) as (first, second),
    ):
        monkeypatch.setenv("HOME", str(first.folder / "home"))
        alerts = {"webhook": hook.url}
        backup = {"verify": False, "repository": {"folder": "/srv/backups"}}
        lab.hosts["a1"].run("install", "-d", "-m", "777", "/srv/backups")
        alone, three = (one | {"timings": TIMINGS} for one in (ALONE, THREE))
        first.write(alone, platform=platform(lab, "a1"), alerts=alerts, backup=backup)
        first.up()
        ask(first, "create table orders (id int)")
        there = platform(lab, "b1", "b2", "b3")
        second.write(following(first, three), platform=there, alerts=alerts)
        second.up()
        arrives(first, second, 1)
        it_is_well(lab, first, second)
        it_outlives_its_standby_leader(lab, first, second)
        it_tells_of_the_lost_site(lab, first, second, hook)
        the_lost_site_is_closed_until_it_follows(lab, first, second)


def read(stack: Stack, text: str) -> str:
    return stack.run("psql", str(stack.file), "--", "-XqAtc", text, code=None).stdout.strip()


def it_is_well(lab: Lab, first: Stack, second: Stack) -> None:
    backed_up(first)
    second.becomes_whole()
    assert second.status()["fast_failover"] == [
        "no fast failover: the cluster follows another site"
    ]
    assert f"@{VIRTUAL}:" in second.dsn()
    assert read(second, "select count(*) from orders") == "1"
    assert "standby leader" in lab.hosts["b1"].run("pgstead-host", "status").stdout


def it_outlives_its_standby_leader(lab: Lab, first: Stack, second: Stack) -> None:
    leader = next(name for name, role in second.roles().items() if role == "standby leader")
    host = lab.hosts[f"b{leader[-1]}"]
    host.power_off()
    ask(first, "insert into orders values (2)")
    wait(
        lambda: read(second, "select count(*), pg_is_in_recovery() from orders") == "2|t",
        deadline=180,
        what="another standby leader behind the virtual address",
        interval=SLOWLY,
    )
    host.power_on()
    second.becomes_whole(300)


def it_tells_of_the_lost_site(lab: Lab, first: Stack, second: Stack, hook: Hook) -> None:
    lab.hosts["a1"].power_off()
    lost = f"{second.name} no longer follows {first.name}"
    wait(lambda: lost in str(hook.posted), deadline=400, what="the alert", interval=SLOWLY)
    assert "synchronous standby" not in str(hook.posted)
    assert read(second, "select pg_is_in_recovery()") == "t"


def the_lost_site_is_closed_until_it_follows(lab: Lab, first: Stack, second: Stack) -> None:
    second.run("promote", str(second.file), "--yes", "--accept-loss")
    lab.hosts["a1"].power_on()
    wait(
        lambda: all("is closed to applications" in str(one.status()) for one in (second, first)),
        deadline=300,
        what="both sites to name the other",
        interval=SLOWLY,
    )
    assert read(first, "select 1") == ""
    second.run("promote", str(second.file), "--yes", "--discard", first.name)
    arrives(second, first, 3)
    second.run("psql", str(second.file), "--admin", "--", "-c", "select pg_switch_wal()")
    first.becomes_whole(300)
    found = "ls /srv/backups/*/*/archive/*/*/*/ | grep -v ^00000001 | grep -q '^.\\{24\\}-'"
    wait(
        lambda: "yes" in lab.hosts["a1"].run("sh", "-c", f"{found} && echo yes; true").stdout,
        deadline=180,
        what="the standby leader to archive the other site's WAL",
        interval=SLOWLY,
    )
    assert catalog(first)["holes"] == []
