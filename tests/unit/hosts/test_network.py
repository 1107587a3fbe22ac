"""Which addresses hosts get from the stack file, from DNS and from the state."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pytest
from pydantic import ValidationError

from pgstead.errors import PlatformError, Unreachable
from pgstead.platforms.hosts.network import HostAddresses, Network, Survey, _usable
from pgstead.spec.hosts import HostsPlatform

ONE, TWO = "db1.example.org", "db2.example.org"
OWN = {
    "db1": ["127.0.0.1", "10.0.0.11", "10.1.0.11", "2001:db8::11", "fe80::1"],
    "db2": ["127.0.0.1", "10.0.0.12", "10.1.0.12", "2001:db8::12"],
}
RECORDED = {"host": "db1", "address": "10.0.0.11", "dns_name": ONE}

Records = Mapping[str, Sequence[str]]


def network(
    hosts: Mapping[str, Any],
    on_hosts: Records | None = None,
    here: Records | None = None,
    places: Sequence[Mapping[str, str]] = (),
    own: Records = OWN,
) -> Network:
    """Without `on_hosts`, nobody may be asked; this computer resolves as they do by default."""

    def ask(names: Sequence[str]) -> Survey:
        assert on_hosts is not None
        return Survey(
            {host: _usable(found) for host, found in own.items()},
            {name: _usable(on_hosts.get(name, ())) for name in names},
            {name: _usable((on_hosts if here is None else here).get(name, ())) for name in names},
            {host: Unreachable(f"{host} is down") for host in hosts if host not in own},
        )

    return Network(HostsPlatform.model_validate({"hosts": hosts}).hosts, lambda: places, ask)


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("2001:DB8:0:0::0011", "2001:db8::11"),
        ("::ffff:10.0.0.11", "10.0.0.11"),
        ("DB1.Example.org.", ONE),
        ("db1", "db1"),
    ],
)
def test_an_address_has_one_spelling(written: str, read: str) -> None:
    assert HostsPlatform.model_validate({"hosts": {"db1": written}}).hosts["db1"].address == read


@pytest.mark.parametrize(
    ("hosts", "words"),
    [
        *(
            ({"a": one}, "must be an IP address or a DNS name")
            for one in ("10.0.0.300", "10.0.0.1:22", "[::1]", "-oProxyCommand", "a b", "*.a", "")
        ),
        ({"a": "fe80::1%eth0"}, "link-local"),
        ({"a": "::"}, "not an address that a host can have"),
        ({"a": "2001:db8::1", "b": "2001:db8:0::1"}, "another host has the address 2001:db8::1"),
        ({"a": "10.0.0.1", "b": "2001:db8::1"}, "use IPv4 or IPv6 for all hosts"),
        ({"a": {"address": ONE, "private_address": "10.1.0.1"}, "b": TWO}, "needs a private_add"),
        ({"a": {"address": ONE, "private_address": ONE}}, "leave out private_address"),
    ],
)
def test_wrong_addresses_are_named(hosts: dict[str, Any], words: str) -> None:
    with pytest.raises(ValidationError, match=words):
        HostsPlatform.model_validate({"hosts": hosts})


def test_addresses_and_recorded_names_need_no_dns() -> None:
    known = network({"db1": ONE, "db2": "10.0.0.12"}, places=[RECORDED])
    assert list(known) == ["10.0.0.11", "10.0.0.12"]
    assert known.at("10.0.0.11") == HostAddresses("10.0.0.11", None, ONE)
    assert "10.0.0.13" not in known


@pytest.mark.parametrize(
    ("on_hosts", "here", "address"),
    [
        (["127.0.1.1", "10.0.0.11"], [], "10.0.0.11"),
        (["127.0.1.1"], ["10.0.0.11"], "10.0.0.11"),
        (["10.0.0.11"], ["127.0.1.1"], "10.0.0.11"),
        (["10.0.0.11", "10.0.0.99"], ["10.0.0.11"], "10.0.0.11"),
        (["10.0.0.11", "2001:db8::11"], [], "10.0.0.11"),
        (["2001:db8::11"], ["2001:db8::11"], "2001:db8::11"),
    ],
)
def test_a_name_gives_the_address_that_its_host_has(
    on_hosts: list[str], here: list[str], address: str
) -> None:
    assert list(network({"db1": ONE}, {ONE: on_hosts}, {ONE: here})) == [address]


def test_hosts_take_the_version_of_ip_that_all_have() -> None:
    records = {ONE: ["10.0.0.11", "2001:db8::11"], TWO: ["2001:db8::12"]}
    assert list(network({"db1": ONE, "db2": TWO}, records)) == ["2001:db8::11", "2001:db8::12"]
    with pytest.raises(PlatformError, match="the other hosts use IPv6"):
        list(network({"db1": ONE, "db2": TWO}, {**records, ONE: ["10.0.0.11"]}))


def test_a_name_that_the_hosts_resolve_to_the_private_address_is_the_other_for_clients() -> None:
    hosts = {"db1": {"address": ONE, "private_address": "10.1.0.11"}}
    found = network(hosts, {ONE: ["10.1.0.11"]}, {ONE: ["10.0.0.11"]}).of("db1")
    assert found == HostAddresses("10.0.0.11", "10.1.0.11", ONE)


@pytest.mark.parametrize(
    ("on_hosts", "here", "words"),
    [
        (["127.0.1.1"], [], "resolves to no usable address; the host has 10.0.0.11, 10.1.0.11"),
        (["10.0.0.12"], ["10.0.0.12"], "resolves to 10.0.0.12; the host has"),
        (["10.1.0.11"], ["10.0.0.11"], "the host has several of these"),
        (["10.0.0.11"], ["203.0.113.1"], "10.0.0.11 on the hosts, and to 203.0.113.1 on this"),
    ],
)
def test_a_name_without_one_clear_address_is_an_error(
    on_hosts: list[str], here: list[str], words: str
) -> None:
    with pytest.raises(PlatformError, match=words):
        network({"db1": ONE}, {ONE: on_hosts}, {ONE: here}).of("db1")


def test_one_host_under_two_names_is_an_error() -> None:
    same = {"db1": OWN["db1"], "db2": OWN["db1"]}
    with pytest.raises(PlatformError, match="host db1 has that address as well"):
        list(network({"db1": "10.0.0.11", "db2": TWO}, {TWO: ["10.0.0.11"]}, own=same))


def test_a_new_host_that_is_down_hides_none_of_the_others() -> None:
    known = network({"db2": TWO, "db1": ONE}, {}, places=[RECORDED], own={"db1": OWN["db1"]})
    assert (known.host_at("10.0.0.11"), known.host_at("127.0.0.1")) == ("db1", None)
    with pytest.raises(Unreachable, match="db2 is down"):
        known.of("db2")


@pytest.mark.parametrize(
    ("written", "on_hosts", "here", "own", "words"),
    [
        (ONE, [], [], OWN, None),
        (ONE, [], [], {}, None),
        (ONE, ["10.0.0.11"], ["203.0.113.1"], OWN, None),
        (TWO, ["10.0.0.11"], [], OWN, None),
        (TWO, [], [], OWN, "resolves to no usable address"),
        (ONE, ["10.0.0.12"], ["10.0.0.12"], {}, "resolves to 10.0.0.12"),
        (ONE, [], ["10.0.0.12"], {"db1": OWN["db2"]}, "ssh now leads to a host that has 10.0.0.12"),
    ],
)
def test_dns_never_moves_a_machine(
    written: str, on_hosts: list[str], here: list[str], own: Records, words: str | None
) -> None:
    known = network({"db1": written}, {written: on_hosts}, {written: here}, [RECORDED], own)
    assert list(known) == ["10.0.0.11"]
    assert [str(words) in one for one in known.refusals("db1")] == [True] * bool(words)


@pytest.mark.parametrize(
    ("before", "after"), [(None, "10.1.0.11"), ("10.1.0.11", None), ("10.1.0.11", "10.2.0.11")]
)
def test_a_host_with_machines_keeps_its_private_address(
    before: str | None, after: str | None
) -> None:
    place = {**RECORDED, **({"private_address": before} if before else {})}
    known = network({"db1": {"address": "10.0.0.11", "private_address": after}}, places=[place])
    assert known.of("db1").private_address == before
    (refusal,) = known.refusals("db1")
    assert f"cannot change from {before or 'none'} to {after or 'none'}" in refusal
