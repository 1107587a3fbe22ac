"""Which modules get an internal certificate authority, and who is warned instead."""

from collections.abc import Callable
from typing import Any

import pytest

from pgstead.modules.build import Blueprint
from support.materials import FakeMaterials

Tree = dict[str, Any]
Build = Callable[..., Blueprint]

OWN = {"key": "-----BEGIN PRIVATE KEY-----", "certificate": "-----BEGIN CERTIFICATE-----\nown"}
BY_CERTIFICATE = [{"by": "certificate"}]


def internal(materials: FakeMaterials) -> set[str]:
    return {name for name, one in materials.asked.items() if one.authority.endswith("/internal")}


def warned(made: Blueprint) -> bool:
    return any("with which roles log in also open" in warning for warning in made.warnings)


def test_every_client_of_a_whole_cluster_has_it_however_it_names_the_authority(
    build_all: Build, etcd: Tree, patroni: Tree, balancer: Tree
) -> None:
    del balancer["ca"]
    client = {"ca_key": OWN["key"], "ca_certificate": OWN["certificate"]}
    balancer["haproxy"]["patroni_client"] = client
    patroni["postgres"]["access"] = BY_CERTIFICATE
    materials = FakeMaterials()
    modules = {"e": etcd, "p": patroni, "l": balancer}
    made = build_all(modules, materials=materials, certificate_authorities={"ca": OWN})
    assert materials.asked.keys() - internal(materials) == {"p/server", "l/server"}
    assert not warned(made)


@pytest.mark.parametrize(
    "login", [{"access": BY_CERTIFICATE}, {"pg_hba": ["hostssl all all 10.0.0.0/8 cert"]}, {}]
)
def test_with_an_etcd_elsewhere_there_is_none(build_all: Build, patroni: Tree, login: Tree) -> None:
    patroni["postgres"] |= login
    materials = FakeMaterials()
    assert warned(build_all({"p": patroni}, materials=materials)) == bool(login)
    assert not internal(materials)


def test_an_etcd_without_patroni_keeps_its_users_clients(
    build_all: Build, etcd: Tree, server: Tree
) -> None:
    materials = FakeMaterials()
    made = build_all({"e": etcd, "s": {**server, "access": BY_CERTIFICATE}}, materials=materials)
    assert warned(made)
    assert not internal(materials)


def test_members_with_certificates_of_the_users_own_keep_their_authority(
    build_all: Build, etcd: Tree, patroni: Tree
) -> None:
    other = {key: value for key, value in etcd.items() if key != "ca"}
    tls = {"ca_cert": OWN["certificate"], "server_cert": "made", "server_key": "by hand"}
    other |= {"name": "etcd-2", "ip": "10.1.0.2", "tls": tls}
    other["cluster"] = {**etcd["cluster"], "is_initializing": False}
    materials = FakeMaterials()
    modules = {"e": etcd, "f": other, "p": patroni}
    build_all(modules, materials=materials, certificate_authorities={"ca": OWN})
    assert not internal(materials)


def test_etcd_keeps_it_when_patroni_is_removed(build_all: Build, etcd: Tree, patroni: Tree) -> None:
    materials = FakeMaterials()
    build_all({"e": etcd, "p": patroni}, materials=materials)
    materials.asked.clear()
    build_all({"e": etcd}, materials=materials)
    assert "e/server" in internal(materials)
