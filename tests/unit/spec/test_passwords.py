"""Passwords that cannot work are refused where they stand, without being shown."""

import json
from pathlib import Path

import pytest

from pgstead import passwords, spec
from pgstead.errors import SpecError

ROLE = "cluster:\n  postgres:\n    roles:\n      shop:\n        password: %s\n"
NAMED = "cluster: {}\npasswords:\n  rewind: {}\n  superuser:\n    value: %s\n"


@pytest.mark.parametrize(
    ("text", "key", "odd", "why"),
    [
        (ROLE, "roles.shop.password", "\0", "NUL"),
        (NAMED, "passwords.superuser.value", "\0", "NUL"),
        (NAMED, "passwords.superuser.value", "\n", "line break"),
        (NAMED, "passwords.superuser.value", "\r", "line break"),
    ],
)
def test_a_password_that_cannot_work(
    tmp_path: Path, text: str, key: str, odd: str, why: str
) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text("name: shop\n" + text % json.dumps(f"hidden{odd}hidden"))
    with pytest.raises(SpecError, match=rf"stack\.yaml:6.*{key}.*{why}") as raised:
        spec.load(file)
    assert "hidden" not in f"{raised.value.message} {raised.value.hint}"


@pytest.mark.parametrize("password", ["a$$$b", "md5" + "0" * 32, "SCRAM-SHA-256$1:a$b:c", "ü$$"])
def test_what_servers_would_misread_gets_another_spelling(password: str) -> None:
    spelled = passwords.unambiguous(password)
    assert "$$" not in spelled
    assert not spelled.startswith(("md5", "SCRAM"))
    assert passwords.prepared(spelled) == password
    passwords.check_own(password)


def test_other_passwords_keep_their_spelling() -> None:
    assert all(passwords.unambiguous(one) == one for one in ("md5", "a$b", "Gru\u0308ße"))


def test_what_has_no_other_spelling_is_refused_for_the_servers_own_roles() -> None:
    passwords.check("🐘$$")
    with pytest.raises(ValueError, match="two dollar signs"):
        passwords.check_own("🐘$$")
    with pytest.raises(ValueError, match="at most 995 bytes"):
        passwords.check_pooler("ä" * 498)
