"""Choose between a restore in place and one into new machines, and report what is missing after."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pgstead.agent.common.units import some
from pgstead.agent.health.problems import lost_words
from pgstead.agent.patroni.lost_slots import BY_RESTORE
from pgstead.errors import NotReady, SpecError
from pgstead.operations.backups import restore_elsewhere
from pgstead.operations.backups.restore import Restored, restore
from pgstead.operations.backups.restore_elsewhere import Talk
from pgstead.operations.backups.restore_plan import TARGETS, Restoring, Wanted


@dataclass(frozen=True)
class RestoreRequest:
    """The options of a restore. Raises `SpecError` if they contradict each other.

    `place` is a repository and `clusters` are ids in it, for backups that are not the stack's own.
    """

    file: Path
    wanted: Wanted
    latest: bool = False
    place: str | None = None
    clusters: Sequence[str] = ()
    passphrase_file: Path | None = None

    def __post_init__(self) -> None:
        targets = (self.wanted.moment, self.wanted.point, self.wanted.transaction)
        if sum(target is not None for target in targets) + self.latest > 1:
            raise SpecError("give one of --to, --to-point, --before-transaction and --latest")
        if self.wanted.backup is not None and not self.has_target:
            raise SpecError(
                "--backup says where to begin; also say how far to go", hint=f"add {TARGETS}"
            )

    @property
    def has_target(self) -> bool:
        """Without a target, an interrupted restore is finished."""
        return self.latest or not self.wanted.is_latest

    def require_target(self) -> None:
        if not self.has_target:
            raise SpecError("a restore target is required", hint=TARGETS)

    def for_machines(self, *, beside: bool = False) -> Wanted | None:
        """The goal for the stack's machines; None if `bring_back` has to create them first.

        A restore `beside` the stack never creates its machines.
        """
        is_foreign = self.place is not None or bool(self.clusters)
        if not restore_elsewhere.is_up(self.file):
            return self.wanted if beside or not (self.has_target or is_foreign) else None
        if not self.clusters:
            return None if is_foreign else self.wanted
        if len(self.clusters) > 1:
            raise SpecError(
                "a stack that is up restores one cluster at a time: give --cluster once"
            )
        self.require_target()
        return restore_elsewhere.of_cluster(
            self.file, self.wanted, self.clusters[0], self.place, self.passphrase_file
        )

    def bring_back(
        self, accept: Callable[[Mapping[str, Any]], bool], talk: Talk
    ) -> tuple[Restored, ...]:
        """Create the machines of a lost or destroyed stack, and restore its data into them."""
        return restore_elsewhere.bring_back(
            self.file,
            self.place,
            self.wanted,
            accept,
            talk,
            given=self.has_target,
            passphrase_file=self.passphrase_file,
            chosen=self.clusters,
        )

    def in_place(
        self, goal: Wanted, accept: Callable[[Restoring], bool], talk: Talk
    ) -> tuple[Restored, ...]:
        """Replace the data by the `goal` that `for_machines` gave; empty if the user declined."""
        if not self.has_target and restore_elsewhere.is_filling(self.file):
            return restore_elsewhere.finish(self.file, talk)
        if not self.clusters and restore_elsewhere.is_closed(self.file):
            restore_elsewhere.change_target(self.file, goal)
            return restore_elsewhere.finish(self.file, talk)
        wanted = goal if self.has_target else None
        done = restore(self.file, wanted, accept=accept, say=talk.say, tell=talk.tell)
        if done and restore_elsewhere.is_filling(self.file):
            return (done, *restore_elsewhere.finish(self.file, talk))
        return (done,) if done else ()


def warnings(done: Restored) -> tuple[str, ...]:
    """Sentences about the tables and slots that a restore could not bring back."""
    empty = [f"unlogged tables are empty: {some(done.unlogged, 20)}"] if done.unlogged else []
    return (*done.notes, *empty, *(lost_words(name, BY_RESTORE) for name in done.lost_slots))


def invalid_databases(done: Restored) -> list[NotReady]:
    """An error for each database that cannot be used after a restore."""
    return [
        NotReady(
            f"database {name} is invalid, since a DROP DATABASE had begun before {done.goal}",
            hint="restore to an earlier moment to get it back, or drop it",
        )
        for name in done.invalid
    ]
