"""The task `collations`: keeps reads and the lead away from a member that sorts differently.

Settings: `file` is for Patroni's tags, in its configuration folder; `may_lead` is whether the stack
file lets this member lead. A restart keeps the file, so the load balancers need no agent.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.alerts.succession import read_view
from pgstead.agent.common.files import read_text, remove_file, write_durably
from pgstead.agent.common.pgdata import data_version, is_running, read_postmaster
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import EtcdView
from pgstead.agent.health.queries import CollationReader, member_opener
from pgstead.agent.postgres.collations import (
    COLLATIONS_TAG,
    DIFFERENT,
    SAME,
    UNKNOWN,
    mark_statement,
    needs_mark,
)

_TICK_SECONDS, _ASK_SECONDS = 0.5, 5.0
"""Between two looks at the server's process, and between two questions to it."""

_UNUSED_SECONDS = 30.0
"""Between two questions to a settled server that uses no collation of a library."""

_UNSEEN_SECONDS = 60.0
"""After its start, a standby waits for so long for a database that cannot be asked."""

ELECTION_SECONDS = 20.0
"""After so long without a leader, a member that sorts differently is as good as any."""

_TAGS_HEAD = "# Written by pgstead's agent: how this member sorts text, compared to the indexes.\n"


def tags_for(verdict: str, *, is_preferred: bool) -> dict[str, object]:
    """Patroni's default priority is its lowest, so the other members get a higher one."""
    if not verdict:
        return {}
    closed = {} if verdict == SAME else {"noloadbalance": True}
    preferred = {"failover_priority": 2} if is_preferred else {}
    # Outside quorum mode, only a synchronous standby can take over.
    confirming = {"sync_priority": 2} if is_preferred and verdict == SAME else {}
    return {COLLATIONS_TAG: verdict, **closed, **preferred, **confirming}


def _stored_tags(file: str) -> dict[str, Any]:
    with suppress(ValueError, KeyError, TypeError):
        return dict(json.loads((read_text(file) or "").removeprefix(_TAGS_HEAD))["tags"])
    return {}


def _store_tags(file: str, tags: Mapping[str, object]) -> None:
    if tags:
        write_durably(file, f"{_TAGS_HEAD}{json.dumps({'tags': tags})}\n", only_writer=True)
    else:
        remove_file(file)


def _running_server(data: str) -> str:
    """Its process id; empty if there is none."""
    return read_postmaster(data).pid if is_running(data) else ""


def _bears_reload(data: str) -> bool:
    """Whether the server has read its configuration, and is not about to be started again.

    In a reload, Patroni empties and rewrites those files, even while it starts the server.
    """
    return is_running(data) and read_postmaster(data).status not in ("", "stopping")


def _is_tagged(view: EtcdView | None) -> bool:
    """Whether any member has found collations in use."""
    members = (stored_json(view.keys, f"members/{name}") for name in view.members) if view else ()
    return any(COLLATIONS_TAG in (one.get("tags") or ()) for one in members)


def _close_before_start(agent: Agent, settings: Mapping[str, Any]) -> None:
    """At boot, this ends before Patroni starts. A new member learns from the others."""
    member, verdict = agent.member, _stored_tags(settings["file"]).get(COLLATIONS_TAG)
    was_open = verdict == SAME and not _running_server(member.data)
    is_new = not (verdict or data_version(member.data))
    if was_open or (is_new and _is_tagged(read_view(member))):
        _store_tags(settings["file"], tags_for(UNKNOWN, is_preferred=False))


@task("collations", before=_close_before_start)
def run_collations(agent: Agent, settings: Mapping[str, Any]) -> None:
    tagger = CollationTagger(agent, settings)
    while True:
        tagger.round()
        agent.pause(_TICK_SECONDS)


class CollationTagger:
    """A server may start with other libraries, so it gets reads only once it has been asked."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self._agent, self._member, self._settings = agent, agent.member, settings
        self._reader = CollationReader()
        self._verdict: str = _stored_tags(settings["file"]).get(COLLATIONS_TAG, "")
        # That no server runs is news to the first round.
        self._server = _running_server(self._member.data) or None
        self._started_at = self._led_at = time.monotonic()
        self._asked_at = -math.inf
        self._is_overdue = False
        self._reloaded: Mapping[str, object] | None = None

    def round(self) -> None:
        server, now = _running_server(self._member.data), time.monotonic()
        if server != self._server:
            self._server, self._started_at, self._asked_at = server, now, -math.inf
            self._verdict = UNKNOWN if self._verdict == SAME else self._verdict
            self._publish()
        is_urgent = server and self._verdict == UNKNOWN and now - self._started_at < _UNSEEN_SECONDS
        pause = _UNUSED_SECONDS if self._agent.is_settled and not self._verdict else _ASK_SECONDS
        if is_urgent or now - self._asked_at >= pause:
            self._asked_at = now
            if server:
                self._ask_server()
            self._ask_cluster()
        self._publish()

    def _ask_server(self) -> None:
        """That a server takes no session is told elsewhere, but not that it then gets no reads."""
        is_new = time.monotonic() - self._started_at < _UNSEEN_SECONDS
        try:
            found = self._reader.look(member_opener(self._member))
        except OSError as error:
            if self._verdict == UNKNOWN and not is_new and SqlSession(self._member).ping():
                why = f"its server gets no reads, since it cannot be asked how it sorts: {error}"
                self._agent.report(self._agent.task, error=why)
            return
        self._agent.report(self._agent.task, error=None)
        if found["differing"]:
            self._conclude(DIFFERENT)
        elif not (found["unseen"] and is_new):
            self._conclude(SAME if found["in_use"] else "")
        if not found["standby"]:
            unmarked = (
                name for name, each in found["differing"].items() if any(map(needs_mark, each))
            )
            self._mark(unmarked, found["major"])

    def _conclude(self, verdict: str) -> None:
        name = self._member.name
        if verdict == DIFFERENT != self._verdict:
            effect = "as a standby it gets no reads, and it is the last choice as leader"
            self._agent.event("seen", f"{name} sorts text differently from the indexes: {effect}")
        elif self._verdict == DIFFERENT != verdict:
            self._agent.event("seen", f"{name} sorts text as the indexes do")
        self._verdict = verdict

    def _mark(self, databases: Iterable[str], major: int) -> None:
        """Handing the lead back to a member with the former rules does not repair the indexes."""
        hurried = "SET synchronous_commit = local; SET lock_timeout = '1s'; SET jit = off;"
        for name in databases:
            try:
                with closing(SqlSession(self._member, dbname=name)) as session:
                    session.rows(hurried + mark_statement(major))
            except OSError as error:
                self._agent.log(f"cannot record that indexes are written in two orders: {error}")

    def _ask_cluster(self) -> None:
        """A new member learns from the others that collations are in use, before it starts."""
        is_new = not (self._verdict or self._server)
        view = read_view(self._member) if is_new or self._verdict == DIFFERENT else None
        if is_new and _is_tagged(view):
            self._verdict = UNKNOWN
        leader = view and view.members.get(view.leader)
        is_led = view and leader and leader.running and (leader.primary or view.cluster.follows)
        if is_led or not (view and self._server):
            self._led_at = time.monotonic()
        self._is_overdue = time.monotonic() - self._led_at > ELECTION_SECONDS

    def _publish(self) -> None:
        differs, file = self._verdict == DIFFERENT, self._settings["file"]
        is_preferred = self._verdict == SAME or (differs and self._is_overdue)
        last_choice = differs and not is_preferred
        self._agent.report(
            self._agent.task, differs=differs or None, last_choice=last_choice or None
        )
        tags = tags_for(self._verdict, is_preferred=is_preferred and self._settings["may_lead"])
        if tags != _stored_tags(file):
            _store_tags(file, tags)
            self._reloaded = None
        if tags != self._reloaded and _bears_reload(self._member.data):
            with suppress(OSError):  # a Patroni that is down reads the file when it starts
                self._reload(tags)

    def _reload(self, tags: Mapping[str, object]) -> None:
        """A reload holds up Patroni's loop, so there is none if it has these tags already."""
        api, tls = self._member.api, self._member.tls
        said = web_request(f"{api}/patroni", tls)[1]
        if not isinstance(said, dict):
            return
        has = said.get("tags") or {}
        if any(has.get(name) != tags.get(name) for name in (COLLATIONS_TAG, "failover_priority")):
            web_request(f"{api}/reload", tls, "POST", {})
        self._reloaded = tags
