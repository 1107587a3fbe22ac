"""Whether a major upgrade would work. All of this is done while the old version serves."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pgstead.agent.common.units import format_size, some
from pgstead.agent.health.checks import collation_words
from pgstead.agent.postgres import role_code
from pgstead.clusters.backups.catalog import LONGEST
from pgstead.clusters.client_waits import client_waits
from pgstead.clusters.patroni import slots
from pgstead.clusters.pooler.pause import settings_of
from pgstead.clusters.upgrades import fallback
from pgstead.clusters.upgrades.fallback import WayBack
from pgstead.clusters.upgrades.standbys import Layout, refusals
from pgstead.errors import MissingSoftware, Refused
from pgstead.membership import PAUSE_SECONDS
from pgstead.operations.backups import pgbackrest_release
from pgstead.operations.planning.package_sources import check_machines
from pgstead.operations.planning.preflight import check_start
from pgstead.operations.upgrades.members import Members
from pgstead.parallel import for_each
from pgstead.waiting import waiting_for, working

WRITES_STOP = 9.0
"""Seconds that writes stop, besides those for the schema; see docs/benchmarks.md."""


@dataclass(frozen=True, slots=True)
class Checked:
    """What an upgrade would do. With `problems`, none is begun; `notes` are what it changes.

    Writes stop for about so many `seconds`.
    """

    name: str
    old: str
    new: str
    problems: tuple[str, ...]
    notes: tuple[str, ...]
    seconds: float


class Checks(Members):
    """Installs the new version, and tries on the schema and the files what the upgrade will do."""

    say: Callable[[str], None]
    behind: frozenset[str]
    """Standbys that cannot link their files: they copy all data."""
    layouts: dict[str, Layout]

    def checked(self) -> Checked:
        """Prepare the upgrade, and see whether it would work."""
        self.find_leader("be upgraded")
        if seen := fallback.look(self.session.platform, self.everyone):
            raise Refused(
                f"{self.target.name} still keeps PostgreSQL {seen.way.old} of the last upgrade",
                hint="`pgstead upgrade --finish` removes it",
            )
        note = self.note
        self.say(f"check whether PostgreSQL {note.new} can take the data")
        self.wanted = self._built(note.new)
        machines = list(map(self.session.machine, self.everyone))
        check_machines(self.session, machines, self.say)
        if unfit := pgbackrest_release.too_old(self.session, machines):
            self._built(note.old)
            self.send()
            reasons = (*unfit, pgbackrest_release.advice(self.session))
            return Checked(self.target.name, note.old, note.new, reasons, (), WRITES_STOP)
        self._install()
        check_start(self.session, {one: self._programs(note.new) for one in self.everyone})
        self._built(note.old)
        self.send()
        with waiting_for(f"pg_upgrade's checks on {note.leader}", LONGEST):
            found = self._call(note.leader, "prepare")
        problems, notes = self._plan_way_back(found["code"])
        of_standbys, copies = self._plan_links(found)
        return Checked(
            self.target.name,
            note.old,
            note.new,
            (*found["problems"], *of_standbys, *(f"upgrade.fallback: {one}" for one in problems)),
            (*self._notes(found), *copies, *notes),
            WRITES_STOP + found["seconds"],
        )

    def remaining_problems(self) -> list[str]:
        """Do what had to wait for the user's answer; nothing is stopped yet."""
        with waiting_for(f"the last checks on {self.note.leader}", LONGEST):
            return list(self._call(self.note.leader, "confirm")["problems"])

    def _plan_links(self, of_leader: Mapping[str, Any]) -> tuple[list[str], list[str]]:
        """Find the standbys that could not link their files now; gives problems and notes."""
        standbys, way = self.note.standbys, self.note.way
        found = self._call_all("inspect", standbys)
        problems = [f"{name}: {why}" for name, one in found.items() for why in one["problems"]]
        self.layouts = {
            name: Layout(tuple(one["tablespaces"]), one["wal_disk"])
            for name, one in {**found, self.note.leader: of_leader}.items()
        }
        if of_leader["problems"]:
            return problems, []
        first = self._compared(standbys)
        # A table that is dropped or truncated meanwhile differs only once.
        again = self._compared([name for name, files in first.items() if files])
        unlinked = {
            name: why for name, files in again.items() for key, why in files.items()
            if key in first[name]
        }  # fmt: skip
        if way and way.follower in unlinked:
            problems.append(f"upgrade.fallback: {way.follower}: {unlinked.pop(way.follower)}")
        self.behind = frozenset(unlinked)
        return [*problems, *self._refusals(unlinked)], [
            copies_all(*one) for one in unlinked.items()
        ]

    def _compared(self, standbys: Sequence[str]) -> dict[str, dict[str, str]]:
        """What each of them lacks of the leader's files."""
        if not standbys:
            return {}
        measured = self._call(self.note.leader, "measure")
        sizes = self._fetch(measured["packed"])

        def compare(machine: str) -> Any:
            self._push(machine, "pack", sizes)
            return self._call(machine, "compare", until=measured["position"])

        with waiting_for("the standbys to compare their files with the leader's", LONGEST):
            return for_each(compare, standbys)

    def _refusals(self, unlinked: Mapping[str, str]) -> Iterator[str]:
        return refusals(
            unlinked,
            self.linked,
            confirming=self._setting("synchronous_node_count") or 0,
            leader=self.layouts[self.note.leader],
            layouts=self.layouts,
        )

    def _plan_way_back(self, named_code: Sequence[str]) -> tuple[list[str], list[str]]:
        """Choose the standby that keeps the old version; gives problems and notes."""
        note, leader = self.note, self.session.machine(self.note.leader)
        if not leader.fallback:
            asked = "; see `upgrade.fallback`" if note.standbys else ""
            return [], [f"no rollback is possible once the new version has taken writes{asked}"]
        if not slots.possible(self.scope.first.settings):
            return ["needs wal_level: logical"], []
        least = 2 + self.scope.first.settings.get("synchronous_node_count", 0)
        able = [one for one in note.standbys if one in self.scope.may_lead]
        if 1 + len(able) < least:
            which = "members" if len(able) == len(note.standbys) else "members that may lead"
            return [f"needs {least} {which}, since one of them has to copy the data again"], []
        # The follower finds the rows that it updates through its indexes.
        sorting = self._call_all("collations", able)
        alike = [one for one in able if not sorting[one]["collations"]]
        way = WayBack(note.old, note.new, note.leader, leader.peer_address, (alike or able)[-1])
        self.note = replace(note, way=way)
        found, rooms = self._call(way.source, "survey"), self._call_all("room")
        found["wal_apart"] = [name for name, one in rooms.items() if one["wal_apart"]]
        self.note = replace(note, way=replace(way, databases=found["databases"]))
        problems, notes = fallback.findings(found)
        if not alike:
            notes.append(
                f"{way.follower} sorts text differently from the indexes, so a rollback may lack"
                " updates and deletes: run `pgstead reindex` before the upgrade"
            )
        if code := [name for name in found["code"] if name not in named_code]:
            notes.append(role_code.warning(f"while it follows, PostgreSQL {way.old}", code))
        span, room = f"{leader.fallback / 3600:.3g} h", rooms[way.follower]
        if room["free"] < room["needed"]:
            sizes = f"needs {format_size(room['needed'])}, and has {format_size(room['free'])} free"
            problems.append(f"{way.follower} is to hold the data of both versions: it {sizes}")
        return problems, [
            f"PostgreSQL {way.old} follows on {way.follower} for {span}, or until a schema changes",
            *notes,
        ]

    def _notes(self, found: Mapping[str, Any]) -> Iterator[str]:
        if found["subscriptions"] and int(self.note.old) < 17:  # noqa: PLR2004 - it keeps them
            names = some(found["subscriptions"])
            yield f"its own subscriptions lose their position, and must be made again: {names}"
        if (found["longest"] or 0) > 1:
            yield (
                f"transactions that do not end within {client_waits().transactions:g} s are aborted"
                f" (--wait-transactions); the oldest has run for {found['longest']:.0f} s"
            )
        yield from self.pooled_clients()
        if found["altered"]:
            yield f"settings made with ALTER SYSTEM are dropped: {', '.join(found['altered'])}"
        if found["code"]:
            yield role_code.warning("pg_upgrade", found["code"])
            yield (
                "so the new version gets the schema on trial only after you agree, and the expected"
                " outage leaves out the time for it"
            )
        yield from left_to_do(found)

    def pooled_clients(self) -> Iterator[str]:
        """Sentences about what the clients of connection poolers notice."""
        poolers: dict[str, list[str]] = {}
        for name, settings in settings_of(self.served).items():
            poolers.setdefault(_notice(settings), []).append(name)
        for words, names in poolers.items():
            yield f"clients of the connection pooler on {some(names)} {words}"

    def _install(self) -> None:
        """Install the new version beside the old one."""

        def install(machine: str) -> None:
            early, _ = self._changed(machine)
            if early:
                for step in self.session.platform.update(self.wanted[machine], early):
                    with working(step.title):
                        step.run()
            program = f"{self._programs(self.note.new)}/pg_upgrade"
            if self.session.platform.reach(machine).run(["test", "-x", program]).code != 0:
                raise MissingSoftware(
                    f"{machine} has no {program}",
                    hint=f"install postgresql-{self.note.new} on all members; pgstead does that"
                    " only with `install_dependencies: true`",
                )

        for_each(install, self.everyone)


def _notice(settings: Mapping[str, str] | None) -> str:
    """What the clients of a pooler with these settings notice."""
    if settings is None:
        return "get errors, since it does not answer and cannot be paused"
    if settings["pool_mode"] == "session":
        return "are disconnected, since it is in session mode; new ones wait"
    if settings["listen_addr"]:  # a supervised PgBouncer is lent its sockets
        return (
            f"wait, but may get errors after {PAUSE_SECONDS} s: if an earlier release of pgstead"
            " has started it, run `pgstead up` and restart it first"
        )
    return "wait and get no error, unless a timeout of their own ends first"


def copies_all(machine: str, why: str) -> str:
    """A sentence about a standby that is not linked."""
    return f"{machine} cannot link its files, and copies all data once the others follow: {why}"


def left_to_do(found: Mapping[str, Any]) -> Iterator[str]:
    """Sentences about what the leader could not do, in the trial or after the upgrade."""
    for one in found["outdated"]:
        yield f"an extension keeps its version, since ALTER EXTENSION ... UPDATE fails: {one}"
    for one in found.get("unanalyzed", ()):
        yield f"a table has no statistics, since ANALYZE fails: {one}"
    if places := [collation_words(*one) for one in found.get("collations", {}).items()]:
        yield (
            f"text is sorted differently from the indexes in {some(places)}; queries may miss rows"
            " until `pgstead reindex` has rebuilt them"
        )
