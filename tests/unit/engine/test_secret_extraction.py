"""Secrets are found again where a file has them, whatever else changed in it."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.engine.secrets.extraction import blocks, read_back
from pgstead.machine import path

NOW = datetime.now(UTC)
MADE = f"""# rendered now
log: {path("/var/log/x")}
authentication:
  superuser:
    username: "postgres"
    password: "new-1"
  replication:
    username: "replicator"
    password: "new-2"
"""
THERE = """log: /srv/x/var/log/x
authentication:
  superuser:
    username: "postgres"
    password: "old_1="
  rewind:
    username: "rewind"
    password: "other"
  replication:
    username: "replicator"
    password: "old-2"
more: "yes"
"""


def test_words_are_told_apart_by_the_line_before() -> None:
    texts = {"super": "new-1", "replication": "new-2", "nowhere": "new-3"}
    assert read_back(MADE, texts, THERE) == {"super": "old_1=", "replication": "old-2"}


def test_nothing_is_found_in_another_file() -> None:
    assert read_back(MADE, {"super": "new-1"}, "password: here\n") == {}


def test_a_line_with_a_place_is_found_wherever_that_is() -> None:
    made = f"file {path('/etc/a')} key=new\n"
    assert read_back(made, {1: "new"}, "file /somewhere/else key=old\n") == {1: "old"}


@pytest.fixture(scope="module")
def pems() -> tuple[list[str], list[str]]:
    """An authority's certificate, a certificate and its key: those of now and those there."""
    request = CertificateRequest("x", "a", "x", "x")

    def made() -> list[str]:
        authority = make_authority("a", "b", now=NOW)
        pair = issue(request, authority, now=NOW)
        return [authority.certificate, pair.certificate, pair.key]

    return made(), made()


def test_certificates_and_keys(pems: tuple[list[str], list[str]]) -> None:
    new, old = pems
    together = dict(enumerate(new))
    assert read_back(f"{new[1]}{new[2]}", together, f"{old[1]}{old[2]}") == {
        1: old[1].strip(),
        2: old[2].strip(),
    }


def test_several_authorities_are_found_as_one_text(pems: tuple[list[str], list[str]]) -> None:
    new, old = pems
    both = f"{old[0]}{new[0]}"
    found = read_back(new[0], {"ca": new[0]}, both)
    assert found == {"ca": both.strip()}
    assert list(blocks(found["ca"])) == [old[0], new[0]]
