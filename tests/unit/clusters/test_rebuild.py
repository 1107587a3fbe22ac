"""When a standby is copied anew, and what becomes of its old data: each rule by itself."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pgstead import agent
from pgstead.agent.rebuild.conditions import (
    LeaderWal,
    Rebuild,
    RebuildCandidate,
    damage_in,
    decide_rebuild,
    holds_more,
)
from pgstead.clusters.patroni.rebuild_steps import Data
from pgstead.errors import PlatformError
from pgstead.platforms.base import KEPT
from pgstead.reach.base import Finished
from pgstead.run import run
from support.own_user import as_oneself

ILL = RebuildCandidate("b", damage="incorrect checksum in control file", ahead=False)
WELL = RebuildCandidate("b", streams=True, ahead=False)


@pytest.mark.parametrize(
    ("standby", "unnamed", "named"),
    [
        (ILL, Rebuild.COPY, Rebuild.COPY),
        (replace(ILL, ahead=True), Rebuild.REFUSE, Rebuild.KEEP),
        (replace(ILL, ahead=None), Rebuild.REFUSE, Rebuild.KEEP),
        (replace(ILL, damage=""), Rebuild.NOTHING, Rebuild.COPY),
        (replace(ILL, damage="", ahead=None), Rebuild.NOTHING, Rebuild.KEEP),
        (replace(ILL, copying=True), Rebuild.NOTHING, Rebuild.NOTHING),
        (replace(ILL, leads=True), Rebuild.REFUSE, Rebuild.REFUSE),
        (WELL, Rebuild.NOTHING, Rebuild.COPY),
    ],
    ids=[
        "damaged, and the leader has everything",
        "a former leader with rows that nobody else has",
        "nobody can know what it has",
        "away for another reason",
        "away, and nobody can know what it has",
        "copied already",
        "the leader",
        "a standby that streams",
    ],
)
def test_verdicts(standby: RebuildCandidate, unnamed: Rebuild, named: Rebuild) -> None:
    assert decide_rebuild(standby, leader="a", others=["c"], named=False).do is unnamed
    assert decide_rebuild(standby, leader="a", others=["c"], named=True).do is named


def test_the_only_standby_that_streams_is_kept_until_the_new_copy_serves() -> None:
    assert decide_rebuild(WELL, leader="a", named=True).do is Rebuild.KEEP


@given(
    standby=st.builds(
        RebuildCandidate,
        st.just("b"),
        leads=st.booleans(),
        streams=st.booleans(),
        copying=st.booleans(),
        damage=st.sampled_from(["", "damaged"]),
        ahead=st.sampled_from([None, True, False]),
    ),
    leader=st.sampled_from(["", "a"]),
    paused=st.booleans(),
    named=st.booleans(),
)
def test_nothing_that_exists_once_is_ever_deleted(
    *, standby: RebuildCandidate, leader: str, paused: bool, named: bool
) -> None:
    done = decide_rebuild(standby, leader=leader, paused=paused, named=named)
    if done.do is Rebuild.COPY:
        assert leader
        assert standby.ahead is False
        assert not standby.leads
        assert not paused
        assert named or standby.damage
    if done.do is Rebuild.REFUSE:
        assert done.reason


MB = 2**20
LEADER = LeaderWal(3, 100 * MB, {1: 40 * MB, 2: 70 * MB}, system="7")


def test_wal_that_the_leader_may_lack() -> None:
    names = ["000000010000000000000002", "000000010000000000000003", "000000010000000000000001"]
    assert LEADER.beyond(names) == (
        ("000000010000000000000002", 40 * MB),
        ("000000010000000000000003", 48 * MB),
    )
    on_others = ["000000030000000000000005", "000000030000000000000006", "archive_status"]
    assert LEADER.beyond(on_others) == (("000000030000000000000006", 100 * MB),)
    assert LEADER.beyond(["000000040000000000000000"]) == (("000000040000000000000000", 0),)


COMMIT = (
    "rmgr: Transaction len (rec/tot):     34/    34, tx:        737, lsn: 0/03000028,"
    " prev 0/02420A10, desc: COMMIT 2026-12-18 04:58:12.878432 UTC"
)
PATH = "pg_waldump: error: "


@pytest.mark.parametrize(
    ("said", "more"),
    [
        ([], False),
        ([f"{PATH}could not find a valid record after 0/9000000"], False),
        ([f"{PATH}error in WAL record at 0/30000B0: invalid record length at 0/30000E8"], False),
        (
            [f'{PATH}WAL segment size must be ..., but the WAL file "x" header specifies 0 bytes'],
            False,
        ),
        ([COMMIT, f"{PATH}error in WAL record at 0/30000B0: invalid record length"], True),
        ([f'{PATH}could not read file "x": Input/output error'], None),
    ],
)
def test_what_pg_waldump_says(said: list[str], *, more: bool | None) -> None:
    assert holds_more(said) is more


@pytest.mark.parametrize(
    ("line", "damaged"),
    [
        ("could not locate a valid checkpoint record", True),
        ('could not open file "global/pg_filenode.map": No such file or directory', True),
        ("requested WAL segment 000000010000000000000005 has already been removed", True),
        ("requested timeline 3 is not a child of this server's history", True),
        ('could not write to file "pg_wal/xlogtemp.7": No space left on device', False),
        ('could not access file "pg_nothing": No such file or directory', False),
        ("could not map anonymous shared memory: Cannot allocate memory", False),
        ('could not open file "/etc/ssl/server.key": Permission denied', False),
        ('could not open file "base/1/1259": Too many open files in system', False),
        ('could not open file "global/pg_filenode.map": Permission denied', False),
        ('could not read file "pg_replslot/db2/state": read 0 of 16', True),
        ("the database system is starting up", False),
        ('role "invalid page in block" does not exist', False),
    ],
)
def test_what_tells_of_damaged_data(line: str, *, damaged: bool) -> None:
    assert bool(damage_in(["something else", line])) is damaged


@dataclass
class Here:
    """A reach into this machine."""

    text: str

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        done = run(as_oneself(argv), timeout=timeout, check=False)
        return Finished(done.code, done.stdout, done.stderr)

    def read(self, path: str) -> str | None:
        assert path == "/etc/patroni/patroni.yml"
        return self.text


@pytest.fixture
def data(tmp_path: Path) -> Data:
    folder = tmp_path / "my data"
    (folder / "pg_wal").mkdir(parents=True)
    (folder / "PG_VERSION").write_text("15\n")
    (folder / "pg_wal" / "1").write_text("first")
    text = f"postgresql: {{data_dir: '{folder}', bin_dir: /usr/bin}}"
    return Data.of(cast("Any", Here(text)))


def test_old_data_is_kept_once_however_often_it_is_tried(data: Data) -> None:
    """Killed after any of its commands, a rerun ends with one copy, and no part of one."""
    folder = Path(data.folder)
    (folder.parent / f"{folder.name}{KEPT}20260101T000000.part").mkdir()
    kept = Path(data.keep())
    (folder / "pg_wal" / "2").write_text("came since")
    assert data.keep() == str(kept)
    assert sorted(folder.parent.iterdir()) == [folder, kept]
    data.remove()
    assert not folder.exists()
    assert (kept / "PG_VERSION").read_text() == "15\n"
    assert [one.read_text() for one in sorted((kept / "pg_wal").iterdir())] == [
        "first",
        "came since",
    ]


def test_old_data_is_kept_although_a_file_goes_meanwhile(
    data: Data, monkeypatch: pytest.MonkeyPatch
) -> None:
    """cp takes a link that leads nowhere for a file that was deleted after it had listed it."""
    folder = Path(data.folder)
    (folder / "postmaster.pid").symlink_to("gone")
    with pytest.raises(PlatformError, match=r"cannot be kept: .*postmaster\.pid"):
        data.keep()
    assert list(folder.parent.iterdir()) == [folder]
    cp = folder.with_name("cp")
    cp.write_text('#!/bin/sh\n/bin/cp "$@" || { rm "$3/postmaster.pid"; exit 1; }\n')
    cp.chmod(0o755)
    monkeypatch.setenv("PATH", str(cp.parent), prepend=":")
    kept = folder.with_name("kept")
    run(agent.command("rebuild/keep-data.sh", data.folder, str(kept), KEPT), timeout=60)
    assert sorted(file.name for file in kept.rglob("*")) == ["1", "PG_VERSION", "pg_wal"]


def test_a_server_that_runs_keeps_its_folder(data: Data) -> None:
    pid = Path("/proc/self").resolve().name
    (Path(data.folder) / "postmaster.pid").write_text(f"{pid}\n/data\n")
    with pytest.raises(PlatformError, match="runs in it"):
        data.remove()
    assert Path(data.folder).exists()


def test_a_timelines_history() -> None:
    history = "1\t0/3000060\tno recovery target specified\n\n2\t1/A0\tbefore\n"
    found = LeaderWal.of(("000000030000000100000000", 2**32 + 500, 16 * MB, 7, history))
    assert found == LeaderWal(3, 2**32 + 500, {1: 0x3000060, 2: 2**32 + 0xA0}, system="7")
    assert found.after("0000000200000000000000FF") == "000000020000000100000000"
