"""What keeps a restored copy inside its folders, without servers."""

from __future__ import annotations

import ctypes
import random
import signal
import struct
import subprocess
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from pgstead.agent.backups import disks
from pgstead.agent.backups.confinement import confine
from pgstead.agent.backups.copies import (
    DATA_KEY,
    Copy,
    Manifest,
    check_room_beside,
    expected_sizes,
    parse_manifest,
)
from pgstead.agent.backups.disks import aside, check_free_space, free_bytes, server_files
from pgstead.agent.backups.recovery import available_memory
from pgstead.agent.backups.replacement import STAGING_WAL, RestoreJournal, take_back
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.tablespace_records import flipped, tablespace_records
from pgstead.agent.backups.watch import RESERVE, Watch, reserve_of

PAGE, PAGES = 2048, 3
TABLESPACE, HEAP, XLOG = 5, 10, 0


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def record(manager: int, data: bytes, *, info: int = 0, origin: bool = False) -> bytes:
    size = bytes([255, len(data)]) if len(data) < 256 else struct.pack("=BI", 254, len(data))
    body = (b"\xfd\x01\x00" if origin else b"") + size + data
    header = struct.pack("=IIQBBH", 24 + len(body), 7, 0x1000028, info, manager, 0)
    return header + struct.pack("=I", crc32c(body + header) if manager != HEAP else 0) + body


def segments(records: list[bytes]) -> list[bytes]:
    """The records in pages, as PostgreSQL writes them."""
    wal = bytearray()

    def begin_page(rest: int) -> None:
        long = len(wal) % (PAGE * PAGES) == 0
        wal.extend(struct.pack("=HHIQI4x", 0xD110, bool(rest) | 2 * long, 1, len(wal), rest))
        wal.extend(struct.pack("=QII", 1, PAGE * PAGES, PAGE) if long else b"")

    for one in records:
        left = one
        while left:
            if len(wal) % PAGE == 0:
                begin_page(len(left) if len(left) < len(one) else 0)
            room = PAGE - len(wal) % PAGE
            wal.extend(left[:room])
            left = left[room:]
        wal.extend(bytes(-len(wal) % 8))
    wal.extend(bytes(-len(wal) % (PAGE * PAGES)))
    return [bytes(wal[at : at + PAGE * PAGES]) for at in range(0, len(wal), PAGE * PAGES)]


@pytest.mark.parametrize("seed", range(8))
def test_each_create_tablespace_becomes_a_valid_no_op_and_nothing_else_changes(seed: int) -> None:
    """Also across pages and segments, and beside rows that hold such a record as their data."""
    chance = random.Random(seed)
    given, wanted, created = [], [], {}
    decoy = record(TABLESPACE, b"\1\0\0\0/decoy\0")
    for oid in range(16384, 17384):
        if chance.random() < 0.5:
            created[oid] = "/" + "x" * chance.choice((1, 9, 20, 30, 300, 900))
            data = struct.pack("=I", oid) + created[oid].encode() + b"\0"
            origin = chance.random() < 0.2
            given.append(record(TABLESPACE, data, origin=origin))
            wanted.append(record(XLOG, data, info=0x20, origin=origin))
        else:
            row = bytes(chance.randrange(9)) + decoy * chance.choice((0, 1, 2, 200))
            given.append(record(HEAP, row))
            wanted.append(given[-1])
    found, changed, before = {}, [], b""
    for segment in segments(given):
        new = bytearray(segment)
        for one in tablespace_records(segment, before):
            if one.offset is not None:
                new[one.offset : one.offset + 8] = flipped(segment[one.offset : one.offset + 8])
            if one.oid is not None:
                found[one.oid] = one.location
        changed.append(bytes(new))
        before = segment[-PAGE:]
    assert found == created
    assert changed == segments(wanted)


def test_a_link_that_leads_outside_is_refused(tmp_path: Path) -> None:
    copy = Copy(str(tmp_path / "copy"))
    (tmp_path / "copy/data/pg_tblspc").mkdir(parents=True)
    copy.add_tablespace("16384", "/mnt/fast", "PG_15_1")
    copy.check_links()
    (tmp_path / "copy/tablespaces/16384/PG_15_1/5").symlink_to(tmp_path / "copy-of-another")
    with pytest.raises(Failure, match="PG_15_1/5 leads outside the copy"):
        copy.check_links()
    copy.remove()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.skipif(ctypes.CDLL(None).syscall(444, None, 0, 1) < 1, reason="there is no Landlock")
def test_the_kernel_lets_a_confined_program_write_only_in_its_folders(tmp_path: Path) -> None:
    (tmp_path / "own").mkdir()
    (tmp_path / "live").write_text("rows")
    tries = "echo >own/file; echo >live; rm live; mkdir new; ln -s ../live own/link"
    confined = partial(confine, signal.SIGKILL, [str(tmp_path / "own")])
    subprocess.run(["sh", "-c", tries], cwd=tmp_path, preexec_fn=confined, check=False)
    assert sorted(one.name for one in tmp_path.rglob("*")) == ["file", "live", "own"]
    assert (tmp_path / "live").read_text() == "rows"


def test_a_manifest_tells_the_size_of_each_tablespace() -> None:
    text = """[backrest]
backrest-format=5

[backup:target]
pg_data={"path":"/data","type":"path"}
pg_tblspc/16384={"path":"/mnt/a b","tablespace-id":"16384","tablespace-name":"a","type":"link"}

[target:file]
pg_data/base/1/2={"checksum":"0","repo-size":5,"size":8192,"timestamp":1}
pg_tblspc/16384/PG_15_1/5/6={"checksum":"0","repo-size":5,"size":100,"timestamp":1}
pg_tblspc/16384/PG_15_1/5/7={"size":20,"timestamp":1}

[backrest]
backrest-checksum="0"
"""
    found = parse_manifest("label", text)
    assert (found.locations, found.sizes) == ({"16384": "/mnt/a b"}, {"data": 8192, "16384": 120})
    with pytest.raises(ValueError, match="label"):
        parse_manifest("label", text[:-40])


def test_folders_of_one_file_system_share_its_room(tmp_path: Path) -> None:
    most = free_bytes(str(tmp_path)) * 2 // 3
    check_free_space({f"{tmp_path}/a": most})
    with pytest.raises(Failure, match=f"on the disk of {tmp_path}, and"):
        check_free_space({f"{tmp_path}/a": most, f"{tmp_path}/b/c": most})


def test_files_that_are_kept_in_a_mount_point_are_not_the_servers(tmp_path: Path) -> None:
    inside = Path(aside("/proc", ".kept-1"))
    assert inside.parent == Path("/proc")
    for name in ("base", "global", "lost+found", inside.name):
        (tmp_path / name).mkdir()
    assert server_files(str(tmp_path)) == ["global", "base"]


def test_room_is_reserved_only_for_a_server_that_runs(tmp_path: Path) -> None:
    watch = Watch(Server(str(tmp_path), "", "", "", "", "", "", "", "", ""), ["/proc"])
    watch.looked -= 1
    watch.look(str, str)
    (tmp_path / "postmaster.pid").touch()
    watch.looked -= 1
    with pytest.raises(Failure, match="the disk of /proc is nearly full"):
        watch.look(str, str)


def test_a_check_leaves_room_for_the_wal_of_the_running_server(tmp_path: Path) -> None:
    server = Server(str(tmp_path), "", "", "", "", str(tmp_path), "", "", "", "")
    (tmp_path / "postmaster.pid").touch()
    (tmp_path / "pg_wal").mkdir()
    checked = replace(server, max_wal_size=1 << 50)
    assert reserve_of(checked, "/proc") == reserve_of(server, str(tmp_path)) == RESERVE
    before = reserve_of(checked, str(tmp_path))
    (tmp_path / "pg_wal/segment").write_bytes(bytes(1000))
    assert reserve_of(checked, str(tmp_path)) == before - 1000
    watch = Watch(checked, [str(tmp_path)])
    watch.looked -= 1
    with pytest.raises(Failure, match="is nearly full"):
        watch.look(str, str)


def staging_server(folder: Path) -> Server:
    (folder / "data/pg_wal").mkdir(parents=True)
    server = Server(f"{folder}/data", "", "", "", "", str(folder), "", "", "", "")
    return replace(server, max_wal_size=STAGING_WAL)


def test_replay_keeps_more_wal_than_a_small_server(tmp_path: Path) -> None:
    sizes = expected_sizes(staging_server(tmp_path), Manifest("", {}, {DATA_KEY: 0}), 700 << 20)
    assert sizes["pg_wal"] > 700 << 20


def test_wal_files_that_are_deleted_for_a_copy_count_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = staging_server(tmp_path)
    copy, free = Copy.of(server, ".restoring"), reserve_of(server, str(tmp_path)) - 1000
    monkeypatch.setattr(disks, "free_bytes", lambda _: free)
    (tmp_path / "data/pg_wal/segment").write_bytes(bytes(1000))
    check_room_beside(server, copy, {DATA_KEY: 5000}, {server.data: 6000})
    with pytest.raises(Failure, match="what must stay free"):
        check_room_beside(server, copy, {DATA_KEY: 5001}, {server.data: 6000})


@pytest.mark.parametrize("staging", [True, False])
def test_unmasked_data_is_deleted_also_if_it_has_overwritten_the_former(
    tmp_path: Path, *, staging: bool
) -> None:
    server = staging_server(tmp_path)
    copy = Copy.of(server, ".restoring")
    Path(copy.data).mkdir(parents=True)
    RestoreJournal(f"{copy.root}/restore.json", overwritten=True).reach(0)
    assert not take_back(server, staging=staging)
    assert Path(copy.data).exists() != staging
    assert not take_back(server, staging=staging), "it still knows that the former data is gone"


def test_a_copy_gets_no_more_memory_than_any_of_its_cgroups_has_left(tmp_path: Path) -> None:
    files = {
        "proc/meminfo": "MemTotal: 9000 kB\nMemAvailable:   8000 kB\n",
        "proc/self/cgroup": "0::/slice/unit\n",
        "sys/fs/cgroup/slice/unit/memory.max": "max\n",
        "sys/fs/cgroup/slice/memory.stat": "anon 100\nfile 4000\nshmem 20\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_memory(str(tmp_path)) == 8000 * 1024
    (tmp_path / "sys/fs/cgroup/slice/memory.max").write_text("5000\n")
    assert available_memory(str(tmp_path)) == 4880
