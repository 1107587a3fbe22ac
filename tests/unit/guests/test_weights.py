"""The services' shares of a busy processor."""

from __future__ import annotations

from dataclasses import replace

from pgstead.machine import Machine, OnChange, Service
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.weights import DROP_IN, LOGINS
from pgstead.platforms.guests import attributes
from pgstead.platforms.hosts.places import Places
from pgstead.platforms.software import Actions, actions
from support.machines import machine


def member() -> Machine:
    plain = machine()
    services = tuple(Service(name, ("true",)) for name in ("patroni", "agent", "metrics"))
    return replace(plain, software=replace(plain.software, services=services))


def test_a_running_machine_gets_weights_without_a_restart_or_a_replacement() -> None:
    now = conventional(member())
    files = tuple(file for file in now.software.files if not file.path.endswith(DROP_IN))
    before = replace(now, software=replace(now.software, files=files))
    old, new = (attributes.inside(each, str, sees_inside=True) for each in (before, now))
    changed = {key: new[key].on_change for key in new if new[key] != old.get(key)}
    assert set(changed.values()) == {OnChange.RELOAD}
    units = (f"/etc/systemd/system/{name}.service.d/{DROP_IN}" for name in ("patroni", "agent"))
    assert actions(now.software, changed) == Actions(push=(*units, LOGINS))
    old, new = (attributes.inside(each, str, sees_inside=False) for each in (before, now))
    assert old == new


def test_machines_on_one_host_have_their_own_weights() -> None:
    places = Places("shop", "pg-1")
    files = places.machine_there(member()).software.files
    weights = {
        file.path.removeprefix("/etc/systemd/system/"): file.content.split()[-1]
        for file in files
        if "CPUWeight" in file.content
    }
    assert weights == {
        f"pgstead_shop_pg-1_patroni.service.d/{DROP_IN}": "CPUWeight=500",
        f"pgstead_shop_pg-1_agent.service.d/{DROP_IN}": "CPUWeight=200",
        "user.slice.d/10-pgstead-pgstead_shop_pg-1_weight.conf": "CPUWeight=20",
    }
    there = places.of(LOGINS)
    assert (places.of(there), places.inside(there)) == (there, LOGINS)
