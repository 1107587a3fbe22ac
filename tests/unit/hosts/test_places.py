"""Machines beside others on a host: which host, and where on it."""

from __future__ import annotations

import pytest

from pgstead.errors import PlatformError
from pgstead.platforms.hosts.placement import kind, place
from pgstead.platforms.hosts.places import Places
from support.machines import CONFIGURATION, machine

PLACES = Places("shop", "thing-1", postgresql="15")
HOSTS = ("10.0.0.11", "10.0.0.12", "10.0.0.13")


def test_everything_is_below_one_folder_or_has_a_name_of_its_own() -> None:
    there = PLACES.machine_there(machine())
    software = there.software
    assert PLACES.of(CONFIGURATION) == "/var/lib/pgstead/shop/thing-1/etc/thing/thing.conf"
    places = [one.path for one in software.files] + [one.path for one in software.directories]
    assert all(
        one.startswith(("/var/lib/pgstead/shop/thing-1/", "/run/pgstead/")) for one in places
    )
    (service,) = software.services
    assert service.name == "pgstead_shop_thing-1_thing"
    assert {one.service for one in software.files} == {service.name}
    assert service.command[2] == PLACES.of(CONFIGURATION)
    assert "programs: /usr/lib/postgresql/15/bin\n" in software.files[0].content


@pytest.mark.parametrize(
    "key",
    [
        "file:/etc/thing/thing.conf",
        "mode:/run/thing",
        "directory:/var/lib/thing/data",
        "setup:/opt/thing/bin/thing",
        "service:thing",
        "running:thing",
        "package:postgresql-15",
    ],
)
def test_keys_lead_to_the_host_and_back(key: str) -> None:
    there = PLACES.key_there(key)
    assert PLACES.key_there(there) == there
    assert PLACES.key_inside(there) == key


def test_a_long_name_leaves_room_for_sockets() -> None:
    places = Places("s" * 40, "m" * 60)
    assert len(places.of("/run/postgresql/.s.PGSQL.5432")) <= 107
    assert places.inside(places.of("/run/postgresql")) == "/run/postgresql"


def kinds(*names: str) -> dict[str, str]:
    return {name: kind(name.rstrip("-123456789").replace("etcd", "etcd-server")) for name in names}


def test_members_of_one_kind_are_on_different_hosts() -> None:
    names = [f"{each}-{number}" for each in ("etcd", "load-balancer") for number in (1, 2, 3)]
    found = place(names, {}, HOSTS, kinds(*names))
    assert [found[f"etcd-{number}"] for number in (1, 2, 3)] == list(HOSTS)
    assert [found[f"load-balancer-{number}"] for number in (1, 2, 3)] == list(HOSTS)


def test_a_new_member_gets_the_host_that_has_none() -> None:
    names = ("etcd-1", "etcd-2", "etcd-3")
    taken = {"etcd-1": HOSTS[0], "etcd-3": HOSTS[2]}
    assert place(["etcd-2"], taken, HOSTS, kinds(*names)) == {"etcd-2": HOSTS[1]}


def test_too_few_hosts_are_refused() -> None:
    names = ("etcd-1", "etcd-2", "etcd-3")
    with pytest.raises(PlatformError, match="no host for etcd-3: each of the 2 hosts has an etcd"):
        place(names, {}, HOSTS[:2], kinds(*names))


def test_a_drop_in_lies_beside_the_unit_that_its_service_has_on_the_host() -> None:
    path = "/etc/systemd/system/patroni.service.d/one.conf"
    place = PLACES.of(path)
    assert place == "/etc/systemd/system/pgstead_shop_thing-1_patroni.service.d/one.conf"
    assert (PLACES.of(place), PLACES.inside(place)) == (place, path)
