"""`validate` asks no host, libvirt or cloud; `render` does without them."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.errors import SpecError, Unreachable
from pgstead.operations.planning.render import render
from pgstead.operations.planning.validate import validate
from pgstead.platforms.hosts.deployment import Deployment

NAMED = {"kind": "hosts", "hosts": {f"db{n}": f"db{n}.example.org" for n in (1, 2, 3)}}
NUMBERED = {"kind": "hosts", "hosts": {f"db{n}": f"10.0.0.{n}" for n in (1, 2, 3)}}
PRIVATE = {
    "kind": "hosts",
    "hosts": {
        f"db{n}": {"address": f"db{n}.example.org", "private_address": f"db{n}.inside"}
        for n in (1, 2, 3)
    },
}
PLATFORMS = {
    "openstack": {"kind": "openstack", "image": "debian-13", "flavor": "small"},
    "libvirt": {"kind": "libvirt", "image": "debian-13"},
    "addresses": NUMBERED,
    "names": NAMED,
    "private names": PRIVATE,
}
SERVER = {"source": "postgres-server", "ca": "ca", "key_length": None}


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The hosts that were asked; none answers, and libvirt and the cloud cannot be imported."""
    found: list[object] = []

    def on_host(_: Deployment, login: object) -> None:
        found.append(login)
        raise Unreachable("the host is down")

    monkeypatch.setattr(Deployment, "on_host", on_host)
    for kind in ("libvirt", "openstack"):
        monkeypatch.setitem(sys.modules, f"pgstead.platforms.{kind}", None)
    return found


def written(folder: Path, platform: object, **content: Any) -> Path:
    tree = {"name": "shop", "platform": platform, **content}
    if "modules" in content:
        tree["certificate_authorities"] = {"ca": {}}
    (folder / "stack.yaml").write_text(yaml.safe_dump(tree))
    return folder / "stack.yaml"


@pytest.mark.parametrize("kind", PLATFORMS)
def test_a_cluster_is_checked_without_its_platform(
    tmp_path: Path, asked: list[object], kind: str
) -> None:
    cluster = {"postgres": {"version": 17, "locale": "de_DE.UTF-8", "extensions": ["vector"]}}
    assert "postgres-3" in validate(written(tmp_path, PLATFORMS[kind], cluster=cluster)).machines
    assert asked == []


def test_errors_are_still_found(tmp_path: Path, asked: list[object]) -> None:
    modules = {"a": {**SERVER, "name": "a", "postgres_params": "-c work_mem=64M"}}
    with pytest.raises(SpecError, match="did you mean 64MB"):
        validate(written(tmp_path, PLATFORMS["openstack"], modules=modules))
    assert asked == []


@pytest.mark.parametrize(
    ("kind", "first"),
    [
        ("libvirt", {"ip": "192.0.2.1"}),
        ("openstack", {"network_port": "existing"}),
        ("names", {"host": "db1", "ip": "10.0.0.1"}),
    ],
)
def test_a_placeholder_contradicts_nothing_in_the_file(
    tmp_path: Path, asked: list[object], kind: str, first: dict[str, str]
) -> None:
    modules = {"a": {**SERVER, "name": "a", **first}, "b": {**SERVER, "name": "b"}}
    assert validate(written(tmp_path, PLATFORMS[kind], modules=modules)).machines == ("a", "b")
    assert asked == []


def test_hosts_by_name_may_have_a_virtual_ip_of_ipv6(tmp_path: Path, asked: list[object]) -> None:
    cluster = {"load_balancer": {"virtual_ip": "fd00::100"}}
    assert "load-balancer-2" in validate(written(tmp_path, NAMED, cluster=cluster)).machines
    assert asked == []


def test_files_are_rendered_although_the_hosts_are_down(
    tmp_path: Path, asked: list[object]
) -> None:
    file = written(tmp_path, NAMED, modules={"a": {**SERVER, "name": "a"}})
    (warning,) = render(file, tmp_path / "out", show_secrets=False).warnings
    assert asked
    assert warning.endswith("the host is down")
    texts = (one.read_text() for one in (tmp_path / "out/a/etc/postgresql").glob("*.conf"))
    assert "(address of db1.example.org)" in "".join(texts)
