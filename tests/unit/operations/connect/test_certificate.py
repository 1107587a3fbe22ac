"""`pgstead certificate`, and which authority signs what."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from pgstead.certificates import Authority, make_authority, read, signed_by
from pgstead.errors import NotReady, Refused, SpecError, StateError
from pgstead.membership import PatroniMember
from pgstead.operations.connect.certificate import for_operator, for_role
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import open_session
from support.asking import ASKING

pytestmark = pytest.mark.slow

OWN = make_authority("own", "user")


def write(file: Path, authority: Authority = OWN) -> None:
    postgres = {
        "members": 2,
        "roles": {"ada": None, "a/b c": None},
        "access": [{"roles": ["ada"], "by": "certificate"}, {}],
    }
    given = {"certificate": authority.certificate, "key": authority.key}
    document = {
        "name": "shop",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"shop": {key: text for key, text in given.items() if text}},
        "cluster": {"postgres": postgres, "etcd": {"members": 1}},
    }
    file.write_text(yaml.safe_dump(document))


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    write(tmp_path / "stack.yaml")
    up(tmp_path / "stack.yaml", ASKING)
    return tmp_path / "stack.yaml"


def operators(file: Path) -> str:
    with open_session(file) as session:
        members = (one.membership for one in session.machines)
        return next(one.operator.certificate for one in members if isinstance(one, PatroniMember))


def test_only_a_roles_certificate_is_signed_by_the_stacks_authority(file: Path) -> None:
    role, operator = for_role(file, "ada", file.parent), for_operator(file, file.parent)
    assert (role.warnings, role.ca.read_text()) == ((), OWN.certificate)
    assert signed_by(role.certificate.read_text(), OWN.certificate)
    assert "passfile" not in role.uri + role.uri_with_timeouts
    assert "connect_timeout" not in role.uri
    assert "connect_timeout=2" in role.uri_with_timeouts
    assert f"sslcert={role.certificate}" in role.uri_with_timeouts
    assert not signed_by(operator.certificate.read_text(), OWN.certificate)
    assert not signed_by(operators(file), OWN.certificate)


def test_it_ends_with_its_authority(file: Path) -> None:
    issued = for_role(file, "ada", file.parent, days=36500)
    assert issued.expires == read(OWN.certificate).not_after


def test_any_role_gets_files_in_the_folder_and_a_warning_without_a_rule(file: Path) -> None:
    issued = for_role(file, "a/b c", file.parent)
    assert issued.key.parent == file.parent
    assert read(issued.certificate.read_text()).common_name == "a/b c"
    assert "no rule lets a/b c in by certificate" in issued.warnings[0]


def test_existing_files_are_replaced_only_on_request(file: Path) -> None:
    key = for_role(file, "ada", file.parent).key
    first = key.read_text()
    with pytest.raises(Refused, match=r"role-ada\.key exists already"):
        for_role(file, "ada", file.parent)
    assert key.read_text() == first
    key.chmod(0o644)
    for_role(file, "ada", file.parent, overwrite=True)
    assert key.read_text() != first
    assert key.stat().st_mode & 0o777 == 0o600


def test_what_is_missing_is_named(file: Path) -> None:
    with pytest.raises(SpecError, match="has no role adda"):
        for_role(file, "adda", file.parent)
    with pytest.raises(SpecError, match=r"cannot write .*stack\.yaml"):
        for_role(file, "ada", file)
    write(file, Authority(OWN.certificate))
    with pytest.raises(SpecError, match="key of the certificate authority is needed"):
        for_role(file, "ada", file.parent)
    write(file, make_authority("next", "user"))
    with pytest.raises(NotReady, match="do not trust"):
        for_role(file, "ada", file.parent)
    elsewhere = file.parent / "elsewhere" / "stack.yaml"
    elsewhere.parent.mkdir()
    write(elsewhere)
    with pytest.raises(StateError, match="is not up"):
        for_role(elsewhere, "ada", file.parent)
    assert not list(file.parent.glob("*.key"))


def test_the_internal_authority_is_replaced_with_its_parent(file: Path) -> None:
    before = read(operators(file)).issuer
    write(file, make_authority("next", "user"))
    assert [len(up(file, ASKING).left_to_do) for _ in range(3)] == [1, 1, 0]
    assert read(operators(file)).issuer != before
    with open_session(file) as session:
        assert not planning.make(session).pending


@pytest.mark.parametrize("key", [OWN.key, None], ids=["with its key", "without"])
def test_one_up_brings_in_the_internal_authority(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key: str | None
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    write(file)
    with monkeypatch.context() as former:
        former.setattr("pgstead.modules.build.with_internal", lambda *_: frozenset())
        up(file, ASKING)
    write(file, Authority(OWN.certificate, key))
    assert signed_by(operators(file), OWN.certificate)
    up(file, ASKING)
    assert not signed_by(operators(file), OWN.certificate)
    with open_session(file) as session:
        assert not planning.make(session).pending
        assert not session.materials.warnings()
        (trusted,) = (
            one.content
            for one in session.machine("etcd-1").software.files
            if one.path.endswith("/ca.crt")
        )
    assert OWN.certificate not in trusted
