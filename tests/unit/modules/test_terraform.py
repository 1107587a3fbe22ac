"""What is copied from Terraform: the Patroni module's two forms, `source`, and `locals`."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.certificates import make_authority
from pgstead.errors import SpecError
from pgstead.machine import File, Machine, OnChange, path
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import Blueprint, build
from pgstead.operations.planning.validate import validate
from pgstead.spec import from_tree, loads
from support.materials import FakeMaterials
from support.seed_variables import CASES, ETCD_CA, variables_of

Tree = dict[str, Any]
Build = Callable[..., Blueprint]

GUEST = {
    "source": "kvm-patroni-server",
    "volume_id": "/pool/os",
    "libvirt_networks": [{"network_name": "default", "ip": "10.1.0.5"}],
    "cloud_init_volume_pool": "default",
    "ssh_admin_public_key": "ssh-ed25519 AAAA",
}
OLD = {
    "postgres": {
        "ca": "ca",
        "certificate": {
            "domains": ["db.local"],
            "extra_ips": ["10.1.0.9"],
            "organization": "Ours",
            "validity_period": 5000,
            "early_renewal_period": 50,
        },
    },
    "patroni": {"synchronous_node_count": 2},
}
NEW = {
    "ca": "ca",
    "certificate_names": ["db.local", "10.1.0.9"],
    "organization": "Ours",
    "certificate_validity_period": 5000,
    "certificate_early_renewal_period": 50,
    "patroni": {"synchronous_settings": {"synchronous_node_count": 2}},
}
KEY = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n"
URL = "git::https://user:hunter2@example.org/kvm-postgres-server.git"


def merged(*trees: Tree) -> Tree:
    found: Tree = {}
    for tree in trees:
        for key, value in tree.items():
            is_both = isinstance(value, dict) and isinstance(found.get(key), dict)
            found[key] = merged(found[key], value) if is_both else deepcopy(value)
    return found


@pytest.fixture
def member(patroni: Tree) -> Tree:
    return merged({key: one for key, one in patroni.items() if key != "ca"}, GUEST)


def refusal(build_all: Build, **modules: Tree) -> SpecError:
    with pytest.raises(SpecError) as caught:
        build_all(modules, platform="libvirt")
    return caught.value


def test_both_forms_give_the_same_machine(build_all: Build, member: Tree, etcd: Tree) -> None:
    """Beside an etcd of its authority, which then has an internal one."""
    old, new, both = (
        build_all({"etcd": etcd, "it": merged(member, *forms)}, platform="libvirt").machines
        for forms in ([OLD], [NEW], [OLD, NEW])
    )
    assert old == new == both
    assert "internal-ca.crt" in _tls(old[1])


@pytest.mark.parametrize(
    ("other", "words"),
    [
        ({"ca": "other"}, "postgres.ca: is another name of ca, but differs"),
        ({"organization": "pgstead"}, "postgres.certificate.organization: is another name of"),
        ({"certificate_validity_period": 6000}, "postgres.certificate.validity_period: is"),
        ({"certificate_early_renewal_period": 6}, "postgres.certificate.early_renewal_period: is"),
        (
            {"patroni": {"synchronous_settings": {"synchronous_node_count": 1}}},
            "patroni.synchronous_node_count: is another name of patroni.synchronous_settings.",
        ),
        ({"postgres": {"server_key": "A"}}, "`postgres.ca` issues the certificates: leave out"),
        ({"postgres": {"certificate": {"extra_ips": ["db"]}}}, "extra_ips[0]: must be an IPv4"),
        ({"etcd": {"ca_cert": "/opt/ca.crt"}}, "etcd.ca_cert: must be a certificate in PEM"),
        ({"etcd": {"ca_cert": ETCD_CA[:200]}}, "etcd.ca_cert: must be a certificate in PEM"),
        ({"etcd": {"ca_cert": f"{ETCD_CA}\n{KEY}"}}, "etcd.ca_cert: must be a certificate in PEM"),
    ],
)
def test_an_error_names_the_variable_as_it_is_written(
    build_all: Build, member: Tree, other: Tree, words: str
) -> None:
    assert words in refusal(build_all, it=merged(member, OLD, other)).message


@pytest.mark.parametrize("is_named", [True, False], ids=["unknown name", "key of another"])
def test_a_bad_authority_is_refused_at_its_line(
    tmp_path: Path, member: Tree, *, is_named: bool
) -> None:
    one, other = make_authority("one", "test"), make_authority("other", "test")
    ca = "unknown" if is_named else {"certificate": one.certificate, "key": other.key}
    modules = {"it": merged(member, {"postgres": {"ca": ca}})}
    text = yaml.safe_dump({"name": "a", "platform": {"kind": "libvirt"}, "modules": modules})
    (tmp_path / "stack.yaml").write_text(text)
    line = text[: text.index("      ca:")].count("\n") + 1
    with pytest.raises(SpecError, match=rf"stack.yaml:{line}: modules\.it\.postgres\.ca: "):
        validate(tmp_path / "stack.yaml")


def test_a_key_in_place_of_an_authority_is_not_shown(build_all: Build, member: Tree) -> None:
    cloud = {"source": "openstack-etcd-server", **variables_of(CASES["openstack-etcd-server"][0])}
    for module in (
        merged(member, {"ca": KEY}),
        merged(member, {"postgres": {"ca": KEY}}),
        merged(cloud, {"ca": KEY}),
    ):
        error = refusal(build_all, it=module)
        assert "ca: takes the name of an authority" in error.message
        assert "hunter2" not in f"{error.message} {error.hint}"


def test_settings_of_a_certificate_that_is_given_are_refused(build_all: Build) -> None:
    given = variables_of(CASES["kvm-patroni-server"][-1])
    idle = {"source": "kvm-patroni-server", "postgres": {"certificate": {"domains": ["a"]}}}
    assert "certificate: needs postgres.ca" in refusal(build_all, it=merged(given, idle)).message


def test_members_agree_across_the_forms(build_all: Build, member: Tree) -> None:
    second = {"name": "two", "libvirt_networks": [{"network_name": "default", "ip": "10.1.0.6"}]}
    first = merged(member, OLD)
    build_all({"a": first, "b": merged(member, NEW, second)}, platform="libvirt")
    fewer = merged(first, second, {"patroni": {"synchronous_node_count": 1}})
    assert "differs from modules.a" in refusal(build_all, a=first, b=fewer).message


# -- an etcd of another authority


def _tls(machine: Machine) -> dict[str, File]:
    files = machine.software.files
    return {one.path.rpartition("/")[2]: one for one in files if "/patroni/tls/" in one.path}


def _trusted_for_etcd(machine: Machine) -> File:
    files = {path(one.path): one for one in machine.software.files}
    return files[yaml.safe_load(files[path("/etc/patroni/patroni.yml")].content)["etcd3"]["cacert"]]


def _changed(variables: Tree, before: Machine | None = None) -> Machine:
    """The machine, where `before` is the one that runs."""
    tree = {"name": "a", "certificate_authorities": {"ca": {}}, "modules": {"it": variables}}
    recorded = {f"file:{one.path}": "" for one in (before.software.files if before else ())}
    context = Context(Facts("local"), FakeMaterials(), recorded_values=lambda _: recorded)
    stack = from_tree({**tree, "platform": {"kind": "local"}}, folder=Path("/nowhere"), environ={})
    return build(stack, context).machines[0]


def test_the_authority_of_etcd_verifies_nothing_else(patroni: Tree) -> None:
    machine = _changed(merged(patroni, {"etcd": {"ca_cert": ETCD_CA}}))
    assert _trusted_for_etcd(machine).content == f"{ETCD_CA}\n"
    assert [name for name, one in _tls(machine).items() if ETCD_CA in one.content] == [
        "etcd-ca.crt"
    ]


def test_a_running_patroni_never_loses_the_file_that_it_checks_etcd_with(patroni: Tree) -> None:
    """It reads that file again, but takes another path only when it starts."""
    apart = merged(patroni, {"etcd": {"ca_cert": ETCD_CA}})
    plain = _changed(patroni)
    added = _changed(apart, before=plain)
    assert _trusted_for_etcd(added).on_change is OnChange.RESTART
    assert _trusted_for_etcd(_changed(apart, before=added)).on_change is OnChange.RELOAD
    left_out = _trusted_for_etcd(_changed(patroni, before=added))
    assert left_out.path == _trusted_for_etcd(added).path
    assert left_out.content == _trusted_for_etcd(plain).content


def test_the_stacks_own_etcd_stays_trusted(build_all: Build, etcd: Tree, patroni: Tree) -> None:
    modules = {"etcd": etcd, "it": merged(patroni, {"etcd": {"ca_cert": ETCD_CA}})}
    assert "<authority ca/internal>" in _trusted_for_etcd(build_all(modules).machines[1]).content


# -- source and locals


@pytest.mark.parametrize("module", CASES)
def test_a_url_leads_to_the_module_that_has_the_variables(build_all: Build, module: str) -> None:
    error = refusal(build_all, it={"source": URL, **variables_of(CASES[module][0])})
    assert "modules.it.source: is a URL or a path" in error.message
    assert "hunter2" not in error.message
    assert error.hint == f"modules.it has the variables of {module}: write `source: {module}`."


def test_a_path_of_a_foreign_module_gets_the_list(build_all: Build) -> None:
    error = refusal(build_all, it={"source": "./zonefile", "domain": "a", "key_prefix": "/dns/"})
    assert str(error.hint).startswith("Write one of etcd-server, ")


@pytest.mark.parametrize("source", ["kvm-postgres-server", "postgres-server", "patroni-server"])
def test_the_variables_of_patroni_lead_to_its_module(
    build_all: Build, member: Tree, source: str
) -> None:
    error = refusal(build_all, it=merged(member, OLD, {"source": source}))
    assert "write `source: kvm-patroni-server`" in str(error.hint)


def test_a_slip_leads_to_no_other_module(build_all: Build, member: Tree, server: Tree) -> None:
    without_key = {key: one for key, one in member.items() if key != "ssh_admin_public_key"}
    for slip in (merged(without_key, NEW), merged(member, OLD, {"vcpu": 2}), server | {"etcd": {}}):
        assert refusal(build_all, it=slip).hint is None


def test_locals_lead_to_anchors() -> None:
    with pytest.raises(SpecError, match=r"yaml:2: locals: unknown key; give a value a YAML anchor"):
        loads("name: a\nlocals: {port: 1}\ncluster: {}\n", folder=Path("/nowhere"))
