"""Every cluster that has backups under a stack's name, whether it still runs or not. Read-only.

A repository has a folder for each stack of that name, and in it one cluster for each system
identifier: `up` after `destroy --delete-data` starts another, and so does a major upgrade.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.stack_folder import survey_folders
from pgstead.agent.common.units import format_size
from pgstead.agent.common.urls import parse_url, safe_url
from pgstead.clusters.backups.calls import ask
from pgstead.clusters.backups.catalog import servers
from pgstead.clusters.backups.timelines import shown
from pgstead.engine.secrets.materials import RECOVERY
from pgstead.engine.state.export import PASSPHRASE, read_passphrase
from pgstead.errors import NotReady, PgsteadError, PlatformError, Refused, SpecError
from pgstead.operations.backups import places
from pgstead.operations.backups.places import Place
from pgstead.operations.session import Session, open_session
from pgstead.operations.state import stored_state
from pgstead.operations.state.location import Machines
from pgstead.spec.backup import DAY
from pgstead.waiting import waiting_for

ITS_PASSPHRASE = f"give its stack's passphrase with --passphrase-file FILE, or in {PASSPHRASE}"


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """The backups of one cluster in one place; `id` names them for `restore --cluster`.

    `target` is its name in its stack, `system` its system identifier, `size` the bytes of data in
    its last backup. `state` is `in use`, `former`, or `placeholder` for the empty cluster that a
    restore began with. If it is `locked`, no known key decrypts it, and its size is unknown.
    """

    id: str
    target: str
    system: str
    version: str
    backups: int
    first: float | None
    last: float | None
    size: int | None
    place: str
    state: str = "former"
    locked: bool = False

    @property
    def in_words(self) -> str:
        """One line that tells it from others."""
        if self.first is None or self.last is None:
            return f"PostgreSQL {self.version or '?'}, no backup"
        size = "another passphrase" if self.size is None else format_size(self.size)
        return (
            f"PostgreSQL {self.version}, {size}, first backup {shown(self.first)},"
            f" last {shown(self.last)}"
        )


@dataclass(frozen=True, slots=True)
class Inventory:
    """All clusters, by the time of their last backups; `unread` says why places are missing."""

    clusters: tuple[StoredCluster, ...]
    unread: tuple[str, ...] = ()


@dataclass(frozen=True)
class Found:
    """A cluster, its place with its key, and the stored state that has this key, if one opened.

    `origin` is the system that its data had before all major upgrades.
    """

    cluster: StoredCluster
    place: Place
    state: Mapping[str, Any] | None = field(default=None, repr=False)
    origin: str = ""


def clusters(
    file: Path, place: str | None = None, passphrase_file: Path | None = None
) -> Inventory:
    """The clusters in the stack's repositories, or in that `place`; no state is needed."""
    with open_session(file, machines=Machines.IF_KNOWN) as session:
        found, unread = search(session, place, read_passphrase(passphrase_file))
        return Inventory(tuple(one.cluster for one in found), unread)


def search(
    session: Session,
    named: str | None,
    passphrase: str | None,
    *,
    former: bool = True,
    repository: str | None = None,
) -> tuple[tuple[Found, ...], tuple[str, ...]]:
    """The clusters in a repository and in `former` ones, and why some of those cannot be read.

    Without a name they are the stack file's, or only its first or second `repository`. Raises
    `NotReady` if none can be read.
    """
    wanted = places.all_wanted(session)
    own = [*wanted.values(), *reversed(places.remembered(session))]
    among = [wanted[repository]] if repository else own
    waiting = _named_places(named, among) if named else [_top(one) for one in among]
    asked = {place.identity for place in waiting}
    if not waiting:
        raise SpecError(
            f"the stack {session.stack.name} has no backups",
            hint="name the folder of earlier ones with --from",
        )
    passphrases = dict.fromkeys((passphrase, session.materials.password(RECOVERY)))
    reader = _Reader(session, [one for one in passphrases if one], own)
    found: dict[str, Found] = {}
    unread: dict[str, str] = {}
    while waiting:
        top = waiting.pop(0)
        if top.identity in unread:
            continue
        try:
            with waiting_for(f"{top.address} to be listed", 300):
                folders = _survey(session, top)
            unread[top.identity] = ""
        except PgsteadError as error:
            unread[top.identity] = f"{top.address} cannot be read: {error.message}"
            continue
        for one in (each for folder in folders for each in reader.read(top, folder)):
            found.setdefault(one.cluster.id, one)
        ended = (_top(one) for one in reader.known if one.until is not None)
        waiting = [*waiting, *ended] if former and not repository else []
    problems = tuple(filter(None, unread.values()))
    if len(problems) == len(unread) or (named and all(map(unread.get, asked))):
        raise NotReady("\n".join(problems), hint="check `backup.repository` in the stack file")
    return tuple(sorted(found.values(), key=lambda one: one.cluster.last or 0)), problems


def stored_states(session: Session) -> list[str]:
    """The encrypted states of stacks of this name in the stack file's repositories.

    Raises `NotReady` if there are none, and a repository cannot be read.
    """
    texts: list[str] = []
    errors = []
    for place in places.all_wanted(session).values():
        try:
            with waiting_for(f"{place.address} to be listed", 300):
                folders = _survey(session, _top(place))
        except NotReady as error:
            errors.append(error)
        else:
            texts += (text for folder in folders for text in folder["states"])
    if errors and not texts:
        raise errors[0]
    return texts


def _top(place: Place) -> Place:
    return Place(place.top, place.access)


def _named_places(text: str, own: Sequence[Place]) -> list[Place]:
    """Two servers may have a bucket of the same name."""
    found = []
    for place in own:
        with suppress(SpecError):
            found.append(named_place(text, [place]))
    return found or [named_place(text, own)]


def named_place(text: str, own: Sequence[Place]) -> Place:
    """A folder, or a bucket or SFTP server whose keys the stack file or the state has."""
    if not text.startswith(("s3://", "sftp://")):
        return Place(str(Path(text).expanduser().absolute()))
    try:
        url = parse_url(text)
    except ValueError as error:
        raise SpecError(f"the repository's URL {error}") from None
    if url.password:
        hint = "take it out; the keys belong into backup.repository"
        raise SpecError("the repository's URL must not have a password", hint=hint)
    for one in own:
        if f"{one.address}/".startswith(f"{url.scheme}://{url.server}/"):
            return Place(url.path.rstrip("/") or one.top, one.access)
    if url.scheme == "s3":
        hint = "name the bucket, its server and its keys in backup.repository.s3"
        raise SpecError(f"{safe_url(text)} is not the stack file's bucket", hint=hint)
    hint = "give `sftp://` and the host of backup.repository.sftp, without user or port"
    raise SpecError(f"{safe_url(text)} is not the stack file's SFTP server", hint=hint)


def _survey(session: Session, top: Place) -> list[dict[str, Any]]:
    """Ask a member, if one answers: this computer may have no way to the repository."""
    name = session.stack.name
    if session.stack.backup and session.stack.platform.is_remote:
        recorded = session.state.recorded()
        members = (one for each in servers(session) for one in each.machines) if recorded else ()
        for one in (member for member in members if f"machine.{member}" in recorded):
            with suppress(PlatformError), places.lent(session, one, top, "") as settings:
                return list(
                    ask(session, one, "survey", server=settings, top=top.folder, stack=name)
                )
    try:
        with places.opened_here(top) as storage:
            return survey_folders(storage, top.folder, name)
    except Failure as error:
        raise NotReady(error.message) from None


@dataclass
class _Reader:
    """Decrypts what a survey has found. `known` grows by the places that stored states know."""

    session: Session
    passphrases: list[str]
    known: list[Place]

    def read(self, top: Place, survey: Mapping[str, Any]) -> Iterator[Found]:
        name, place = self.session.stack.name, Place(survey["folder"], top.access)
        states = [
            content
            for text in survey["states"]
            for passphrase in self.passphrases
            if (content := stored_state.opened(text, name, passphrase))
        ]
        for content in states:
            self.known += stored_state.places_in(content)
        keys = [
            *(k for one in states for k in stored_state.keys_in(one)),
            *(one.key for one in self.known),
        ]
        for told in survey["clusters"]:
            key, info = _unlocked(told["infos"], dict.fromkeys(keys))
            cluster = replace(_described(place, told, info), state=self._state(place, told))
            # A key that the stack file gives is in no state.
            holds = (one for one in states if key in stored_state.keys_in(one))
            state = next(holds, states[0] if states else None)
            yield Found(cluster, replace(place, key=key), state, self._origin(cluster.system))

    def _origin(self, system: str) -> str:
        upgrades = {new: old for one in self.known for new, old in one.upgrades.items()}
        while system in upgrades:
            system = upgrades.pop(system)
        return system

    def _state(self, place: Place, told: Mapping[str, Any]) -> str:
        used = places.all_in_use(self.session) or places.all_wanted(self.session).values()
        if place.identity in {one.identity for one in used} and told["system"] in self._running:
            return "in use"
        empty = any(told["system"] in one.placeholders for one in self.known)
        return "placeholder" if empty else "former"

    @cached_property
    def _running(self) -> Collection[str]:
        return running_systems(self.session).values()


def running_systems(session: Session) -> dict[str, str]:
    """The system identifiers of the stack's clusters that answer, by name."""
    found = {}
    for target in servers(session) if session.stack.backup and session.state.recorded() else ():
        with suppress(PgsteadError):
            found[target.name] = stored_state.system_of(session, target)
    return found


def _unlocked(infos: Iterable[str], keys: Collection[str]) -> tuple[str, str]:
    """The key that opens backup.info or its copy, and the text; both empty if there is none."""
    for info in infos:
        for key in keys:
            if text := _decrypted(base64.b64decode(info), key):
                return key, text
    return "", ""


def _decrypted(content: bytes, key: str) -> str:
    """As `openssl enc -aes-256-cbc -md sha1` would (pgBackRest's common/crypto/cipherBlock.c).

    `pgbackrest info` may not be on this computer, and that of Debian 12 cannot use SFTP.
    """
    derived = block = b""
    for _ in range(3):
        block = hashlib.sha1(block + key.encode() + content[8:16]).digest()  # noqa: S324
        derived += block
    cipher = Cipher(algorithms.AES(derived[:32]), modes.CBC(derived[32:48]))
    plain = cipher.decryptor().update(content[16:])
    return plain.decode(errors="replace") if b"[backrest]" in plain else ""


def cluster_id(place: Place, target: str, system: str) -> str:
    """A short name: the same system may be in several places, after a restore or a move."""
    return hashlib.sha256(f"{place.identity} {target} {system}".encode()).hexdigest()[:8]


def _described(place: Place, told: Mapping[str, Any], info: str) -> StoredCluster:
    """Without the text of backup.info, the names of the backups tell when they began."""
    taken = [json.loads(one) for one in re.findall(r"^\d{8}-\w[\w-]+=(\{.*)$", info, re.MULTILINE)]
    times = [one["backup-timestamp-stop"] for one in taken]
    if not info:
        times = [time.mktime(time.strptime(one[-16:-1], "%Y%m%d-%H%M%S")) for one in told["labels"]]
    versions = (one.partition("-")[0] for one in told["archives"] if re.fullmatch(r"\d+-\d+", one))
    return StoredCluster(
        id=cluster_id(place, told["target"], told["system"]),
        target=told["target"],
        system=told["system"],
        version=max(versions, key=int, default=""),
        backups=len(times),
        first=min(times, default=None),
        last=max(times, default=None),
        size=taken[-1]["backup-info-size"] if taken else None,
        place=place.address,
        locked=not info,
    )


def named_cluster(found: Sequence[Found], name: str) -> Found:
    """The cluster with that id or system identifier. Raises `SpecError` and `Refused`."""
    matching = [one for one in found if name in (one.cluster.id, one.cluster.system)]
    if not matching:
        there = f"; there are:{listed(found)}" if found else ""
        hint = "for another repository, add --from"
        raise SpecError(f"there is no cluster {name}{there}", hint=hint)
    return _usable(matching, f"the system {name} is in several places")


def with_data(found: Sequence[Found], target: str) -> list[Found]:
    """The clusters of that name that have something to restore."""
    named = (each for each in found if each.cluster.target == target)
    return [each for each in named if each.cluster.backups and each.cluster.state != "placeholder"]


def only_cluster(
    found: Sequence[Found], target: str, where: str, moment: float | None = None
) -> Found:
    """The one cluster of that name that can be meant. Raises `Refused` with a list otherwise.

    Of those that major upgrades made of one another it is the last, or the last until a `moment`.
    """
    real = with_data(found, target)
    # The last one wins, so those that began after the moment go first.
    real.sort(key=lambda one: moment is None or (one.cluster.first or 0) <= moment)
    # A cluster that went on in another place is there as a whole, if it has a newer backup there.
    newest = {(one.origin or one.cluster.system, _stack_of(one.place)): one for one in real}
    if not newest:
        there = f"; there are:{listed(found)}" if found else ""
        raise Refused(
            f"there is no backup of {target} in {where}{there}",
            hint="name the folder of the repository, `s3://` and its bucket, or `sftp://` and its"
            " host; a folder must be mounted on this computer while the stack is not up",
        )
    return _usable(list(newest.values()), f"there are backups of several clusters called {target}")


def _stack_of(place: Place) -> str:
    return place.folder.removesuffix("/backups").rpartition("/")[2]


def _usable(found: Sequence[Found], several: str) -> Found:
    if len(found) > 1:
        hint = "nothing was changed; add --cluster and the id of the one that you want"
        raise Refused(f"{several}:{listed(found)}", hint=hint)
    cluster = found[0].cluster
    if not cluster.backups:
        raise Refused(f"the cluster {cluster.id} has no backup")
    if cluster.locked:
        words = f"the backups of {cluster.target} in {cluster.place} cannot be decrypted"
        raise Refused(f"{words}: the passphrase is missing or wrong", hint=ITS_PASSPHRASE)
    return found[0]


def listed(found: Iterable[Found]) -> str:
    """A line for each, to be added to a message."""
    each = (one.cluster for one in found)
    return "".join(f"\n  {one.id}  {one.target}: {one.in_words}, in {one.place}" for one in each)


def beside_new_clusters(session: Session) -> tuple[str, ...]:
    """After an `up`: how to get earlier data into clusters that it has created, in sentences."""
    seen = {system for one in places.remembered(session) for system in one.systems}
    # The upper half of a system identifier is the time of initdb (BootStrapXLOG in xlog.c).
    new = {
        target: system
        for target, system in running_systems(session).items()
        if system and system not in seen and int(system) >> 32 > time.time() - DAY
    }
    if not new:
        return ()
    if session.journal.filling.exists():
        places.note_systems(session, new.values(), empty=True)
        return ()
    try:
        found, _ = search(session, None, None)
    except PgsteadError:  # `store` says what is wrong with the repository
        return ()
    sentences = []
    for target in (one for one in servers(session) if one.name in new):
        name = places.folder_name(session, target)
        each = (one.cluster for one in found if one.cluster.system != new[target.name])
        older = [one for one in each if (one.target, one.state) == (name, "former") and one.backups]
        if older:
            sentences.append(_beside(session, target.name, older))
    return tuple(sentences)


def has_earlier(file: Path) -> bool:
    """Whether `clusters` is known to have more than the backups of what runs now."""
    with open_session(file) as session:
        return places.has_earlier(session)


def _beside(session: Session, target: str, older: Sequence[StoredCluster]) -> str:
    lines = [f"{target} is new and empty, beside backups of earlier data. To bring that back:"]
    for one in reversed(older):
        key = " --passphrase-file FILE" if one.locked else ""
        lines.append(f"  pgstead restore {session.file} --cluster {one.id} --latest{key}")
        lines.append(f"    ({one.in_words})")
    return "\n".join(lines)
