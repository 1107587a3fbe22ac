"""Unfinished work, recorded in the state: whoever shares the state sees it, and can finish it.

A record is two entries of the journal: its fields, and a header with their format and the release
that wrote them. The header is apart because pgstead 0.3.0 takes a record with a field that it does
not know for none, but keeps entries that it does not know. A record without a header has format 1.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

from pydantic_core import to_jsonable_python

from pgstead.agent.patroni.lost_slots import BY_RESTORE
from pgstead.clusters.postgres import spared
from pgstead.clusters.postgres.spared import Spared
from pgstead.engine.state.records import decode
from pgstead.errors import Refused

if TYPE_CHECKING:
    from pgstead.drills.faults.repair import Repairs
    from pgstead.engine.state.store import State
    from pgstead.operations.backups import archive_replay, etcd_restore, restore_plan
    from pgstead.operations.etcd import recovery as etcd_recovery
    from pgstead.operations.imports import record as import_record
    from pgstead.operations.upgrades import members


NAMES = ("restore", "filling", "etcd-restore", "upgrade", "restore-points")
"""The entries that pgstead 0.2 kept in the stack's folder, each as NAME.json."""

FORMAT = 1
"""Of all records. It rises when a field gets another meaning."""

DAMAGE_FILE = "broken.json"

_NEVER_BLOCKED = "destroy"
_REPAIRS = ("failover", "rebuild", "start", "up")
"""A restore cannot end while members are down, so it allows these once its data leads."""
_END_OUTAGES = ("etcd recover", "failover", "start")
"""An unreadable record blocks these only if its kind could do so, or is unknown."""
_HEADER = ".header"
_NO_HEADER = {"format": 1, "release": "0.3.0 or earlier"}


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of unfinished work. Its `model` is imported only when there is such a record.

    It blocks every command but those that it is `ended_by`; without these, only those in `blocks`.
    `message` and `hint` say so. With `defaults`, earlier releases wrote fewer fields.
    """

    what: str
    model: str
    ended_by: tuple[str, ...] = ()
    blocks: tuple[str, ...] = ()
    message: str = ""
    hint: str = ""
    defaults: bool = False

    def refusal(self, stack: str, file: Path) -> Refused:
        """The error of a command that has to wait."""
        return Refused(self.message.format(stack=stack), hint=self.hint.format(file=file))


KINDS = {
    "etcd-restore": Kind(
        "a restore of etcd",
        "pgstead.operations.backups.etcd_restore:Restoring",
        ended_by=("etcd restore",),
        message="a restore of etcd in {stack} was interrupted",
        hint="`pgstead etcd restore {file}` finishes it",
    ),
    "etcd-recovery": Kind(
        "a recovery of etcd",
        "pgstead.operations.etcd.recovery:Recovery",
        ended_by=("etcd recover",),
        message="a recovery of etcd in {stack} was interrupted",
        hint="`pgstead etcd recover {file}` finishes it",
    ),
    "replay": Kind(
        "a replay of the archive",
        "pgstead.operations.backups.archive_replay:Replaying",
        ended_by=("failover",),
        message="a failover of {stack} was interrupted while it restored a member",
        hint="`pgstead failover {file}` finishes it",
    ),
    "restore": Kind(
        "a restore",
        "pgstead.operations.backups.restore_plan:Restoring",
        ended_by=("restore",),
        message="a restore of {stack} was interrupted, so its PostgreSQL may not serve",
        hint="`pgstead restore {file}` finishes it; another target would also undo later writes",
        defaults=True,
    ),
    "upgrade": Kind(
        "a major upgrade",
        "pgstead.operations.upgrades.members:Upgrading",
        ended_by=("upgrade", "upgrade --back"),
        message="an upgrade of PostgreSQL in {stack} was interrupted",
        hint="`pgstead upgrade {file}` finishes it, and `--back` rolls it back",
    ),
    "import": Kind(
        "an import",
        "pgstead.operations.imports.record:Record",
        blocks=("upgrade", "upgrade --check"),
        message="an import into {stack} is not finished",
        hint="end it first, with `pgstead import --finish` after the cut-over or with `--back`",
    ),
    "filling": Kind(
        "a restore into new machines",
        "pgstead.operations.backups.restore_plan:Restores",
        defaults=True,
    ),
    "spared": Kind("what a restore brought back", "pgstead.clusters.postgres.spared:ByServer"),
    "damage": Kind("what a drill broke", "pgstead.drills.faults.repair:Repairs"),
}
"""By the name of the entry. A record that cannot be read blocks more: see `_END_OUTAGES`."""


class Unreadable(Refused):
    """A record of unfinished work that this release cannot read; it is left as it is."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a stack's journal. It holds JSON values, and is not encrypted: no secrets.

    `folder` is where an earlier pgstead may have left it as a file. All methods raise `StateError`.
    """

    state: State
    folder: Path
    name: str

    def exists(self) -> bool:
        """Whether it was written, and not cleared since."""
        return self.read() is not None

    def read(self) -> Any:
        """What was written last, or None. A damaged entry or file gives a text."""
        return self._within(self.state.journal())

    def write(self, content: object) -> None:
        """Replace what it holds."""
        self.state.note(self.name, content)
        self._file.unlink(missing_ok=True)

    def clear(self) -> None:
        """Record that the work is done."""
        self.write(None)

    def _within(self, journal: Mapping[str, Any]) -> Any:
        if not self._file.exists():
            return journal.get(self.name)
        text = "the file cannot be opened"
        with suppress(OSError, ValueError):
            text = self._file.read_text(encoding="utf-8", errors="replace")
            if (content := json.loads(text)) is not None:
                return content
        return text

    @property
    def _file(self) -> Path:
        return self.folder / f"{self.name}.json"


class Work[T](Entry):
    """The record of one of the `KINDS`. `load`, `write` and `clear` raise `Unreadable`."""

    def load(self) -> T | None:
        """The record; None only if there is no such work."""
        journal = self.state.journal()
        content, header = self._within(journal), journal.get(self.name + _HEADER, _NO_HEADER)
        if content is None:
            return None
        header = header if isinstance(header, dict) else {}
        kind = KINDS.get(self.name)
        if kind is None:
            problem = "this kind of work is unknown"
        elif header.get("format") != FORMAT:
            problem = f"it has format {header.get('format', 'unknown')}, not {FORMAT}"
        else:
            try:
                record: T = decode(resolve_name(kind.model), content, defaults=kind.defaults)
            except ValueError as error:
                problem = str(error)
            else:
                return record
        writer, reader = header.get("release", "of an unknown version"), _release()
        hint = "`pgstead state discard` shows the record, and removes it if you agree"
        if writer != reader:
            hint = f"finish the work with pgstead {writer}. If that cannot read it either, {hint}"
        raise Unreadable(
            f"the record of {kind.what if kind else repr(self.name)} in {self.state.stack} was"
            f" written by pgstead {writer}, and pgstead {reader} cannot read it: {problem}",
            hint=hint,
        )

    def write(self, content: object) -> None:
        """Replace the record by a value of its model, or by the JSON values of one."""
        self.load()
        self._replace(to_jsonable_python(content))

    def discard(self) -> None:
        """Remove the record, also one that cannot be read."""
        self._replace(None)

    def _replace(self, content: object) -> None:
        header = None if content is None else {"format": FORMAT, "release": _release()}
        self.state.note_all({self.name: content, self.name + _HEADER: header})
        self._file.unlink(missing_ok=True)


@dataclass(frozen=True, slots=True)
class Journal:
    """All entries of one stack. Messages name the `stack` and its `file`."""

    state: State
    folder: Path
    stack: str
    file: Path

    def entry(self, name: str) -> Entry:
        """An entry that is none of the `KINDS`, and so blocks no command."""
        return Entry(self.state, self.folder, name)

    def _work(self, name: str) -> Work[Any]:
        return Work(self.state, self.folder, name)

    @property
    def restoring(self) -> Work[restore_plan.Restoring]:
        """The plan of a restore, until it is done."""
        return self._work("restore")

    @property
    def restored_leads(self) -> Entry:
        """Exists once the data of that restore leads. Earlier releases pass over such an entry."""
        return self.entry("restore-leads")

    @property
    def filling(self) -> Work[restore_plan.Restores]:
        """The data that still has to be restored into new machines."""
        return self._work("filling")

    @property
    def closed(self) -> frozenset[str]:
        """The clusters and servers that admit no application, since they wait for their data."""
        with suppress(Unreadable):  # no command changes the stack then
            return frozenset(plan.target for plan in self.filling.load() or ())
        return frozenset()

    @property
    def restoring_etcd(self) -> Work[etcd_restore.Restoring]:
        """The goal of a restore of etcd, until it is done."""
        return self._work("etcd-restore")

    @property
    def recovering_etcd(self) -> Work[etcd_recovery.Recovery]:
        """A recovery of etcd's quorum, until its stale keys are gone."""
        return self._work("etcd-recovery")

    @property
    def replaying(self) -> Work[archive_replay.Replaying]:
        """The restore of the member that a failover is to promote."""
        return self._work("replay")

    @property
    def upgrading(self) -> Work[members.Upgrading]:
        """The progress of a major upgrade, until it is done."""
        return self._work("upgrade")

    @property
    def importing(self) -> Work[import_record.Record]:
        """An import, until it is finished or undone (`operations.imports`)."""
        return self._work("import")

    @property
    def unfinished(self) -> Mapping[str, Refused]:
        """Why other commands have to wait, by the command that finishes what was interrupted.

        A record that cannot be read is there by its name if no command finishes it.
        """
        errors: dict[str, Refused] = dict(unreadable(self.state, self.folder))
        interrupted = {
            kind.ended_by[0]: errors.pop(name, kind.refusal(self.stack, self.file))
            for name, kind in KINDS.items()
            if kind.ended_by and self._work(name).exists()
        }
        return interrupted | errors

    def must_be_finished(self, command: str, *, running: Collection[str] = ()) -> None:
        """Raise `Refused` while unfinished work blocks the command, or a record is unreadable.

        The work of the commands that are `running` beside it was not interrupted.
        """
        for name, error in unreadable(self.state, self.folder):
            if command not in _END_OUTAGES or name not in KINDS or KINDS[name].ended_by:
                raise error
        for name, kind in KINDS.items():
            waits = command not in kind.ended_by if kind.ended_by else command in kind.blocks
            if name == "restore" and command in ("etcd recover", *_REPAIRS):
                waits = command in _REPAIRS and not self.restored_leads.exists()
            if name == "restore" and command == "failover" and (planned := self.restoring.load()):
                waits &= planned.recovered  # its machine may be the leader that has died
            waits &= not any(other in kind.ended_by for other in running)
            if waits and command != _NEVER_BLOCKED and self._work(name).exists():
                raise kind.refusal(self.stack, self.file)

    def must_not_restore(self, machine: str) -> None:
        """Raise `Refused` while a restore has its copy beside that machine's data."""
        planned = self.restoring.load()
        if planned and planned.machine == machine and not self.restored_leads.exists():
            raise Refused(
                f"the data of {machine} cannot be replaced while a restore works on that machine",
                hint=f"let `pgstead restore {self.file}` finish first",
            )

    @property
    def spared(self) -> Mapping[str, Spared]:
        """By server, the objects that a restore brought back and the stack file must not remove."""
        with suppress(Unreadable):  # `unfinished` names it, and no command changes the stack then
            return self._work(spared.ENTRY).load() or {}
        return {}

    def spare(self, noted: Mapping[str, Spared]) -> None:
        """Record what is `spared` from now on."""
        left = {name: kept for name, kept in noted.items() if kept != Spared()}
        self._work(spared.ENTRY).write(left or None)

    @property
    def lost_slots(self) -> tuple[str, ...]:
        """A sentence for each replication slot that a standalone server lost in a restore."""
        from pgstead.agent.health.problems import lost_words  # noqa: PLC0415 - start-up time

        names = (name for kept in self.spared.values() for name in kept.slots)
        return tuple(lost_words(name, BY_RESTORE) for name in names)

    @property
    def damage_file(self) -> Path:
        """The file in which a drill notes what it breaks, until it is repaired."""
        return self.folder / DAMAGE_FILE

    @property
    def shared_damage(self) -> Work[Repairs]:
        """A copy of `damage_file` for other computers, if the state is kept with the cluster."""
        return self._work("damage")

    @property
    def has_damage(self) -> bool:
        """Whether a drill has broken something and not repaired it. The drill may still run."""
        return self.damage_file.exists() or self.shared_damage.exists()


def unreadable(state: State, folder: Path) -> Iterator[tuple[str, Unreadable]]:
    """The name and the error of each record that cannot be read, also of kinds that are unknown."""
    journal = state.journal()
    headed = (name for name in journal if name + _HEADER in journal)
    for name in dict.fromkeys((*KINDS, *headed)):
        work: Work[Any] = Work(state, folder, name)
        try:
            if name in journal or work._file.exists():  # noqa: SLF001 - saves a query for each kind
                work.load()
        except Unreadable as error:
            yield name, error


def take_over(state: State, folder: Path) -> None:
    """Move the files of an earlier pgstead into the state. One that cannot be read stays."""
    if files := {name for name in NAMES if (folder / f"{name}.json").exists()}:
        for name in files - dict(unreadable(state, folder)).keys():
            entry = Entry(state, folder, name)
            entry.write(entry.read())


def _release() -> str:
    from importlib.metadata import version  # noqa: PLC0415 - start-up time

    return version("pgstead")
