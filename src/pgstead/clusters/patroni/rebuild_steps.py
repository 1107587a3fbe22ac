"""Copy a standby again from the leader: what is checked before, and the steps."""

from __future__ import annotations

import json
import posixpath
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import yaml

from pgstead import agent
from pgstead.agent.common.pgdata import parse_controldata
from pgstead.agent.common.wait import attempts
from pgstead.agent.common.wal import parse_lsn
from pgstead.agent.rebuild.conditions import (
    COPYING,
    FRESH_DAMAGE,
    LEADER_WAL_QUERY,
    PASSING_STATES,
    REBUILD_COMMAND,
    LeaderWal,
    Rebuild,
    RebuildCandidate,
    RebuildVerdict,
    damage_in,
    decide_rebuild,
    is_serving,
    removed_segment,
)
from pgstead.clients.patroni import LEADER, NodeStatus
from pgstead.clients.postgres import connect
from pgstead.clusters import condition, work
from pgstead.clusters.backups import calls
from pgstead.clusters.groups import PatroniScope, api, status_of
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.standby_copies import StandbyCopies
from pgstead.engine.resource import Step, Steps, holding
from pgstead.errors import NotReady, PgsteadError, PlatformError
from pgstead.membership import PatroniMember
from pgstead.platforms.base import KEPT, Platform, stamp
from pgstead.reach.base import Finished, Reach, as_user, real_path
from pgstead.reach.work import DELETING, read_crash_recovery, run_patiently
from pgstead.waiting import AGAIN, latest, wait

SILENCE = 600.0
"""Seconds without progress after which the wait for a new copy ends."""

_LEADER_SECONDS = 30.0
"""For a busy leader to say that it still leads."""

_RECOVERY_SECONDS = 15.0

_REPOSITORY_SECONDS = 30
"""For a repository to say whether it has a segment. Without an answer, nothing is copied."""


@dataclass(frozen=True, slots=True)
class Examined:
    """A member, what to do about it, and who leads."""

    machine: str
    member: PatroniMember
    leader: str
    verdict: RebuildVerdict


def damaged(
    platform: Platform, scope: PatroniScope, answers: Mapping[str, NodeStatus | None]
) -> tuple[Examined, ...]:
    """The standbys with damaged data that `up` replaces or refuses; `answers` are by machine.

    Only machines whose Patroni answers while PostgreSQL does not stream are examined.
    """
    leading = any(one and one.role in (*LEADER, "primary") for one in answers.values())
    ailing = [
        machine
        for machine, one in answers.items()
        if leading and one and not serves_well(one) and one.state not in PASSING_STATES
    ]
    found = (examine(platform, scope, machine, named=False) for machine in ailing)
    return tuple(one for one in found if one.verdict.do is not Rebuild.NOTHING)


def serves_well(status: NodeStatus) -> bool:
    """Whether PostgreSQL runs, and streams if it is a standby."""
    return is_serving(status.state, status.role, streams=status.streams)


def examine(platform: Platform, scope: PatroniScope, machine: str, *, named: bool) -> Examined:
    """What to do about one member; `named`: the user asked for it."""
    member = scope.members[machine]
    view = patroni_view.look(scope)
    leader = view.leader.name if view and view.leader else ""
    node = view.node(member.name) if view else None
    status = status_of(member)
    standby = RebuildCandidate(
        member.name,
        leads=bool(node and node.leader),
        streams=bool(node and node.serving),
        copying=bool(status and status.state == COPYING),
    )
    others = [n.name for n in view.nodes if n.serving and not n.leader] if view else []
    if leader and not standby.leads and not standby.copying:
        standby = _looked_into(platform, scope, machine, standby, leader, named=named)
    verdict = decide_rebuild(
        standby,
        leader=leader,
        paused=bool(view and view.paused),
        others=[name for name in others if name != member.name],
        named=named,
    )
    return Examined(machine, member, leader, verdict)


def _looked_into(
    platform: Platform,
    scope: PatroniScope,
    machine: str,
    standby: RebuildCandidate,
    leader: str,
    *,
    named: bool,
) -> RebuildCandidate:
    """The standby with what its files say.

    A standby that streams has nothing that the leader lacks. WAL is read only if it may be
    deleted.
    """
    if standby.streams:
        return RebuildCandidate(standby.name, streams=True, ahead=False)
    reach = platform.reach(machine)
    damage, ahead = "", None
    with suppress(PgsteadError):
        data = Data.of(reach)
        if recovery := data.lasting_recovery():
            return RebuildCandidate(standby.name, recovery=recovery)
        damage = _proven_damage(platform, machine, data)
        status = status_of(scope.members[machine])
        if status and status.state in PASSING_STATES:  # it began to copy, or to start, meanwhile
            return RebuildCandidate(standby.name, copying=status.state == COPYING)
        if damage or status is None or named:
            ahead = data.ahead(_timelines(scope, leader))
    return RebuildCandidate(standby.name, damage=damage, ahead=ahead)


def _proven_damage(platform: Platform, machine: str, data: Data) -> str:
    """WAL that the leader has removed is no damage while a repository may have it."""
    damage = data.damage()
    if not data.has_archive or not (segment := removed_segment(damage)):
        return damage
    with suppress(PgsteadError):
        if calls.ask(platform, machine, "lost", segment=segment, seconds=_REPOSITORY_SECONDS):
            return damage
    return ""


@dataclass(frozen=True, slots=True)
class Data:
    """A member's data folder and PostgreSQL's programs, by their real paths on its machine."""

    reach: Reach
    folder: str
    programs: str
    has_archive: bool = False

    @classmethod
    def of(cls, reach: Reach) -> Data:
        """As Patroni's own configuration file says."""
        from pgstead.modules.patroni_server.machine import FOLDER  # noqa: PLC0415 - hardly ever

        file = f"{FOLDER}/patroni.yml"
        text = reach.read(file)
        settings = (yaml.safe_load(text) if text else None) or {}
        try:
            return cls(
                reach,
                settings["postgresql"]["data_dir"],
                settings["postgresql"].get("bin_dir") or "",
                "recovery_conf" in settings["postgresql"],
            )
        except KeyError, TypeError:
            raise PlatformError(f"{real_path(reach, file)} names no data folder") from None

    def damage(self) -> str:
        """Why PostgreSQL cannot use the data, in its own words; empty if nothing shows that."""
        if wrong := self._examine():
            return str(wrong)
        seen = condition.read(self.reach, self.folder, condition.LOGGING[:1])
        fresh = [line.text for line in seen.log if time.time() - line.at.timestamp() < FRESH_DAMAGE]
        return damage_in(fresh)

    def lasting_recovery(self) -> str:
        """How far its crash recovery is; empty if it is in none, or that ends in a moment."""
        for _ in attempts(_RECOVERY_SECONDS, 1.0):
            if not (recovery := read_crash_recovery(self.reach, self.folder)):
                break
        return recovery

    def ahead(self, leader: LeaderWal) -> bool | None:
        """Whether its WAL holds transactions that the leader lacks; None if it cannot be read."""
        ahead: bool | None = self._examine(json.dumps(asdict(leader)))
        return ahead

    def keep(self) -> str:
        """Keep all of its files under another name, at no cost of time or space; gives the folder.

        Patroni deletes the original folder, and with it one name (hard link) of each file.
        """
        aside = f"{self.folder}{KEPT}{stamp()}"
        words = agent.command("rebuild/keep-data.sh", self.folder, aside, KEPT)
        hint = "nothing was removed; make room on that disk, or copy the folder elsewhere"
        done = self._run(words, "to be kept")
        return done.check(f"the old data in {self.folder} cannot be kept", hint=hint).stdout.strip()

    def remove(self) -> None:
        """Remove the folder of a member whose Patroni is down; its files are kept elsewhere."""
        words = agent.command("rebuild/remove-data.sh", self.folder)
        self._run(words, "to be removed", DELETING).check(f"{self.folder} cannot be removed")

    def shut_down_at(self) -> tuple[int, int] | None:
        """Timeline and position of the last checkpoint, if it is a primary's clean shutdown."""
        program = posixpath.join(self.programs, "pg_controldata")
        argv = as_user("postgres", ["env", "LC_ALL=C", program, self.folder])
        done = self.reach.run(argv, timeout=3)
        said = parse_controldata(done.stdout)
        if "WARNING" in said or said.get("Database cluster state") != "shut down":
            return None
        timeline = int(said["Latest checkpoint's TimeLineID"])
        return timeline, parse_lsn(said["Latest checkpoint location"])

    def empty_tablespaces(self) -> None:
        """Delete their files, while Patroni is down: a new copy needs empty folders."""
        words = agent.command("rebuild/empty-tablespaces.sh", self.folder)
        done = self._run(words, "to lose its tablespaces")
        done.check(f"the tablespaces of {self.folder} cannot be emptied")

    def _examine(self, *leader: str) -> Any:
        words = agent.command("rebuild/main.py", self.programs, self.folder, *leader)
        done = self._run(words, "to be examined")
        return json.loads(done.stdout) if done.code == 0 else None

    def _run(self, argv: list[str], purpose: str, stage: str = "") -> Finished:
        """Not as root: the user postgres can change the data, and the file that names programs."""
        what, argv = f"{self.folder} {purpose}", as_user("postgres", argv)
        return run_patiently(self.reach, argv, self.folder, what=what, stage=stage)


def _timelines(scope: PatroniScope, leader: str) -> LeaderWal:
    """The leader's WAL, as PostgreSQL itself reports it. Raises `ClientError`."""
    member = scope.members[scope.machine_of(leader) or ""]
    with connect(superuser_login(member)) as server:
        return LeaderWal.of(server.rows(LEADER_WAL_QUERY)[0])


def steps(
    platform: Platform,
    scope: PatroniScope,
    found: Examined,
    kept: Callable[[str], None] = lambda _: None,
) -> Steps:
    """Copy a member again. Its old data is removed only after it was kept, if it must be.

    `kept` is called with the folder that holds it then.
    """
    name = found.member.name
    if found.verdict.do in (Rebuild.KEEP, Rebuild.COPY):
        yield from StandbyCopies(scope, name).steps()
        if found.verdict.do is Rebuild.KEEP:
            yield Step(f"keep the old data of {name}", partial(_keep, platform, found, kept))
        title = f"copy {name} again from {found.leader}"
        yield Step(title, partial(_copy, platform, scope, found))
    words = partial(condition.last_words, platform, [found.machine])
    copied = partial(wait_copied, scope, found.member, words)
    yield Step(f"wait until {name} serves", copied, is_long=True)


def _keep(platform: Platform, found: Examined, kept: Callable[[str], None]) -> None:
    kept(Data.of(platform.reach(found.machine)).keep())


def _copy(platform: Platform, scope: PatroniScope, found: Examined) -> None:
    """Have Patroni remove the data and copy the leader's.

    A Patroni that does not run because it refuses the data copies as soon as there is none.
    """
    client = api(found.member)
    keeps = found.verdict.do is Rebuild.KEEP
    data = Data.of(platform.reach(found.machine)) if keeps else None
    if data:
        data.keep()
    _confirm_leader(scope, found)
    if client.answers():
        client.reinitialize()
    elif data:
        data.remove()
    else:
        raise NotReady(f"Patroni of {found.member.name} does not answer any more")


def _confirm_leader(scope: PatroniScope, found: Examined) -> None:
    """The verdict holds for one leader. Without it, a failover may need this member's data.

    Patroni goes on calling a server the primary that stops, has crashed or has lost the leader
    key. So the server must run, and etcd must name it.
    """
    machine = scope.machine_of(found.leader)

    def still_leads() -> bool | None:
        """None while that cannot be told."""
        status = status_of(scope.members[machine]) if machine else None
        holder = patroni_view.leader(scope)
        if holder != found.leader:
            return None if holder is None else False
        if machine is None:  # it has left the stack file, so it cannot be asked
            return True
        return status.role in (*LEADER, "primary") if status and status.state == "running" else None

    if not latest(
        still_leads,
        lambda answer: answer is not None,
        deadline=_LEADER_SECONDS,
        interval=(0.2, 1.0),
        what=f"{found.leader} to confirm that it leads",
    ):
        raise NotReady(
            f"{found.leader} no longer leads, so the data of {found.member.name} was not removed",
            hint=AGAIN,
        )


def wait_copied(scope: PatroniScope, member: PatroniMember, words: Callable[[], str]) -> None:
    """Wait until it serves, for as long as the copy and its replay make progress."""
    state = [""]

    def serves() -> bool:
        status = status_of(member)
        state[:] = [status.state if status else "Patroni does not answer"]
        return patroni_view.serves(scope, member.name)

    wait(
        serves,
        deadline=SILENCE,
        what=f"{member.name} to serve",
        error=lambda: "; ".join(filter(None, (state[0], words()))),
        interval=(0.2, 1.0),
        progress=work.of_scope(scope),
    )


def mend(platform: Platform, scope: PatroniScope) -> Steps:
    """Copy the standbys that `damaged` finds, one after the other, and wait for each."""
    for machine, member in scope.members.items():
        found = examine(platform, scope, machine, named=False)
        status = status_of(member)
        if found.verdict.do is Rebuild.COPY or (status and status.state == COPYING):
            yield from holding((machine,), steps(platform, scope, found))


def words(found: Iterable[Examined]) -> tuple[str, tuple[str, ...]]:
    """For the plan: the standbys that will be copied, and notes on those that will not."""
    copied, notes = [], []
    for standby in found:
        name, reason = standby.member.name, standby.verdict.reason
        if standby.verdict.do is Rebuild.COPY:
            copied.append(f"{name} ({reason})")
        else:
            notes.append(
                f"standby {name} cannot serve, and is left as it is: {reason};"
                f" `{REBUILD_COMMAND} {standby.machine}` copies it again and keeps its old data"
            )
    return ", ".join(copied), tuple(notes)
