"""The mirror in the stack file, and what is known of a virtual machine's packages beforehand."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.engine.plan import Action, Change, Plan
from pgstead.engine.resource import Resource
from pgstead.errors import MissingSoftware, SpecError
from pgstead.image.build import packages_of, release_of
from pgstead.image.lock import Lock
from pgstead.machine import Machine, OnChange
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.operations.planning.package_sources import check_packages
from pgstead.platforms.hosts.packages import _failure
from pgstead.platforms.software import actions
from pgstead.redaction import redact
from pgstead.spec import loads
from pgstead.spec.libvirt import LibvirtPlatform
from support.materials import FakeMaterials

STACK = """\
name: shop
platform: {kind: libvirt, image: os, prefix_length: 24, addresses: 192.0.2.10-192.0.2.40, %s}
cluster:
  etcd: {members: 1}
  load_balancer: {members: 1, pooler: {package_source: postgresql}}
  postgres: {members: 2, %s}
"""
KEY = "-----BEGIN PGP %s KEY BLOCK-----\\n\\n%s\\n-----END PGP %s KEY BLOCK-----"
LINE = "version: 18, package_source: postgresql"


def session(platform: str = "", postgres: str = LINE, release: str = "") -> Any:
    stack = loads(STACK % (platform, postgres), folder=Path("/nowhere"), environ={})
    assert isinstance(stack.platform, LibvirtPlatform)
    facts = Facts("libvirt", postgresql_mirror=stack.platform.postgresql_mirror)
    warnings: list[str] = []
    blueprint = build(stack, Context(facts, FakeMaterials()))
    return SimpleNamespace(
        stack=stack,
        facts=facts,
        blueprint=blueprint,
        machine={one.name: one for one in blueprint.machines}.__getitem__,
        platform=SimpleNamespace(image_release=lambda _: release),
        warn=warnings.append,
        warnings=warnings,
    )


def check(made: Any, *running: str) -> None:
    def change(machine: Machine) -> Change:
        address = f"machine.{machine.name}"
        action = Action.NONE if machine.name in running else Action.CREATE
        return Change(address, action, (), (), Resource(address, "machine", {}, body=machine))

    check_packages(made, Plan(tuple(map(change, made.blueprint.machines))))


def test_a_version_that_the_images_release_lacks_is_refused_with_the_line() -> None:
    with pytest.raises(MissingSoftware) as refused:
        check(session("", "version: 18", "debian 13"))
    assert refused.value.message.endswith(
        ":6: cluster.postgres.version: postgres-1, postgres-2 cannot install PostgreSQL 18:"
        " Debian 13 has no package of it"
    )
    assert "Add the line `package_source: postgresql`" in str(refused.value.hint)
    check(session("", LINE, "debian 13"))
    check(session("", "version: 18", "ubuntu 26.04"))
    check(session("", "version: 18", "debian 13"), "postgres-1")


@pytest.mark.parametrize(("version", "is_doubted"), [(17, False), (18, True)])
def test_an_unknown_image_gets_a_warning(version: int, *, is_doubted: bool) -> None:
    made = session("", f"version: {version}")
    check(made)
    assert any("package_source: postgresql" in one for one in made.warnings) == is_doubted


@pytest.mark.parametrize(("libpq", "release"), [("17.6-0+deb13u1", "debian 13"), ("18.pgdg13", "")])
def test_the_release_of_a_built_image(tmp_path: Path, libpq: str, release: str) -> None:
    image = tmp_path / "own.qcow2"
    assert release_of(image) == ""
    versions = {"base-files": "13.8+deb13u1", "libpq5": libpq}
    packages_of(image).write_text(Lock("trixie", 4, 1, ("libpq5",), versions).text())
    assert release_of(image) == release


@pytest.mark.parametrize(
    ("mirror", "words"),
    [
        ("url: mirror.example.org/apt", "url: must be a URL such as"),
        ("url: 'https://a:hidden/word@mirror.example.org'", "url: has a malformed host"),
        ("url: 'https://a:hidden@mirror.example.org/a b'", "url: must have a host, and neither"),
        ("url: 'https://a:hidden%0A@mirror.example.org'", "url: needs a user, and a login without"),
        ("url: 'https://mirror.example.org/$(ARCH)'", "url: must have a host, and neither"),
        ("url: 'https://mirror.example.org/dists/trixie-pgdg'", "url: must end before /dists"),
        ("url: 'https://a.org', key: mirror.asc", "key: must be the text of a public OpenPGP key"),
        (f"url: 'https://a.org', key: \"{KEY % ('PRIVATE', 'hidden', 'PRIVATE')}\"", "private key"),
        (f"url: 'https://a.org', key: \"{KEY % ('PUBLIC', 'AAAA', 'PUBLIC')}\"", "key: is damaged"),
    ],
)
def test_a_wrong_mirror_is_refused_with_its_place(mirror: str, words: str) -> None:
    with pytest.raises(SpecError) as refused:
        session(f"postgresql_mirror: {{{mirror}}}")
    assert ":2: platform.postgresql_mirror." in refused.value.message
    assert words in refused.value.message
    assert "hidden" not in refused.value.message
    assert "given text" not in refused.value.message


def test_a_mirrors_password_is_only_in_a_secret_file_whose_change_is_applied() -> None:
    made = session("postgresql_mirror: {url: 'https://shop:word-of-the-mirror@a.org/apt'}")
    assert "word-of" not in redact("word-of-the-mirror") + repr(made.stack.platform)
    for name in ("postgres-1", "load-balancer-1"):
        software = made.machine(name).software
        (file,) = (one for one in software.files if "word-of-the-mirror" in one.content)
        assert (file.secret, file.mode) == (True, 0o600)
        assert "word-of" not in repr(software.setup)
        todo = actions(software, {f"file:{file.path}": OnChange.RELOAD})
        assert [one.name for one in todo.setup] == ["postgresql-repository"]
        assert not todo.restart + todo.reload


def test_a_new_machine_that_cannot_be_reached_has_the_same_setup_as_others() -> None:
    without, reached = (session(one).machine("postgres-1").software for one in ("reach: none", ""))
    assert without.setup == reached.setup


def test_a_failed_installation_names_the_host_and_the_machine_that_needs_the_package() -> None:
    made = session("", "version: 18")
    machines = [made.machine(name) for name in ("etcd-1", "postgres-2", "load-balancer-1")]
    error = _failure("db2", machines, "Unable to locate package postgresql-18")
    assert error.__notes__ == ["host db2"]
    assert error.message.startswith("cannot install the packages of postgres-2: Unable")
