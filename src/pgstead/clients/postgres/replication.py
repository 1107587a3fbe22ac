"""PostgreSQL's replication: standbys, slots and WAL."""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace

from pgstead.agent.postgres.standby_settings import MEMBER_NAME
from pgstead.agent.postgres.wal_positions import SLOT_LACKS_WAL
from pgstead.clients.postgres.statements import Statements


@dataclass(frozen=True, slots=True)
class LogicalSlot:
    """A subscriber's slot; the server keeps `retained` bytes of WAL for it.

    A `lost` one lacks WAL that it needs. Since PostgreSQL 17, standbys can copy a `failover` slot;
    such a copy is `synced`.
    """

    name: str
    database: str
    active: bool
    retained: int
    plugin: str = "pgoutput"
    lost: bool = False
    failover: bool = False
    synced: bool = False


@dataclass(frozen=True, slots=True)
class Slot:
    name: str
    active: bool


class ReplicationStatements(Statements):
    """The part of `PostgresClient` for standbys and replication slots."""

    def in_recovery(self) -> bool:
        """Whether this server is a standby."""
        return bool(self.rows("select pg_catalog.pg_is_in_recovery()")[0][0])

    def streaming(self) -> tuple[str, ...]:
        """The application names of the standbys that stream from here."""
        rows = self.rows(
            f"select {MEMBER_NAME} from pg_catalog.pg_stat_replication"  # noqa: S608
            " where state = 'streaming' order by 1"
        )
        return tuple(row[0] for row in rows)

    def slots(self) -> tuple[Slot, ...]:
        rows = self.rows("select slot_name, active from pg_catalog.pg_replication_slots")
        return tuple(Slot(*row) for row in rows)

    def slots_with_readers(self) -> set[str]:
        """Those that somebody reads, or, from PostgreSQL 14 on, has read transactions from."""
        names = {slot.name for slot in self.slots() if slot.active}
        if self.rows("select pg_catalog.to_regclass('pg_catalog.pg_stat_replication_slots')")[0][0]:
            read = "select slot_name from pg_catalog.pg_stat_replication_slots where total_txns > 0"
            names.update(name for (name,) in self.rows(read))
        return names

    def logical_slots(self) -> tuple[LogicalSlot, ...]:
        """The slots of subscribers."""
        rows = self.rows(
            "select slot_name, database, active, coalesce(pg_catalog.pg_wal_lsn_diff("  # noqa: S608
            " case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()"
            " else pg_catalog.pg_current_wal_lsn() end, restart_lsn), 0)::pg_catalog.int8, plugin,"
            f" {SLOT_LACKS_WAL},"
            " pg_catalog.to_jsonb(slot) from pg_catalog.pg_replication_slots as slot"
            " where slot_type = 'logical' and not temporary order by 1"
        )
        return tuple(
            replace(
                LogicalSlot(*row),
                lost=bool(too_old) or columns.get("wal_status") == "lost",
                failover=bool(columns.get("failover")),
                synced=bool(columns.get("synced")),
            )
            for *row, too_old, columns in rows
        )

    def create_slot(self, name: str, plugin: str) -> None:
        """Create a logical slot for this database; that waits for running transactions."""
        self.rows("select pg_catalog.pg_create_logical_replication_slot(%s, %s)", name, plugin)

    def keep_catalog(self, horizons: Iterable[int]) -> None:
        """Keep the catalog rows that slots with these `catalog_xmin` need, until the session ends.

        The session must be a WAL sender's. It sends the feedback of a standby with such slots.
        """
        from pgstead.clients.postgres.bounded import send_upstream  # noqa: PLC0415 - heavy

        newest = int(self.texts("select txid_snapshot_xmax(txid_current_snapshot())")[0])
        # The ids wrap around, and the server ignores one that it has not seen yet.
        ages = ((newest - horizon + 2**31) % 2**32 - 2**31 for horizon in horizons)
        epoch, oldest = divmod(newest - max(0, *ages), 2**32)
        slot = f"pgstead_horizon_{self._connection.info.backend_pid}"
        self.run(f"CREATE_REPLICATION_SLOT {slot} TEMPORARY PHYSICAL")
        start = f"START_REPLICATION SLOT {slot} PHYSICAL {self.texts('IDENTIFY_SYSTEM')[2]}"
        with self._client_errors(start):
            send_upstream(self._connection, start, struct.pack("!c16xII", b"h", oldest, epoch))

    def drop_slot(self, name: str) -> None:
        """Remove a logical slot if it is there, unless somebody reads it."""
        self.rows(
            "select pg_catalog.pg_drop_replication_slot(slot_name)"
            " from pg_catalog.pg_replication_slots where slot_name = %s and slot_type = 'logical'",
            name,
        )

    def switch_wal(self) -> None:
        """End the current file of WAL, so that it is archived; a standby refuses."""
        self.rows("select pg_catalog.pg_switch_wal()")
