"""lost_site.py SETTINGS [ACTION ROLE SCOPE]: closes a site that the other one has replaced.

In a cluster with a second site, Patroni runs this in place of `pre_promote.py`, and as the callback
after a server has started. It starts every server as a standby, so a lost site takes no write
before it has asked the other one. Without an answer it opens, and goes on asking.

A closed site is a standby cluster without a source. So it stays closed when the other site cannot
be reached any more, and nothing rewinds it until `pgstead promote --discard` gives it a source.
"""

from __future__ import annotations

import json
import math
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.wait import ask_all, attempts
from pgstead.agent.common.wal import WAL_FILE_NAME, timeline_of
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import member_from
from pgstead.agent.daemon.web import web_request
from pgstead.agent.health.sites import REPLACED, replaced_on
from pgstead.agent.patroni.pre_promote import run_pre_promote
from pgstead.agent.patroni.skipped_timelines import SKIPPED, SKIPPED_TIMELINES
from pgstead.agent.rebuild.conditions import LEADER_WAL_QUERY, LeaderWal

_REACH_SECONDS = 1.5
"""For a host of the other site to accept a connection. TCP repeats a lost packet after 1 s."""

_ANSWER_SECONDS = _REPEAT_SECONDS = 5

_WAS_LED = """SELECT greatest(pg_last_xact_replay_timestamp(), checkpoint_time)
  BETWEEN pg_postmaster_start_time() AND now() + '1 min' FROM pg_control_checkpoint()"""
"""Whether this standby has WAL that was written since its start. Then this is a failover."""

_SITE_LEADS = """SELECT NOT pg_is_in_recovery()
  OR pg_read_file('patroni.dynamic.json')::json ->> 'standby_cluster' IS NULL
  AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')"""
"""A standby speaks for its site only in a failover: a new copy has that file from its source."""

_SITE_FOLLOWS = """
SELECT pg_read_file('patroni.dynamic.json')::json ->> 'standby_cluster' IS NOT NULL"""

_UPTIME = "SELECT extract(epoch FROM now() - pg_postmaster_start_time())"

_END_APPLICATIONS = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
  WHERE backend_type = 'client backend' AND usename <> current_user"""

_SWEEPS = 4
"""How often sessions are ended, since a login may be under way when pg_hba.conf changes."""

_CLOSED_HEADER = "# Closed to applications: the other site was promoted without this one.\n"


def last_forced_timeline(wal: LeaderWal) -> int:
    """The timeline that began with the last promotion without the other site; 0 if none did."""
    line = [*sorted(wal.left), wal.current]
    return max(
        (new for at, new in enumerate(line[1:]) if new - line[at] > SKIPPED_TIMELINES), default=0
    )


class SiteGate:
    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.member, self.other = member_from(settings["member"]), settings["other_site"]
        assert self.member.etcd is not None  # noqa: S101 - only Patroni runs this
        self.etcd = Etcd(self.member.etcd, self.member.address, timeout=1.0, patient=True)
        self.hba, self.patroni = f"{self.member.data}/pg_hba.conf", os.getppid()
        self.forced = 0

    def allows_promotion(self) -> bool:
        if ask_all(self._ask_own, [_WAS_LED], _REACH_SECONDS) == [[["t"]]]:
            return True
        self._ask_other_site()
        if self.forced <= self._timeline():
            return True
        print(f"{self.other['name']} has a later timeline; asking etcd", file=sys.stderr)
        for _ in attempts(math.inf, 0.5):
            if os.getppid() != self.patroni:
                break
            with suppress(OSError):
                if not (self._close_if_replaced() or self._config()[0].get("standby_cluster")):
                    return True
                # Patroni ends this program when it loses the key. After an exit code it would
                # also give up its next promotion, however much later that is.
                key = self.etcd.read("leader").get("leader")
                if key and key.value == self.member.name:
                    self.etcd.write(delete=["leader"], unchanged={"leader": key.revision})
        return False

    def guard_logins(self, *, ask: bool) -> None:
        """Keep applications out for as long as this server has the data of a closed site.

        Patroni writes its own pg_hba.conf at each start and reload, so nothing has to be undone.
        """
        closed_on, sweeps = 0, _SWEEPS
        for _ in attempts(math.inf, 0.5):
            if not self._runs():
                return
            with suppress(OSError):
                if ask and not self._config()[0].get("standby_cluster"):
                    self._ask_other_site()
                ask, is_closed = False, (read_text(self.hba) or "").startswith(_CLOSED_HEADER)
                closed_on = self._close_if_replaced() or closed_on
                if closed_on <= self._timeline():
                    if is_closed:
                        web_request(f"{self.member.api}/reload", self.member.tls, "POST", {})
                    return
                if not is_closed:
                    write_durably(self.hba, _CLOSED_HEADER + "\n".join(self.other["closed_hba"]))
                    sweeps = _SWEEPS
                if sweeps:
                    self._ask_own(f"SELECT pg_reload_conf(); {_END_APPLICATIONS}")
                    sweeps -= 1

    def ask_again(self) -> bool:
        """Close if the other site has led without this one. False as long as it does not answer.

        Not if that site has started later than this one: it was lost in turn, and this one may have
        the applications' latest writes.
        """
        try:
            if not self._runs() or self._config()[0].get("standby_cluster"):
                return True
            ask = partial(self._forced_at, uptime=float(self._ask_own(_UPTIME)[0][0]))
        except OSError:
            return False
        answers = ask_all(ask, self.other["hosts"], _ANSWER_SECONDS)
        timelines = [answer for answer in answers if isinstance(answer, int)]
        self.forced = max(timelines, default=0)
        if self.forced > self._timeline():
            self.guard_logins(ask=False)
        return bool(timelines)

    def _runs(self) -> bool:
        return os.getppid() == self.patroni and bool(read_postmaster(self.member.data).pid)

    def _close_if_replaced(self) -> int:
        """The other site's timeline if this site is closed, or else 0. Raises `OSError`."""
        config, revision = self._config()
        if config.get("standby_cluster"):
            self.forced = 0  # from here on, only `pgstead promote` decides
            return replaced_on(config)
        if self.forced <= max(self._timeline(), config.get(SKIPPED) or 0):
            return 0
        config["standby_cluster"] = {"restore_command": "false", REPLACED: self.forced}
        if not self.etcd.write({"config": json.dumps(config)}, unchanged={"config": revision}):
            raise OSError("Patroni's configuration has just changed")
        print(f"{self.other['name']} leads, so this site stays closed", file=sys.stderr, flush=True)
        return self.forced

    def _config(self) -> tuple[dict[str, Any], int]:
        if not (key := self.etcd.read("config").get("config")):
            raise OSError("Patroni's configuration is not in etcd")
        return json.loads(key.value), key.revision

    def _timeline(self) -> int:
        names = filter(WAL_FILE_NAME.fullmatch, os.listdir(f"{self.member.data}/pg_wal"))
        return max(map(timeline_of, names), default=0)

    def _ask_own(self, query: str) -> list[list[str]]:
        with closing(SqlSession(self.member, crowded=True)) as session:
            return session.rows(query)

    def _ask_other_site(self) -> None:
        answers = ask_all(self._forced_at, self.other["hosts"], _ANSWER_SECONDS)
        timelines = [answer for answer in answers if isinstance(answer, int)]
        if not timelines:
            print(
                f"cannot ask {self.other['name']} whether it leads: {answers[0]}", file=sys.stderr
            )
        self.forced = max(timelines, default=0)

    def _forced_at(self, host: str, uptime: float = 0) -> int:
        """0 also if its server has run for less than `uptime` seconds. Raises `OSError`."""
        port = self.other.get("port", 5432)
        socket.create_connection((host, port), _REACH_SECONDS).close()
        login = {"sslrootcert": self.other["ca"], "connect_timeout": str(_ANSWER_SECONDS)}
        with closing(
            SqlSession(replace(self.member, port=port), host, crowded=True, **login)
        ) as session:
            if session.rows(_SITE_LEADS) != [["t"]]:
                if session.rows(_SITE_FOLLOWS) != [["t"]]:
                    raise OSError(f"{host} is only a standby there")
                return 0
            if uptime and float(session.rows(_UPTIME)[0][0]) < uptime:
                return 0
            return last_forced_timeline(LeaderWal.of(session.rows(LEADER_WAL_QUERY)[0]))


def keep_asking(file: str, settings: Mapping[str, Any], gate: SiteGate) -> None:
    """Until the other site answers. `up` may bring new passwords, or end the pairing, meanwhile."""
    for _ in attempts(math.inf, _REPEAT_SECONDS):
        now = json.loads(Path(file).read_bytes())
        if "other_site" not in now or os.getppid() != gate.patroni:
            return
        if now != settings:
            settings, gate = now, SiteGate(now)
        if gate.ask_again():
            return


def _run_gate(file: str, *argv: str) -> int:
    settings = json.loads(Path(file).read_bytes())
    # An `up` that ends the pairing writes the settings before it replaces this program.
    gate = SiteGate(settings) if "other_site" in settings else None
    if argv and argv[0].startswith("on_"):
        if gate:
            gate.guard_logins(ask=argv[0] != "on_role_change")
            keep_asking(file, settings, gate)
        return 0
    return run_pre_promote(file, *argv) if argv or not gate or gate.allows_promotion() else 1


if __name__ == "__main__":
    os._exit(_run_gate(*sys.argv[1:]))  # threads may be waiting in libpq
