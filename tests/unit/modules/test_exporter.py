"""The program that finds PostgreSQL's numbers, with a psql of the test's own."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.metrics import exporter, queries
from pgstead.certificates import make_authority, read
from pgstead.waiting import wait
from support.samples import samples

PSQL = """#!/bin/sh
script=$(cat)
echo "$script" >> "$0.asked"
env > "$0.environment"
echo up
case $script in
*pg_database_size*) cat "$0.sizes" ;;
*) cat "$0.says"; if [ -e "$0.hangs" ]; then exec sleep 60; fi ;;
esac
echo 'ERROR:  one of the queries' >&2
"""


@pytest.fixture
def settings(tmp_path: Path) -> dict[str, Any]:
    (tmp_path / "psql").write_text(PSQL)
    (tmp_path / "psql").chmod(0o755)
    (tmp_path / "psql.says").write_text("")
    (tmp_path / "psql.sizes").write_text(row("pg_database", datname="app", size_bytes=8))
    for folder in ("data/pg_wal/archive_status", "notes", "tls"):
        (tmp_path / folder).mkdir(parents=True)
    paths = {name: str(tmp_path / name) for name in ("data", "notes", "tls", "sockets")}
    return {"programs": str(tmp_path), "role": "postgres", "passwords": "/secret", **paths}


def page(settings: dict[str, Any], sizes: queries.DatabaseSizes | None = None) -> dict[str, float]:
    """The numbers by name and labels."""
    text = exporter.text(exporter.samples(settings, sizes))
    return {f"{one.name}{dict(one.labels) or ''}": one.value for one in samples(text)}


def row(prefix: str, **values: object) -> str:
    """What psql prints for a query with one row."""
    return f"{prefix} {json.dumps(values)}\n{prefix} {queries.DONE}\n"


def test_rows_become_numbers(settings: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "psql.says").write_text(
        row("pg_stat_database", datid=5, datname='a"\nb', xact_commit=7, blk_read_time=None)
        + row("pg_stat_bgwriter", buffers_alloc=3, stats_reset="2026-01-01")
        + row("pg_settings", name="work_mem_bytes", value=4096)
    )
    found = page(settings)
    assert found["pg_up"] == 1
    assert found["pg_stat_database_xact_commit{'datid': '5', 'datname': 'a\"\\nb'}"] == 7
    assert found["pg_stat_bgwriter_buffers_alloc_total"] == 3
    assert found["pg_settings_work_mem_bytes"] == 4096
    assert not [name for name in found if "read_time" in name or "stats_reset" in name]


def test_a_slow_part_is_reported_as_that_and_the_server_is_up(
    settings: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exporter, "SECONDS", 2)
    said = 'pg_locks 57014\npg_wal 42501\npg_settings {"na'
    (tmp_path / "psql.says").write_text(row("pg_postmaster", start_time_seconds=5) + said)
    (tmp_path / "psql.hangs").touch()
    found = page(settings)
    assert (found["pg_up"], found["pg_postmaster_start_time_seconds"]) == (1, 5)
    for part, wanted in {
        "pg_postmaster": [1, 0],
        "pg_locks": [0, 1],
        "pg_wal": [0, 0],
        "pg_settings": [0, 1],
    }.items():
        names = (f"pgstead_scrape_{name}{{'part': '{part}'}}" for name in ("success", "too_slow"))
        assert [found[name] for name in names] == wanted


def test_sizes_are_not_measured_for_each_scrape(settings: dict[str, Any], tmp_path: Path) -> None:
    sizes, name = queries.DatabaseSizes(settings), "pg_database_size_bytes{'datname': 'app'}"
    wait(lambda: page(settings, sizes).get(name), deadline=30, what="the sizes")
    assert [page(settings, sizes)[name] for _ in range(3)] == [8, 8, 8]
    assert (tmp_path / "psql.asked").read_text().count("pg_database_size") == 1


def test_the_superuser_gives_up_its_rights_first(settings: dict[str, Any], tmp_path: Path) -> None:
    page(settings)
    asked = (tmp_path / "psql.asked").read_text()
    assert asked.index("SET ROLE pg_monitor;") < asked.index("SELECT")
    assert "default_transaction_read_only=on" in (tmp_path / "psql.environment").read_text()


def test_a_server_that_is_down_is_a_number_too(
    settings: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    found = page({**settings, "programs": "/nowhere"})
    assert found["pg_up"] == 0
    assert any(name.startswith("pgstead_disk_free_bytes") for name in found)
    assert "PostgreSQL cannot be asked" in capsys.readouterr().err


def test_backups_are_as_their_notes_say(settings: dict[str, Any], tmp_path: Path) -> None:
    assert "pgstead_backup_check_success" not in page(settings)
    summary = tmp_path / "notes/summary.json"
    summary.write_text('{"check": {"ok": true, "at": 1798065897.5}, "failed": false}')
    (tmp_path / "data/pg_wal/archive_status/0001.ready").touch()
    found = page(settings)
    assert found["pgstead_backup_check_success"] == 1
    assert found["pgstead_backup_check_timestamp_seconds"] == 1798065897
    assert found["pgstead_backup_wal_waiting_files"] == 1
    assert found["pgstead_backup_failed"] == 0
    summary.write_text('{"check": {}, "failed": true}')
    (tmp_path / "notes/hole").touch()
    found = page(settings)
    assert (found["pgstead_backup_failed"], found["pgstead_backup_wal_dropped"]) == (1, 1)
    assert not [name for name in page({**settings, "notes": None}) if "backup" in name]


@pytest.mark.parametrize("hours", [1000, 300_000])
def test_a_certificates_end_is_read(hours: int, settings: dict[str, Any], tmp_path: Path) -> None:
    """Beyond 2049 it is written in another way."""
    made = make_authority("test", "pgstead", validity_hours=hours)
    (tmp_path / "tls/ca.crt").write_text(made.certificate)
    (tmp_path / "tls/broken.crt").write_text("-----BEGIN CERTIFICATE-----\nAA")
    found = {k: v for k, v in page(settings).items() if k.startswith("pgstead_certificate")}
    end = read(made.certificate).not_after.timestamp()
    assert found == {"pgstead_certificate_expiry_timestamp_seconds{'file': 'ca.crt'}": end}
