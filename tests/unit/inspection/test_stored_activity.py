"""The file of samples: its size, its formats, and a disk or a file that fails."""

import os
import random
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pgstead.agent.activity.periods import HOUR, MINUTE
from pgstead.agent.activity.report import report
from pgstead.agent.activity.sampler import Recorder
from pgstead.agent.activity.store import MOST_BYTES, WEEK, NewerFormat, Store
from pgstead.clusters.inspection.load import Span
from support.activity import crowded_minute, load_of, slot_of

START = 1_800_000_000
ONE_MINUTE = Span(START, START + MINUTE)
SAMPLES = slot_of(START, {("select ?", "CPU"): 3})


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "a ?#%.sqlite"


def query(file: Path, sql: str, *values: object) -> list[tuple[object, ...]]:
    with closing(sqlite3.connect(file, isolation_level=None)) as database:
        return database.execute(sql, values).fetchall()


def test_only_the_owner_reads_the_files(file: Path) -> None:
    with closing(Store(str(file), writes=True)) as store:
        store.add(START, SAMPLES)
        assert [path.stat().st_mode & 0o777 for path in file.parent.iterdir()] == [0o600] * 3


def test_a_week_of_crowded_minutes_fits_and_older_ones_go(file: Path) -> None:
    chance = random.Random(1)
    with closing(Store(str(file), writes=True)) as store:
        for minute in range(START, START + HOUR + MINUTE, MINUTE):
            store.add(minute, crowded_minute(minute, chance))
    assert file.stat().st_size * (WEEK // HOUR + 1) < MOST_BYTES
    assert len(load_of(Span(START, START + HOUR), db=file).statements) == 10
    with closing(Store(str(file), writes=True)) as store:
        for minute in range(START + HOUR, START + WEEK + 3 * HOUR, HOUR):
            store.add(minute, slot_of(minute, {}))
    for table in ("minutes", "hours"):
        assert query(file, f"select min(start) from {table}") == [(START + 2 * HOUR,)]


def test_a_clock_that_jumps_loses_nothing(file: Path) -> None:
    with closing(Store(str(file), writes=True)) as store:
        for minute in (START, START + 100 * WEEK, START):
            store.add(minute, slot_of(minute, {("select ?", "CPU"): 3}))
    assert load_of(Span(START, START + WEEK), db=file).waits[0].seconds == 6


def test_a_file_of_format_1_is_read_and_continued(file: Path) -> None:
    shutil.copy(Path(__file__).with_name("activity-1.sqlite"), file)
    with closing(Store(str(file), writes=True)) as store:
        store.add(START + WEEK, slot_of(START + WEEK, {}))
    ((first,),) = query(file, "select min(start) from minutes")
    assert isinstance(first, int)
    for span in (Span(first, first + HOUR), Span(first - HOUR, first + 5 * HOUR)):
        load = load_of(span, db=file)
        (blocker,) = (peak.blocker for peak in load.peaks if peak.wait == "Lock:relation")
        assert (blocker.state, blocker.client.application) == ("idle in transaction", "billing")
        assert blocker.victims == ("select * from orders where id = ?",)
        assert 20 in [statement.calls for statement in load.statements]
        assert load.members[0].host["processor"].most > 0
        assert load.poolers[0].machine == "load-balancer-1"


def test_a_newer_file_is_left_alone(file: Path) -> None:
    query(file, "pragma user_version = 2")
    content = file.read_bytes()
    with pytest.raises(NewerFormat, match=r"has format 2.*delete the file"):
        Recorder(str(file)).record(START, SAMPLES)
    assert "has format 2" in report(str(file), *ONE_MINUTE, 5)["error"]
    assert file.read_bytes() == content


@pytest.mark.parametrize("kept", [0, 4096])
def test_a_damaged_file_is_replaced(file: Path, kept: int) -> None:
    with closing(Store(str(file), writes=True)) as store:
        store.add(START, SAMPLES)
    file.write_bytes(file.read_bytes()[:kept] + b"\xff" * 8192)
    assert "cannot be read" in report(str(file), *ONE_MINUTE, 5)["error"]
    with closing(Recorder(str(file))) as recorder:
        recorder.record(START, SAMPLES)
        recorder.record(START, SAMPLES)
    assert load_of(ONE_MINUTE, db=file).waits[0].seconds == 3


def test_a_damaged_row_is_a_time_without_samples(file: Path) -> None:
    with closing(Store(str(file), writes=True)) as store:
        store.add(START, SAMPLES)
    query(file, "update minutes set period = x'00'")
    assert not load_of(ONE_MINUTE, db=file).has_samples


def test_a_deleted_file_is_created_again(file: Path) -> None:
    with closing(Recorder(str(file))) as recorder:
        recorder.record(START, SAMPLES)
        file.unlink()
        recorder.record(START, SAMPLES)
    assert load_of(ONE_MINUTE, db=file).waits[0].seconds == 3


ON_A_SMALL_DISK = """
import os, sys
from pgstead.agent.activity.periods import Period
from pgstead.agent.activity.report import report
from pgstead.agent.activity.sampler import Recorder

os.chdir(sys.argv[1])
file = os.path.abspath("samples")
with open("ballast", "wb") as ballast:
    ballast.write(bytes(20 << 20))
recorder = Recorder(file)
for _ in range(2):
    recorder.record(0, Period())
print(recorder.is_stopped, os.listdir(), report(file, 0, 60, 5)["error"])
os.unlink("ballast")
recorder.record(0, Period())
print(recorder.is_stopped, os.path.exists(file))
"""


def test_nothing_is_written_while_the_disk_is_nearly_full(tmp_path: Path) -> None:
    if os.geteuid():
        pytest.skip("only root can mount a disk")
    mount = 'mount -t tmpfs -o size=310m tmpfs "$2" && exec "$0" -c "$1" "$2"'
    argv = ["unshare", "--mount", "sh", "-c", mount, sys.executable, ON_A_SMALL_DISK, tmp_path]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["True ['ballast'] its disk is nearly full", "False True"]
    assert done.stderr.count("has stopped: the disk is nearly full") == 1
