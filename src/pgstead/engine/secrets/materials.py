"""A stack's materials: its keys, certificates, passwords, addresses, and values to remember.

Each is created in memory when it is first needed, so that a plan knows everything but writes
nothing. All are saved before the first step of an apply.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial

from pgstead.certificates import Authority, CertificateRequest, KeyPair
from pgstead.engine.addresses import Addresses, Allocate
from pgstead.engine.secrets.authorities import Authorities
from pgstead.engine.secrets.rotation import OVERLAPPING, Rotation, replaces
from pgstead.engine.secrets.rows import MaterialStore, Row, Rows

PASSWORD_BYTES = 24
"""24 random bytes are 32 characters of URL-safe base64."""

BACKUP_KEY, RECOVERY = "backup", "recovery"
"""The passwords that encrypt the backups, and the copies of the state."""

IMPORT_SOURCE = "import-source"
"""The connection string of the server that is being imported."""

IMPORT_ROLES = "import-roles"
"""What an import has changed in the stack's roles. Their settings may hold secrets."""

BACKUP_PLACES = "backup-places"
"""What is remembered of repositories (`operations.backups.places`)."""

BACKUP_DEFAULTS = "backup-defaults"
"""Remembered if backups have a time of day and block increments by default."""

_DIGEST_KEY = "digest-key"
_SECRET_FIELDS = ("password", "key")
_TRIED = "tried"
_GENERATION, _ROTATION = "generation", "rotation"
_FORMER, _RETIRING = "former", "retiring"


class StoredMaterials:
    """Implements `modules.base.Materials`. Safe to use from several threads.

    `allocate` gives free addresses for machines (see a platform's `allocate`); `passwords` are from
    the stack file, and `hosts` the addresses of hosts that machines share, if they do. `clock`
    gives the time in UTC, `random` a number of random bytes. `generations` are those of the stack
    file's `passwords`, and `rotation` is its own. Raises `StateError` if the encryption key is
    missing or wrong.
    """

    def __init__(
        self,
        store: MaterialStore,
        *,
        allocate: Allocate,
        passwords: Mapping[str, str] | None = None,
        hosts: Collection[str] = (),
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
        random: Callable[[int], bytes] = secrets.token_bytes,
        generations: Mapping[str, int] | None = None,
        rotation: int = 1,
    ) -> None:
        self._generations = dict(generations or {})
        self._asked_generations: dict[str, int] = {}
        self._passwords = dict(passwords or {})
        self._random = random
        self._guard = threading.RLock()
        self._rows = Rows(store)
        self._rows.ask(_DIGEST_KEY)
        self.rotation = Rotation(self._rows, rotation, self.digest)
        self._authorities = Authorities(self._rows, clock(), self.rotation.number)
        self._addresses = Addresses(self.addresses(), allocate, hosts)

    # -- for modules

    def address(self, machine: str, wanted: str | None = None) -> str:
        """The machine's address: `wanted`, the stored one, or a free one.

        Raises `SpecError` if two machines want the same.
        """
        with self._guard:
            found = self._addresses.get(machine, wanted)
            self._rows.keep(f"address/{machine}", {"address": found})
            return found

    def password(self, name: str, first: str | None = None, *, generation: int = 1) -> str:
        """The password from the stack file, the stored one, or else `first` or a generated one.

        A higher generation than the stored one replaces it. A lower one does not, so an outdated
        stack file locks no application out. A rotation replaces those of pgstead itself.
        """
        with self._guard:
            if name in self._passwords:
                self._rows.ask(f"password/{name}")
                return self._used(name, self._passwords[name])
            generation = max(generation, self._generations.get(name, 1))
            self._asked_generations[name] = generation
            wanted = {_GENERATION: generation}
            if replaces(name):
                wanted[_ROTATION] = self.rotation.number
            stored = self._rows.find(f"password/{name}")
            row = self._rows.get(f"password/{name}", lambda: self._new_password(first))
            if higher := {key: one for key, one in wanted.items() if one > row.get(key, 1)}:
                row = {**row, **self._new_password(None), **higher}
                self._rows.keep(f"password/{name}", row)
            return self._used(name, str(row["password"]), stored)

    def _used(self, name: str, password: str, stored: Row | None = None) -> str:
        """Note a passphrase, and keep a password's former values if machines may have them."""
        if name == RECOVERY:
            self.rotation.note_passphrase(password, is_chosen=name in self._passwords)
        if name in OVERLAPPING:
            self._rows.ask(f"in-use/{name}")
            before = self._rows.find(f"in-use/{name}") or stored
            if before and before["password"] != password:
                known = passwords_in(before)[-1 if before.get(_RETIRING) else 0 :]
                former = [one for one in known if one != password]
                self._rows.keep(f"in-use/{name}", {"password": password, _FORMER: former})
        return password

    def former_passwords(self, name: str) -> tuple[str, ...]:
        """The values that still work beside an `OVERLAPPING` password, oldest first."""
        with self._guard:
            row = self._in_use(name)
            return () if row.get(_RETIRING) else tuple(row.get(_FORMER, ()))

    def replaced_by(self, password: str) -> tuple[str, ...]:
        """The same, for whoever knows only the password's value."""
        with self._guard:
            rows = self._rows.of_kind("in-use").items()
            names = [name for name, row in rows if row["password"] == password]
            return tuple(one for name in names for one in self.former_passwords(name))

    def is_retiring(self, name: str) -> bool:
        """Whether its former values stop working with this run."""
        with self._guard:
            return bool(self._in_use(name).get(_RETIRING))

    def _in_use(self, name: str) -> Row:
        return self._rows.find(f"in-use/{name}") or {}

    def mark_replaced(self, name: str, *, retiring: bool = False) -> None:
        """Record that all machines have that password; saved at once.

        With `retiring`, they have its former values too, until the next run.
        """
        with self._guard:
            password = self.password(name)
            row = {**self._in_use(name), _RETIRING: True} if retiring else {"password": password}
            self._rows.write({f"in-use/{name}": row})

    def has_password(self, name: str) -> bool:
        """Whether the stack file gives one of that name, or one was generated."""
        with self._guard:
            return name in self._passwords or self._rows.find(f"password/{name}") is not None

    def authority(self, name: str, source: Authority | int = 1) -> Authority:
        """The user's own authority, or pgstead's, by name and generation.

        Raises `SpecError` if the key of the user's authority does not match its certificate.
        """
        with self._guard:
            return self._authorities.get(name, source)

    def internal_authority(self, name: str) -> str:
        """The name of the internal authority that belongs to this one."""
        with self._guard:
            return self._authorities.internal(name)

    def certificate(self, request: CertificateRequest) -> KeyPair:
        """The stored certificate of that name, or a new one."""
        with self._guard:
            return self._authorities.certificate(request)

    def certificate_once(self, request: CertificateRequest, trusted: str) -> KeyPair:
        """A certificate that is not stored, signed by one of the authorities in `trusted`."""
        with self._guard:
            return self._authorities.once(request, trusted)

    def is_trusted(self, authority: str) -> bool:
        """Whether every machine trusts the authority with this certificate already."""
        with self._guard:
            return self._authorities.is_trusted(authority)

    def mark_trusted(self) -> None:
        """Record that all machines have the authorities and certificates of this run."""
        with self._guard:
            self._authorities.mark_trusted()

    def left_to_do(self) -> tuple[str, ...]:
        """What the user has to do next to replace an authority (`engine.secrets.trust`)."""
        with self._guard:
            return self._authorities.left_to_do()

    def goes_on(self) -> bool:
        """Whether `up` can take the next step of replacing an authority without the user."""
        with self._guard:
            return self._authorities.goes_on()

    def rotates_authority(self) -> bool:
        """Whether this run takes one of the three steps of replacing an authority."""
        with self._guard:
            return self._authorities.rotates()

    def signs_anew(self) -> bool:
        """Whether clients need another authority's certificate once this run is done."""
        with self._guard:
            return self._authorities.signs_anew()

    # -- values to remember

    def recall(self, name: str) -> str | None:
        """The value that was remembered under that name, if any."""
        with self._guard:
            row = self._rows.find(f"remembered/{name}")
            return None if row is None else str(row["value"])

    def remember(self, name: str, value: str) -> None:
        """Remember a value, in place of the previous one of that name."""
        with self._guard:
            self._rows.keep(f"remembered/{name}", {"value": value})

    def forget(self, name: str) -> None:
        """Forget the value of that name, if there is one."""
        with self._guard:
            self._rows.drop(f"remembered/{name}")

    def remembered(self, prefix: str) -> dict[str, str]:
        """The values whose names begin with that prefix, by the rest of their names."""
        with self._guard:
            rows = self._rows.of_kind("remembered").items()
            return {
                name.removeprefix(prefix): str(row["value"])
                for name, row in rows
                if name.startswith(prefix)
            }

    # -- addresses

    def reserve(self, machines: Iterable[str], besides: Iterable[str] = ()) -> None:
        """Allocate addresses for all machines without one, with a single request.

        Those in `besides` are taken.
        """
        with self._guard:
            self._addresses.reserve(machines, besides)

    def addresses(self) -> dict[str, str]:
        with self._guard:
            return {name: row["address"] for name, row in self._rows.of_kind("address").items()}

    def release_address(self, machine: str) -> None:
        """Forget a machine's address, so that it gets another one."""
        with self._guard:
            self._addresses.release(machine)
            self._rows.drop(f"address/{machine}")

    # -- passwords that servers know

    def server_passwords(self, name: str) -> tuple[str, ...]:
        """The passwords that a server may know: those that we tried to set, and the old one."""
        with self._guard:
            row = self._rows.find(f"applied/{name}") or {}
            known = [*reversed(row.get(_TRIED, ())), row.get("password")]
            return tuple(dict.fromkeys(password for password in known if password is not None))

    def mark_tried(self, passwords: Mapping[str, str]) -> None:
        """Record that we are about to set these passwords on servers; saved at once.

        So even after interruptions and further changes, we know all passwords that a server may
        have.
        """
        with self._guard:
            self._rows.write(
                {
                    f"applied/{name}": self._with_tried(f"applied/{name}", password)
                    for name, password in passwords.items()
                    if password not in self.server_passwords(name)
                }
            )

    def _with_tried(self, name: str, password: str) -> Row:
        row = self._rows.find(name) or {}
        return {**row, _TRIED: [*row.get(_TRIED, ()), password]}

    def mark_applied(self, passwords: Mapping[str, str]) -> None:
        """Record that the servers have exactly these passwords; saved at once."""
        with self._guard:
            wanted = {f"applied/{name}": {"password": value} for name, value in passwords.items()}
            known = {f"applied/{name}" for name in self._rows.of_kind("applied")}
            self._rows.write(wanted, known - wanted.keys())

    # -- secrets

    def digest(self, text: str) -> str:
        """A keyed digest (HMAC-SHA-256, hexadecimal), which reveals nothing about `text`.

        Its key is stored among the materials, so that digests stay the same between runs.
        """
        with self._guard:
            row = self._rows.get(_DIGEST_KEY, lambda: {"key": _to_text(self._random(32))})
        return _digest(row, text)

    def secrets(self) -> set[str]:
        """All secret values, to remove them from output; keys also line by line."""
        with self._guard:
            values = set(self._passwords.values())
            values |= {row[key] for row in self._rows for key in _SECRET_FIELDS if key in row}
            values |= {each for row in self._rows for each in row.get(_TRIED, ())}
            values |= {each for row in self._rows for each in row.get(_FORMER, ())}
            values |= self._authorities.keys()
        lines = {line for value in values if "\n" in value for line in value.splitlines()}
        return {each for each in values | lines if each and not each.startswith("-----")}

    def is_generated(self, password: str) -> bool:
        """Whether pgstead has made this password up, so that it is not the stack file's."""
        with self._guard:
            rows = self._rows.of_kind("password").items()
            return any(
                row["password"] == password for name, row in rows if name not in self._passwords
            )

    def made(self) -> tuple[str, ...]:
        """The authorities and passwords that were created since the last save, sorted."""
        with self._guard:
            kinds = ("authority/", "password/")
            return tuple(sorted(name for name in self._rows.new() if name.startswith(kinds)))

    def has_unsaved_secrets(self) -> bool:
        """Whether keys or passwords were created since the last save: another run gets others."""
        return any(not name.startswith(("address/", "remembered/")) for name in self.unsaved())

    def unsaved(self) -> Mapping[str, Row]:
        """All rows that were created or changed since the last save."""
        with self._guard:
            return self._rows.new()

    def authorities(self) -> Mapping[str, str]:
        """The certificates of all authorities in use, by name."""
        with self._guard:
            return self._authorities.certificates()

    def warnings(self) -> tuple[str, ...]:
        """Warnings for the user, e.g. that an authority expires soon."""
        with self._guard:
            return (*self._authorities.warnings, *self._idle_generations())

    def _idle_generations(self) -> Iterator[str]:
        if (number := self.rotation.number) > self.rotation.wanted:
            yield (
                f"the stack has had rotation {number}, although the stack file says"
                f" {self.rotation.wanted}: write {number} there, or {number + 1} for another one"
            )
        for name, generation in self._generations.items():
            if generation > 1 and name not in self._asked_generations:
                yield (
                    f"nothing uses the password {name!r}, so its `generation` renews none;"
                    " `pgstead expand` lists the names"
                )
        for name, generation in self._asked_generations.items():
            stored = (self._rows.find(f"password/{name}") or {}).get(_GENERATION, 1)
            if generation < stored:
                yield (
                    f"the password {name!r} has generation {stored} and stays, although the stack"
                    f" file says {generation}: write {stored} there, or {stored + 1} to renew it"
                )

    # -- saving

    def changed(self) -> bool:
        """Whether there is something to save."""
        with self._guard:
            return self._rows.changed()

    def save(self) -> None:
        """Save what is new or changed, all or nothing."""
        with self._guard:
            self._rows.save()

    def prune(self) -> None:
        """Delete what this run did not need, since its machines are gone.

        Only call this after a successful run that built all machines. What opens backups
        stays, since they outlive the stack file's `backup`.
        """
        with self._guard:
            for name in (BACKUP_PLACES, BACKUP_DEFAULTS, IMPORT_SOURCE, IMPORT_ROLES):
                self._rows.ask(f"remembered/{name}")
            for name in (BACKUP_KEY, RECOVERY):
                self._rows.ask(f"password/{name}")
            self._rows.prune(spared="applied")

    def _new_password(self, given: str | None) -> Row:
        return {"password": given or _to_text(self._random(PASSWORD_BYTES))}


def check_passphrase(store: MaterialStore, passphrase: str) -> None:
    """`Rotation.check_passphrase`, for a state whose stack was not built yet."""
    rows = Rows(store)
    if key := rows.find(_DIGEST_KEY):
        Rotation(rows, 1, partial(_digest, key)).check_passphrase(passphrase)


def _digest(key: Row, text: str) -> str:
    return hmac.new(base64.urlsafe_b64decode(key["key"]), text.encode(), hashlib.sha256).hexdigest()


def passwords_in(row: Row) -> tuple[str, ...]:
    """A row's former passwords, if it has any, and then its present one."""
    return (*row.get(_FORMER, ()), row["password"])


def _to_text(random: bytes) -> str:
    return base64.urlsafe_b64encode(random).decode()
