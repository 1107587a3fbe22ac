"""Two sites that are swapped, and an application that writes to them meanwhile."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count, islice, pairwise
from pathlib import Path
from typing import Any

import psycopg

from pgstead.operations.promote import COMMAND, Promotion
from pgstead.operations.session import open_session
from pgstead.operations.site_pair import open_pair
from pgstead.waiting import wait
from support import lived_in
from support.stack import Stack

LOG = logging.getLogger(__name__)


def promote(site: Stack, *words: str) -> Any:
    done = site.json("promote", str(site.file), "--yes", *words)
    LOG.info(done)
    return done


def refused(site: Stack, *words: str) -> str:
    """Why `promote` does nothing."""
    done = site.run("promote", str(site.file), "--yes", *words, code=None)
    assert done.returncode != 0, done.stdout
    LOG.info(done.stderr)
    return " ".join(done.stderr.split())


def take_steps() -> None:
    """A program: a `promote` of that file that is killed after so many steps."""
    file, steps = sys.argv[1:]
    with open_session(Path(file), command=COMMAND) as session, open_pair(session, COMMAND) as pair:
        work = Promotion(pair)
        work.plan()
        for step in islice(work.steps(), int(steps)):
            step.run()
        os._exit(0)


def admin(site: Stack) -> str:
    return site.dsn("--admin")


def ask(site: Stack, statement: str) -> list[Any]:
    """The first column, of the superuser's statement."""
    with psycopg.connect(admin(site), autocommit=True, connect_timeout=5) as session:
        cursor = session.execute(statement.encode())
        return [row[0] for row in cursor.fetchall()] if cursor.description else []


@dataclass
class SiteLedger:
    """Plain psycopg clients, by name. Each notes the rows that were confirmed to it, and when."""

    confirmed: dict[str, dict[int, float]]
    ids: Iterator[int] = field(default_factory=count)
    ended: threading.Event = field(default_factory=threading.Event)

    def write(self, name: str, uri: str) -> None:
        options: dict[str, Any] = {"connect_timeout": 2, "tcp_user_timeout": 3000}
        options |= {"keepalives_idle": 1, "keepalives_interval": 1}
        while not self.ended.wait(0.1):
            with suppress(psycopg.Error), psycopg.connect(uri, autocommit=True, **options) as to:
                while not self.ended.wait(0.005):
                    to.execute("INSERT INTO ledger VALUES (%s)", [row := next(self.ids)])
                    self.confirmed[name][row] = time.time()

    @property
    def moving(self) -> dict[str, dict[int, float]]:
        """The clients that know both sites."""
        return {name: rows for name, rows in self.confirmed.items() if name.startswith("both")}

    def goes_on(self) -> None:
        for name, rows in self.moving.items():
            _wait_more(name, rows)

    def lost(self, site: Stack) -> dict[int, float]:
        """The confirmed rows that it lacks."""
        confirmed = {k: at for rows in self.confirmed.values() for k, at in rows.copy().items()}
        with psycopg.connect(site.dsn()) as session:
            there = {row for (row,) in session.execute("SELECT id FROM ledger")}
        return {row: at for row, at in confirmed.items() if row not in there}


def _wait_more(name: str, rows: dict[int, float]) -> None:
    enough = len(rows) + 10
    wait(lambda: len(rows) > enough, deadline=60, what=f"more confirmed rows of {name}")


@contextmanager
def writing(first: Stack, second: Stack, *, pooled: bool = False) -> Iterator[SiteLedger]:
    """One client tries each site all the time: a second writer would confirm rows that get lost."""
    uris = {first.name: first.dsn(), second.name: second.dsn(), "both": first.dsn("--both-sites")}
    if pooled:
        uris["both, pooled"] = first.dsn("--both-sites", "--pooled")
    with psycopg.connect(uris["both"]) as session:
        session.execute("DROP TABLE IF EXISTS ledger; CREATE TABLE ledger (id int PRIMARY KEY)")
    ledger = SiteLedger({name: {} for name in uris})
    threads = [threading.Thread(target=ledger.write, args=one) for one in uris.items()]
    for thread in threads:
        thread.start()
    try:
        ledger.goes_on()
        yield ledger
    finally:
        ledger.ended.set()
        for thread in threads:
            thread.join()
    for name, rows in ledger.moving.items():
        gaps = sorted(round(b - a, 1) for a, b in pairwise(rows.values()))
        LOG.info("%s: %d rows; longest gaps: %s s", name, len(rows), gaps[-3:])
    LOG.info("%d rows in all", sum(map(len, ledger.confirmed.values())))


def up_keeps_the_roles(leading: Stack, following: Stack) -> None:
    for site in (following, leading):
        site.up()
    assert ask(leading, "SELECT pg_is_in_recovery()") == [False]
    assert ask(following, "SELECT pg_is_in_recovery()") == [True]


def swap(to: Stack, former: Stack, ledger: SiteLedger) -> None:
    done = promote(to)
    assert (done["way"], done["other_follows"]) == ("swap", True)
    ledger.goes_on()
    up_keeps_the_roles(to, former)
    ledger.goes_on()
    assert not ledger.lost(to)


def swapped_and_back(first: Stack, second: Stack, *, pooled: bool = False) -> None:
    """No confirmed row is lost, and all else is as before."""
    before = lived_in.contents(admin(first))
    with writing(first, second, pooled=pooled) as ledger:
        swap(second, first, ledger)
        swap(first, second, ledger)
    after = lived_in.contents(admin(first))
    changed = lived_in.differences(before, after, unlogged=False, slots=False)
    assert [one for one in changed if "ledger" not in one] == []
