"""Warm the next leader's cache: its machine reads the blocks that the leader has in its buffers.

That fills the kernel's page cache. A standby's `shared_buffers` could only be filled by an
extension in each database.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from pgstead import agent
from pgstead.agent.postgres.read_ahead import BlockGroup, pack_blocks
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import DataFolder, PatroniScope
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.deadline import Question
from pgstead.errors import NotReady, PgsteadError
from pgstead.parallel import side_by_side
from pgstead.reach.base import as_user
from pgstead.waiting import wait

SECONDS = 10.0

FEWEST_BLOCKS = 4096
"""Clients fetch fewer (32 MB) themselves without noticing it."""

MOST_BLOCKS = 1 << 20
"""For one pass over the buffers; a fast disk needs all of `SECONDS` for as many (8 GB)."""

_GROUPS, _COMMANDS = 3000, 4
"""Groups of blocks that fit into a command line of 128 kB, and such commands at a time."""

_FACTS = """
select (select setting::int8 from pg_settings where name = 'shared_buffers'),
  current_setting('block_size')::int,
  exists (select from pg_event_trigger where evtenabled in ('A', 'R'))"""

# Nothing of this is committed. As a replica, the session fires no ordinary event trigger. A library
# keeps the signatures of its functions, since pg_upgrade keeps their definitions.
_PREPARE = """
begin;
set local session_replication_role = replica;
set local work_mem = '64MB';
set local jit = off;
create function pg_temp.buffers(
  out id int4, out file oid, out tablespace oid, out database oid, out fork int2, out block int8,
  out dirty bool, out usage int2, out pins int4
) returns setof record language c as '$libdir/pg_buffercache', 'pg_buffercache_pages'"""

# In a select list, the function's rows are not stored before they are filtered. The paths are those
# of PostgreSQL's relpath.c.
_HOTTEST = """
declare hottest cursor for
with layout as materialized (
  select setting::int8 as segment, 'PG_' || current_setting('server_version_num')::int / 10000
    || '_' || catalog_version_no as version
  from pg_settings, pg_control_system() where name = 'segment_size'
), blocks as (
  select (buffer).* from (select pg_temp.buffers() as buffer) as buffers
  where (buffer).usage between {lowest} and {highest} limit {most}
), groups as (
  select tablespace, database, file, fork, block / 64 * 64 as first,
    bit_or(1::int8 << mod(block, 64)::int) as bitmap
  from blocks group by 1, 2, 3, 4, 5 order by max(usage) desc, count(*) desc
)
select concat(
    case tablespace when 1664 then 'global' when 1663 then 'base/' || database
      else concat_ws('/', 'pg_tblspc', tablespace, version, database) end,
    '/', file, (array['_fsm', '_vm', '_init'])[fork], '.' || nullif(first / segment, 0)),
  mod(first, segment), bitmap
from groups, layout"""


def warm_cache(scope: PatroniScope, leader: str, successor: str) -> None:
    """Warm the cache of a member from the leader's, hottest blocks first, for `SECONDS` at most.

    A handover works without it, so nothing is raised but `Interrupted`. A leader that follows
    another site cannot tell its blocks, since it cannot create a function.
    """
    machine, folder = scope.machine_of(leader), scope.folders.get(scope.machine_of(successor) or "")
    if machine is None or folder is None:
        return
    ends_at = time.monotonic() + SECONDS

    def warm() -> None:
        with suppress(PgsteadError), as_superuser(scope, scope.members[machine]) as server:
            copy_cache(server, folder, ends_at)

    is_done = partial(Question(warm, SECONDS).is_done_within, 0.2)
    with suppress(NotReady):
        wait(is_done, deadline=SECONDS, what=f"{successor} to warm its cache", interval=(0, 0))


def copy_cache(server: PostgresClient, folder: DataFolder, ends_at: float) -> None:
    """Read the blocks of the server's buffers in a standby's folder, until that monotonic time."""
    buffers, block_size, has_triggers = server.rows(_FACTS)[0]
    if has_triggers:  # they may run a role's code, even for a replica
        return

    def read(groups: list[BlockGroup]) -> int:
        left, packed = ends_at - time.monotonic(), pack_blocks(block_size, groups)
        argv = agent.command("postgres/read_ahead.py", folder.path, f"{left:.1f}", packed)
        return folder.reach().run(as_user("postgres", argv), timeout=SECONDS).code

    server.run(f"set statement_timeout = '{SECONDS:g}s'; {_PREPARE}")
    for groups in _hottest(server, buffers):
        if sum(group.bitmap.bit_count() for group in groups) < FEWEST_BLOCKS:
            continue
        commands = [groups[at : at + _GROUPS] for at in range(0, len(groups), _GROUPS)]
        if any(side_by_side(read, commands)) or time.monotonic() >= ends_at:
            break
    server.run("rollback")


def _hottest(server: PostgresClient, buffers: int) -> Iterator[list[BlockGroup]]:
    """The server's blocks in portions; only those that are asked for leave it.

    Sorting a large cache would take all the time, so it gets a pass for each range of usage counts.
    """
    for lowest, highest in ((0, 5),) if buffers <= MOST_BLOCKS else ((5, 5), (2, 4), (0, 1)):
        server.run(_HOTTEST.format(lowest=lowest, highest=highest, most=MOST_BLOCKS))
        while rows := server.rows(f"fetch {_GROUPS * _COMMANDS} from hottest"):
            yield [BlockGroup(file, first, bitmap % (1 << 64)) for file, first, bitmap in rows]
        server.run("close hottest")
