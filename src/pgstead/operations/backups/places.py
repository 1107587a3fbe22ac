"""Where a stack's backups are and were, and how to reach and decrypt them.

The state remembers every such place among its secrets, for good: backups outlive their stack, and
nobody can tell from here whether they were deleted.
"""

from __future__ import annotations

import json
import secrets
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from pgstead import redaction
from pgstead.agent.backups.repository_names import FIRST
from pgstead.agent.backups.storage import Storage, open_storage
from pgstead.clusters.backups.catalog import servers
from pgstead.clusters.servers import Servers
from pgstead.engine.secrets.materials import BACKUP_KEY, BACKUP_PLACES
from pgstead.errors import PgsteadError
from pgstead.machine import File, path
from pgstead.modules.backups.pgbackrest import (
    ACCESS_FILES,
    CONFIGURATION,
    NOTES,
    PROGRAM_SETTINGS,
    RESTORE_CONFIGURATION,
    access,
)
from pgstead.operations.session import Session
from pgstead.platforms.local.files import write_file
from pgstead.reach.base import as_user


@dataclass(frozen=True)
class Place:
    """A stack's `folder` in a repository. `access` is as `modules.backups.pgbackrest` gives it.

    `key` decrypts the backups. `until` is None for a place in use, else when that ended; 0 for
    another stack's, which this one only restores from. `checked` are the machines that could write
    there. `systems` are the identifiers of the clusters that have archived there, and
    `placeholders` those of the empty ones that a restore started new machines with. `upgrades` has,
    for each that a major upgrade made, the one whose data it got. `days` is how long it keeps
    backups; 0 if that is not known.
    """

    folder: str
    access: Mapping[str, str] = field(default_factory=dict, repr=False)
    key: str = field(default="", repr=False)
    until: float | None = None
    checked: tuple[str, ...] = ()
    systems: tuple[str, ...] = ()
    placeholders: tuple[str, ...] = ()
    upgrades: Mapping[str, str] = field(default_factory=dict)
    days: int = 0

    def __post_init__(self) -> None:
        """Turn the lists of a place that was read from JSON into tuples."""
        for name in ("checked", "systems", "placeholders"):
            object.__setattr__(self, name, tuple(getattr(self, name)))

    @property
    def kind(self) -> str:
        """`folder`, `s3` or `sftp`."""
        return self.access.get("type", "folder")

    @property
    def address(self) -> str:
        """The folder as users know it: a path, `s3://BUCKET/PATH` or `sftp://HOST/PATH`."""
        server = self.access.get("s3-bucket") or self.access.get("sftp-host")
        return f"{self.kind}://{server}{self.folder}" if server else self.folder

    @property
    def identity(self) -> str:
        """What tells it from all others: buckets of two servers may have the same name."""
        names = ("s3-endpoint", "storage-port", "sftp-host-port")
        return " ".join((self.address, *filter(None, map(self.access.get, names))))

    def is_same(self, other: Place) -> bool:
        """Whether it is the same folder with the same key, however it is reached."""
        return (self.identity, self.key) == (other.identity, other.key)

    @property
    def top(self) -> str:
        """The folder that it shares with the other stacks of the repository."""
        own = self.folder.removesuffix("/backups") if self.kind == "folder" else self.folder
        return own.rpartition("/")[0]


def wanted(session: Session) -> Place | None:
    """The place in the stack file's first repository; None without backups."""
    return all_wanted(session).get(FIRST)


def all_wanted(session: Session) -> dict[str, Place]:
    """The places that the stack file names, by the name of their repository."""
    backups = session.backups
    if backups is None:
        return {}
    key = session.materials.password(BACKUP_KEY)
    return {
        name: Place(each.place, access(each.settings.repository), key, days=each.settings.days)
        for name, each in backups.of_each_repository().items()
    }


def remembered(session: Session) -> tuple[Place, ...]:
    """All that the state knows, the oldest first."""
    return parse_places(session.materials.recall(BACKUP_PLACES))


def parse_places(text: str | None) -> tuple[Place, ...]:
    """The places in a state's material; their secrets are hidden in all output from now on."""
    known = {one.name for one in fields(Place)}
    rows = ({k: v for k, v in one.items() if k in known} for one in json.loads(text or "[]"))
    found = tuple(Place(**one) for one in rows)
    for one in found:
        secret, private = one.access.get("s3-key-secret"), one.access.get("sftp-private-key-file")
        lines = (line for line in (private or "").splitlines() if not line.startswith("-----"))
        redaction.remember(filter(None, (one.key, secret, one.access.get("s3-token"), *lines)))
    return found


def in_use(session: Session) -> Place | None:
    """A place that the last `up` set up."""
    return next(iter(all_in_use(session)), None)


def all_in_use(session: Session) -> list[Place]:
    """The places that the last `up` set up: one, or two."""
    return [place for place in remembered(session) if place.until is None]


def both_in_use(session: Session) -> dict[str, int]:
    """The positions of a stack's two repositories among the remembered places, by name.

    Empty unless the stack file names two, and `up` has set up both.
    """
    numbers = {
        name: number
        for name, own in all_wanted(session).items()
        for number, place in enumerate(remembered(session))
        if place.until is None and place.is_same(own)
    }
    return numbers if len(numbers) > 1 else {}


def remember(session: Session, *changed: Place) -> None:
    """Save places, each instead of what was known of it."""
    places = {(one.identity, one.key): one for one in (*remembered(session), *changed)}
    session.materials.remember(BACKUP_PLACES, json.dumps([asdict(one) for one in places.values()]))
    session.materials.save()


def note_systems(session: Session, systems: Iterable[str], *, empty: bool = False) -> None:
    """Save that these clusters archive to the places in use; `empty` ones are placeholders."""
    name, added = "placeholders" if empty else "systems", tuple(systems)
    for place in all_in_use(session):
        both: dict[str, Any] = {name: tuple(dict.fromkeys((*getattr(place, name), *added)))}
        remember(session, replace(place, **both))


def note_upgrade(session: Session, old: str, new: str) -> None:
    """Save that the cluster with the identifier `new` goes on with the data of `old`."""
    for place in all_in_use(session):
        remember(session, replace(place, upgrades={**place.upgrades, new: old}))


def has_earlier(session: Session) -> bool:
    """Whether the state knows of backups besides those of the stack's present clusters."""
    return any(
        place.until is not None or len(place.systems) > len(servers(session))
        for place in remembered(session)
    )


def number_of(session: Session, place: Place) -> int | None:
    """Its position among the remembered ones; None for the stack file's first repository."""
    own = wanted(session)
    return None if own is not None and own.is_same(place) else position_of(session, place)


def position_of(session: Session, place: Place) -> int:
    """Its position among the remembered ones, which it joins."""
    if not any(map(place.is_same, remembered(session))):
        remember(session, replace(place, until=0))
    return [place.is_same(one) for one in remembered(session)].index(True)


def with_files(place: Place, stem: str) -> tuple[dict[str, str], dict[str, str]]:
    """Its options as pgBackRest takes them, and the texts of the files that they name, by path."""
    named = {name: f"{stem}-{name}" for name in ACCESS_FILES if name in place.access}
    return {**place.access, **named}, {file: place.access[name] for name, file in named.items()}


@contextmanager
def opened_here(place: Place) -> Iterator[Storage]:
    """Its repository, as this computer reaches it."""
    with tempfile.TemporaryDirectory() as folder:
        options, files = with_files(place, f"{folder}/repository")
        for file, text in files.items():
            write_file(Path(file), text)
        yield open_storage(options)


def program_settings(session: Session, machine: str) -> dict[str, Any]:
    """Those of the backup program, which the machine may not have yet."""
    files = session.machine(machine).software.files
    return dict(json.loads(next(one.content for one in files if one.path == PROGRAM_SETTINGS)))


def folder_name(session: Session, target: Servers) -> str:
    """The name of a target's folder in the stack's."""
    return str(program_settings(session, target.machines[0])["cluster"])


def send(session: Session, machine: str, place: Place, target: str, name: str) -> dict[str, str]:
    """Give a machine the note `NAME.conf`, with which it reaches a target's backups there.

    Gives the settings that make the backup program use it.
    """
    options, files = with_files(place, f"{NOTES}/{name}")
    options = {key: path(one) if one in files else one for key, one in options.items()}
    options |= {"path": f"{place.folder}/{target}".rstrip("/") or "/"}
    options |= {"cipher-type": "aes-256-cbc", "cipher-pass": place.key} if place.key else {}
    installed = session.machine(machine).software.files
    own = next(one for one in installed if one.path in (CONFIGURATION, RESTORE_CONFIGURATION))
    lines = [one for one in own.content.splitlines() if not one.startswith("repo1-")]
    at = lines.index("[global]") + 1
    lines[at:at] = (f"repo1-{key}={value}" for key, value in options.items())
    files[f"{NOTES}/{name}.conf"] = "\n".join((*lines, ""))
    for file, text in files.items():
        secret = File(file, text, mode=0o600, owner="postgres", secret=True)
        session.platform.reach(machine).push(secret)
    conf = path(f"{NOTES}/{name}.conf")
    return {"conf": conf, "kind": place.kind, "place": place.folder, "cluster": target}


def withdraw(session: Session, machine: str, name: str) -> None:
    """Remove what `send` has left on a machine, as far as it answers."""
    files = (f"{name}.conf", *(f"{name}-{one}" for one in ACCESS_FILES))
    with suppress(PgsteadError):
        remove = ("rm", "-f", *(path(f"{NOTES}/{file}") for file in files))
        session.platform.reach(machine).run(as_user("postgres", remove))


@contextmanager
def lent(session: Session, machine: str, place: Place, target: str) -> Iterator[dict[str, str]]:
    """`send` for as long as the context lasts."""
    name = f"other-{secrets.token_hex(4)}"
    try:
        yield send(session, machine, place, target, name)
    finally:
        withdraw(session, machine, name)
