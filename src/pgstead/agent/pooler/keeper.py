"""keeper FOLDER SETTINGS: looks after the pools of the PgBouncer whose console is in FOLDER.

PgBouncer's start script runs it for each process, and again when it ends, which it does once its
own file has changed. So a new release needs no restart of the service. What it sets on the console
lasts until a reload.
"""

from __future__ import annotations

import math
import re
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path

from pgstead.agent.common.wait import attempts, wait_until
from pgstead.agent.daemon.libpq import Session, SqlError
from pgstead.agent.pooler.cancel_requests import (
    holds_cancels,
    settings_for_cancels,
    waiting_cancels,
)
from pgstead.agent.pooler.console import PASSWORD_CHECK, Rows, argument, count_pools, is_logging_in
from pgstead.agent.pooler.idle_connections import IDLE_TIMEOUT, IdleConnections, deserted_databases
from pgstead.agent.pooler.pool_sizes import PER_ROLE, RESERVE, SIZE, has_tenants, pool_sizes
from pgstead.agent.pooler.room import RoomGauge, held
from pgstead.agent.pooler.shortages import databases_to_reconnect, shortages

_OWN = "pgbouncer"
"""The name of the console's database, and of the pooler's role."""

_LOOK_SECONDS = 1.0
_GLANCE_SECONDS, _FEW_LOGINS = 0.025, 3
"""Between looks, only two totals are read. A few pools can fill the server in a tenth of a second,
so more logins than those, or than a 25th of the server, make the sizes due."""

_CANCEL_SECONDS = 0.05
"""The longest that cancel requests keep the pools from growing, and the least time in between."""

_SETTING = re.compile(r"^(\w+) = (.*)$", re.MULTILINE)


class Keeper:
    """Its methods raise `SqlError` if the console fails."""

    def __init__(self, folder: Path, settings: Path) -> None:
        self._folder, self._settings = folder, settings
        self._place = {"host": str(folder), "port": "1", "options": ""}
        self.console = Session(**self._place, user=_OWN, dbname=_OWN)
        self._files: dict[str, str] = {}
        self._values: dict[str, str] = {}
        self._idle, self._gauge = IdleConnections(), RoomGauge(**self._place)
        self._logging_in = threading.Thread()

    def tend(self, until: float) -> None:
        """Look at the pools, and watch them up to that moment if they have clients to expect."""
        self._values = {row["key"]: row["value"] for row in self._ask("SHOW CONFIG")}
        totals, pools = self._totals(), self._ask("SHOW POOLS")
        if self._values.get("auth_dbname") == PASSWORD_CHECK:
            self._connect_password_check(pools)
        if self._values["pool_mode"] == "session":
            return
        files = (self._settings, self._settings.with_name("transaction.ini"))
        self._files = dict(_SETTING.findall("".join(file.read_text() for file in files)))
        pools = _of_tenants(pools)
        self._fit_idle_connections(pools)
        # The supervisor ends a former process once its console, too, has no client.
        if RESERVE in self._files and (count_pools(pools)[0] or self._is_newest()):
            self._watch(totals, pools, until)
        else:
            self._fit_sizes(pools)

    def _watch(self, totals: tuple[int, int], pools: Rows, until: float) -> None:
        """Fit the sizes now, and after logins, news of the room, or a likely cancel request."""
        servers, clients = totals
        while True:
            room = self._gauge.room
            self._fit_sizes(pools)
            size = int(self._values[SIZE])
            few = max(_FEW_LOGINS, room.limit // 25 if room else 0)
            can_shrink = size > 1 or any(held(pool) > few for pool in pools)
            most_servers = servers + few if can_shrink else math.inf
            known_clients, cancels_at = clients, math.inf
            if holds_cancels(pools, size):
                known_clients = clients if self._pass_cancel_requests(pools) else -1
                cancels_at = time.monotonic() + _CANCEL_SECONDS
            for _ in attempts(until - time.monotonic(), _GLANCE_SECONDS):
                servers, clients = self._totals()
                may_cancel = clients != known_clients and time.monotonic() > cancels_at
                if servers > most_servers or may_cancel or room is not self._gauge.room:
                    break
            if time.monotonic() >= until:
                return
            pools = _of_tenants(self._ask("SHOW POOLS"))

    def _totals(self) -> tuple[int, int]:
        """The connections to the server; and the clients, among which are cancel requests."""
        totals = {row["list"]: int(row["items"]) for row in self._ask("SHOW LISTS")}
        return totals["used_servers"], totals["used_clients"] - totals["login_clients"]

    def _fit_sizes(self, pools: Rows) -> None:
        room = self._gauge.room
        is_divided = has_tenants(self._files, pools, room)
        closely = is_divided or self._idle.has_many(pools)
        if closely or RESERVE in self._files:
            database = self._values.get("auth_dbname") or "postgres"  # 1.18 has none
            self._gauge.refresh(database, self._files["auth_file"], pools, closely=closely)
        keeps_idle = self._values[IDLE_TIMEOUT] != self._files[IDLE_TIMEOUT]
        sizes = pool_sizes(self._files, pools, self._gauge.room, keeps_idle=keeps_idle)
        # A reload may have restored the files' sizes since the look.
        self._values |= {name: "" for name in sizes if sizes[name] != self._files.get(name, "0")}
        self._set(sizes)
        if is_divided and room and (found := shortages(pools, room, int(sizes[PER_ROLE]))):
            self._reconnect(databases_to_reconnect(found, self._ask("SHOW SERVERS")))

    def _fit_idle_connections(self, pools: Rows) -> None:
        usual, now = self._files[IDLE_TIMEOUT], self._values[IDLE_TIMEOUT]
        names = deserted_databases(pools) if now != usual else ()
        servers = self._ask("SHOW SERVERS") if names else []
        self._reconnect(self._idle.to_close([row for row in servers if row["database"] in names]))
        self._set({IDLE_TIMEOUT: self._idle.timeout(usual, now, pools, self._gauge.room)})

    def _reconnect(self, databases: Iterable[str]) -> None:
        for word in filter(None, map(argument, databases)):
            with suppress(SqlError):  # it may have another encoding
                self._ask(f"RECONNECT {word}")

    def _pass_cancel_requests(self, pools: Rows) -> bool:
        """Whether none is left."""
        if not waiting_cancels(pools):
            return True
        opening = settings_for_cancels(pools)
        before = {name: self._values[name] for name in reversed(opening)}
        self._set(opening)
        have_passed = wait_until(
            lambda: not waiting_cancels(self._ask("SHOW POOLS")),
            _CANCEL_SECONDS,
            _CANCEL_SECONDS / 10,
        )
        self._set(before)
        return have_passed

    def _connect_password_check(self, pools: Rows) -> None:
        """Get its connection back after a failover or a pause, before the pools fill the server.

        PgBouncer opens it only for a login. One that failed would make it refuse the next client,
        so this waits until other pools are connected.
        """
        own = [row for row in pools if row["database"] == PASSWORD_CHECK]
        is_under_way = is_logging_in(own) or self._logging_in.is_alive()
        if count_pools(pools)[1] and not (any(count_pools(own)) or is_under_way):
            self._logging_in = threading.Thread(target=self._begin_login, daemon=True)
            self._logging_in.start()

    def _begin_login(self) -> None:
        """PgBouncer looks for the role, which does not exist, and then asks for its password."""
        with suppress(SqlError):
            Session(**self._place, user=PASSWORD_CHECK, dbname=PASSWORD_CHECK).rows("")

    def _is_newest(self) -> bool:
        started = self._folder.parent.glob("*/peers.ini")
        return max(started, key=lambda file: file.stat().st_mtime).parent == self._folder

    def _set(self, wanted: Mapping[str, str]) -> None:
        for name, value in wanted.items():
            if value != self._values[name]:
                self._ask(f"SET {name} = '{value}'")
                self._values[name] = value

    def _ask(self, command: str) -> Rows:
        rows = self.console.rows(command)
        return [dict(zip(self.console.columns, row)) for row in rows]


def _of_tenants(pools: Rows) -> Rows:
    return [pool for pool in pools if _OWN not in (pool["database"], pool["user"])]


def keep(program: Path, folder: Path, settings: Path) -> None:
    """An error is logged once it has come twice in a row: PgBouncer may just be ending."""
    keeper, text, errors = Keeper(folder, settings), program.read_bytes(), ["", ""]
    while program.read_bytes() == text:
        until, error = time.monotonic() + _LOOK_SECONDS, ""
        try:
            with closing(keeper.console):
                keeper.tend(until)
        except (OSError, KeyError, ValueError) as failure:  # a later version may have other columns
            error = repr(failure)
        if error and error == errors[1] != errors[0]:
            print(f"ERROR cannot fit the pools to the server: {error}", file=sys.stderr)
        errors = [errors[1], error]
        time.sleep(max(until - time.monotonic(), 0))


if __name__ == "__main__":
    keep(*map(Path, sys.argv))
