"""Stack files as people, their editors and Windows save them: read alike, or told why."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from pgstead import spec
from pgstead.errors import SpecError

CLEAN = """# a stack
name: shop
platform: {kind: memory}
passwords:
  application:
    value: "Grüße"
  other:
    value: |-
      one line
cluster:
  postgres:
    application: {role: "a\u00a0b", database: c\u00a0d}
    pg_hba:
      - local all all peer
      - "host\tall all all md5"
"""


def read(content: bytes, folder: Path) -> tuple[object, ...]:
    """What a file with that content stands for."""
    file = folder / "stack.yaml"
    file.write_bytes(content)
    made = spec.load(file, environ={})
    secrets = [one.value.get_secret_value() for one in made.passwords.values() if one.value]
    return made.name, made.cluster, sorted(secrets)


@pytest.mark.parametrize(
    "content",
    [
        codecs.BOM_UTF8 + CLEAN.encode(),
        ("\ufeff" + CLEAN).encode("utf-16-le"),
        ("\ufeff" + CLEAN).encode("utf-16-be"),
        ("\ufeff" + CLEAN).encode("utf-32-le"),
        ("\ufeff" + CLEAN).encode("utf-32-be"),
        CLEAN.encode("utf-16-le"),
        CLEAN.encode("utf-32-be"),
        CLEAN.replace("\n", "\r\n").encode("utf-16"),
        CLEAN.replace("\n", "\r\n").encode() + b"\x1a",
        CLEAN.replace("\n", "\r").encode(),
    ],
)
def test_every_encoding_that_tells_itself_is_read(content: bytes, tmp_path: Path) -> None:
    assert read(content, tmp_path) == read(CLEAN.encode(), tmp_path)


@pytest.mark.parametrize(
    ("clean", "saved"),
    [
        ("name: shop", "name:\u00a0shop"),
        ("name: shop", "name: \u00a0shop\u202f"),
        ("name: shop", "name:\tshop\t# the name"),
        ("  postgres:", "\u00a0 postgres:"),
        ("      one line", "  \u00a0\u00a0  one line"),
        ("cluster:", "\t\n  \t# the cluster\n\u00a0\ncluster:"),
        ("- local", "-\tlocal"),
        ("{kind: memory}", "{\tkind:\tmemory }"),
    ],
)
def test_blanks_between_values_are_blanks(clean: str, saved: str, tmp_path: Path) -> None:
    assert clean in CLEAN
    assert read(CLEAN.replace(clean, saved).encode(), tmp_path) == read(CLEAN.encode(), tmp_path)


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (CLEAN.encode("cp1252"), ":6: the file is not UTF-8 text"),
        (("\ufeff" + CLEAN).encode("utf-16-le")[:-1], ":15: the file is not UTF-16 text, as which"),
        (CLEAN.replace("  postgres", "\tpostgres").encode(), ":11:1: .* a tab indents this line"),
        (b"```yaml\n" + CLEAN.encode(), ":1:1: .* no value begins with '`'"),
        (CLEAN.replace("shop", "sh\0op").encode(), ":2: the character U[+]0000 cannot be used"),
    ],
)
def test_what_cannot_be_read_is_told_with_its_line(
    content: bytes, words: str, tmp_path: Path
) -> None:
    with pytest.raises(SpecError, match=words):
        read(content, tmp_path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_files_that_a_stack_file_reads_are_saved_so_too(encoding: str, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes("Grüße\r\n\x1a".encode(encoding))
    text = CLEAN.replace('"Grüße"', "${file:secret}")
    assert read(text.encode(), tmp_path) == read(CLEAN.encode(), tmp_path)
