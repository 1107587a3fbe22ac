"""Whom commits and subscribers wait for: members, and nobody else. For Patroni's process.

While Patroni 4.1 has no synchronous standby, it sets `synchronous_standby_names` to `*`, so that
a subscriber, another site or pg_basebackup acknowledges commits. After a bootstrap and after some
starts and promotions, it sets nothing. Then postgresql.conf names all members instead. Patroni
knows that list by the server's own name in it, and is told that it is `*`. Nor does it learn of
the aliases of `namesakes.py`.

From PostgreSQL 17 on, `synchronized_standby_slots` names the same standbys. So what a subscriber
has read is as safe as an acknowledged commit, and a standby holds it up only until Patroni has
dropped that one.

A value that ALTER SYSTEM has given to one of these settings would take precedence, and is removed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from pgstead.agent.patroni.namesakes import BORROWED, streaming_name
from pgstead.agent.patroni.wrapping import has_slot, patroni_module, read_roster, wrapping
from pgstead.agent.postgres.standby_settings import (
    ALIAS,
    COMMITS,
    HOLDS_SINCE,
    NAMESAKES,
    SUBSCRIBERS,
    any_of,
)


class _Settings:
    """Computes what is added to Patroni's parameters, and remembers what was `written`."""

    def __init__(self) -> None:
        self.written: dict[str, Any] = {}
        self.streaming: Collection[str] = ()
        self._kept_megabytes = 0

    def of(self, server: Any) -> dict[str, Any]:
        cluster, given = patroni_module("global_config"), server.config.get("parameters")
        parameters = server.config._server_parameters  # noqa: SLF001
        commits = (parameters.get(COMMITS) or "").replace(ALIAS, "")
        names = _names_in(commits)
        is_strict = cluster.is_synchronous_mode and cluster.is_synchronous_mode_strict
        settings: dict[str, Any] = {}
        if names & {"*", server.name} or (is_strict and not names):
            names = {*read_roster()["addresses"]} - {server.name}
            commits = any_of({server.name, *names})
            names = names.intersection(self.streaming) or names
        commits = re.sub(r'[^ ,()"]+', lambda word: streaming_name(word[0]), commits)
        if commits and commits != parameters.get(COMMITS):
            settings[COMMITS] = commits
        holds = server.major_version >= HOLDS_SINCE and SUBSCRIBERS not in given
        if holds and str(parameters.get("wal_level")).lower() == "logical":
            settings[SUBSCRIBERS] = ",".join(self._slots(server, names))
        if BORROWED:
            settings[NAMESAKES] = ",".join(sorted(BORROWED))
        if self._kept_megabytes:
            settings["wal_keep_size"] = self._kept_megabytes
        return settings

    def keep_wal_for(self, server: Any, slots: Collection[str]) -> None:
        """pg_rewind brings a slot's WAL, which the restartpoint before its copy would remove."""
        if all(has_slot(server, slot) for slot in slots):
            self._kept_megabytes = 0
        elif not self._kept_megabytes:  # a limit, in case the copy keeps failing
            present = sum(file.stat().st_size for file in os.scandir(f"{server.data_dir}/pg_wal"))
            self._kept_megabytes = 1024 + (present >> 20)

    def _slots(self, server: Any, names: Collection[str]) -> list[str]:
        """Before PostgreSQL 17.7, parallel queries fail if one of these slots does not exist."""
        if server.name in read_roster()["never_lead"]:
            return []
        slots = sorted(map(patroni_module("dcs").slot_name_from_member_name, names))
        return [slot for slot in slots if has_slot(server, slot)] or slots


def _names_in(setting: str | None) -> set[str]:
    try:
        return {*patroni_module("postgresql.sync").parse_sync_standby_names(setting or "").members}
    except ValueError:  # after a bootstrap, Patroni writes `ANY None (*)`
        return {"*"}


def _reset_overrides(server: Any) -> None:
    with open(f"{server.data_dir}/postgresql.auto.conf", encoding="latin-1") as file:
        names = {line.partition("=")[0].strip().lower() for line in file}
    for name in names & {COMMITS, SUBSCRIBERS}:
        server.query(f"ALTER SYSTEM RESET {name}")
        server.reload()
        patroni_module("ha").logger.warning("undid ALTER SYSTEM SET %s, which risks commits", name)


def name_only_members() -> None:
    settings, postgresql = _Settings(), patroni_module("postgresql")

    @wrapping(postgresql.Postgresql)
    def synchronous_standby_names(read: Any, server: Any) -> str:
        setting: str = read(server).replace(ALIAS, "")
        return "*" if server.name in _names_in(setting) else setting

    @wrapping(postgresql.ConfigHandler)
    def write_postgresql_conf(write: Any, config: Any, configuration: Any = None) -> None:
        parameters = (configuration or config._server_parameters).copy()  # noqa: SLF001
        added = settings.of(config._postgresql)  # noqa: SLF001
        parameters.update(added)
        write(config, parameters)
        settings.written = added

    @wrapping(postgresql.SlotsHandler)
    def sync_replication_slots(sync: Any, slots: Any, *arguments: Any) -> Any:
        """Patroni ends each round with this, and knows no reason to write the file."""
        to_copy, server = sync(slots, *arguments), slots._postgresql  # noqa: SLF001
        with suppress(Exception):  # the server is down or its disk is full: the next round tries
            settings.keep_wal_for(server, to_copy)
            settings.streaming = [row["application_name"] for row in server.pg_stat_replication()]
            if settings.of(server) != settings.written:
                server.config.write_postgresql_conf()
                server.reload()
            if patroni_module("global_config").is_synchronous_mode:
                _reset_overrides(server)
        return to_copy
