"""A backup is restored on a machine with another processor."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from pgstead.agent.backups.copies import parse_manifest
from pgstead.agent.backups.processor import processor_warnings, rebuild_for_processor
from pgstead.agent.backups.server import Failure

FILES = '[target:file]\npg_data/PG_VERSION={"size":3}\n\n[backrest]\nbackrest-checksum="0"\n'


def test_a_manifest_names_the_processor() -> None:
    noted = '[metadata]\nannotation={"pgstead-processor":"aarch64","pgstead-reason":"due"}\n\n'
    assert parse_manifest("F", noted + FILES).processor == "aarch64"
    assert parse_manifest("F", FILES).processor == ""


@pytest.mark.parametrize(
    ("written_on", "major", "rebuilt"),
    [("other", 17, 2), ("other", 18, 0), ("", 17, 2), (os.uname().machine, 17, 0)],
    ids=["other", "portable", "unknown", "same"],
)
def test_trigram_indexes_are_rebuilt(
    tmp_path: Path, written_on: str, major: int, rebuilt: int
) -> None:
    (tmp_path / "PG_VERSION").write_text(f"{major}\n")
    postgres = Mock(data=str(tmp_path), databases=lambda: ["shop"], column=lambda *_: ["a", "b"])
    postgres.sql.side_effect = [Failure("no such function"), ""]
    said = "\n".join(rebuild_for_processor(postgres, written_on))
    assert postgres.sql.call_count == rebuilt
    assert ("a in shop may miss rows" in said) == bool(rebuilt)
    assert bool(list(processor_warnings(postgres, written_on))) == bool(rebuilt)
