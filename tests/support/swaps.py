"""Two sites that are swapped, and an application that writes to them meanwhile."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import AbstractContextManager
from itertools import islice
from pathlib import Path
from typing import Any

import psycopg

from pgstead.operations.session import open_session
from pgstead.operations.sites.pair import open_pair
from pgstead.operations.sites.promote import COMMAND, Promotion
from support import lived_in
from support.site_ledger import SiteLedger, writing_to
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


def writing(
    first: Stack, second: Stack, *, pooled: bool = False
) -> AbstractContextManager[SiteLedger]:
    """The application writes; `first` leads."""
    both = [first.dsn("--both-sites"), *([first.dsn("--both-sites", "--pooled")] if pooled else [])]
    return writing_to(first.dsn(), second.dsn(), *both)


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
    assert not ledger.lost(to.dsn())


def swapped_and_back(first: Stack, second: Stack, *, pooled: bool = False) -> None:
    """No confirmed row is lost, and all else is as before."""
    before = lived_in.contents(admin(first))
    with writing(first, second, pooled=pooled) as ledger:
        swap(second, first, ledger)
        swap(first, second, ledger)
    after = lived_in.contents(admin(first))
    changed = lived_in.differences(before, after, unlogged=False, slots=False)
    assert [one for one in changed if "ledger" not in one] == []
