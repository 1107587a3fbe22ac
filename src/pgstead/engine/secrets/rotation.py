"""The stack file's `rotation`: which secrets it replaces, and which ones are still exposed.

Whoever left before a rotation may know every secret that was in use then. Their digests are
recorded when the number rises. Each stays until the secret is replaced and its sessions have ended.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from pgstead.engine.secrets.rows import Rows
from pgstead.errors import StateError

METRICS, SSH_KEYS = "metrics", "ssh-keys"
OVERLAPPING = (METRICS, SSH_KEYS)
"""The passwords whose former values go on working for a while."""

AUTHORITIES, PASSPHRASE = "authorities", "passphrase"
"""Keys of exposed secrets, beside those of `clusters.resources.passwords`."""

_OF_THE_STACK = (
    *("superuser", "replication", "rewind", "pooler"),
    *("etcd-root", "etcd-patroni", "etcd-sentinel"),
    *OVERLAPPING,
)
_OF_A_MODULE = ("operator", "pooler", "postgres")
_ROW = "rotation"
_CHOSEN = "remembered/chosen-passphrase"
"""The digest of the passphrase that the stack file gave last. The state does not hold that one."""


def replaces(password: str) -> bool:
    """Whether a rotation replaces the generated password of that name.

    It spares those of applications, which would be locked out. A listed role's password is named
    `postgres.CLUSTER/ROLE`.
    """
    owner, slash, what = password.partition("/")
    if slash:
        return what in _OF_A_MODULE and not owner.startswith("postgres.")
    return password in _OF_THE_STACK


def organization(number: int) -> str:
    """That of the authorities of a rotation: a session shows only its certificate's issuer."""
    return "pgstead" if number == 1 else f"pgstead-{number}"


class Rotation:
    """`number` never falls, so that an outdated stack file changes nothing."""

    def __init__(self, rows: Rows, wanted: int, digest: Callable[[str], str]) -> None:
        self._rows, self._digest, self.wanted = rows, digest, wanted
        rows.ask(_ROW)
        rows.ask(_CHOSEN)
        stored = (rows.find(_ROW) or {}).get("number", 1)
        self.number: int = max(wanted, stored)
        if wanted > stored:
            exposed = self._exposed()
            for key, secret in self._in_use():
                exposed[key] = [*exposed.get(key, ()), digest(secret.strip())]
            if chosen := rows.find(_CHOSEN):
                exposed[PASSPHRASE] = [*exposed.get(PASSPHRASE, ()), chosen["value"]]
            rows.keep(_ROW, {"number": wanted, "exposed": exposed})

    def _in_use(self) -> Iterator[tuple[str, str]]:
        for key, row in self._rows.of_kind("applied").items():
            yield from ((key, one) for one in (row.get("password"), *row.get("tried", ())) if one)
        for row in self._rows.of_kind("trust").values():
            yield from ((AUTHORITIES, one) for one in row["trusted"])
        if passphrase := self._rows.find("password/recovery"):
            yield PASSPHRASE, passphrase["password"]

    def _exposed(self) -> dict[str, list[str]]:
        return dict((self._rows.find(_ROW) or {}).get("exposed", {}))

    @property
    def open(self) -> tuple[str, ...]:
        """The keys whose exposed secrets may still open something, or keep a session open."""
        return tuple(self._exposed())

    def has_exposed(self, key: str, secret: str) -> bool:
        """Whether this is a secret that was in use under that key before the rotation."""
        known = self._exposed().get(key)
        return known is not None and self._digest(secret.strip()) in known

    def note_passphrase(self, passphrase: str, *, is_chosen: bool) -> None:
        """Record which one is in use, so that the next rotation counts it as exposed."""
        if self._is_withdrawn(passphrase):
            return
        if is_chosen:
            self._rows.keep(_CHOSEN, {"value": self._digest(passphrase.strip())})
        else:
            self._rows.drop(_CHOSEN)

    def check_passphrase(self, passphrase: str) -> None:
        """Raise `StateError` if a state encrypted with it would be open to whoever has left."""
        if self._is_withdrawn(passphrase):
            raise StateError(
                f"the passphrase is one from before rotation {self.number}, and was replaced:"
                " whoever knows it could read the new secrets",
                hint="give the current one as `passwords.recovery.value`; the variable or file"
                " that it names may be out of date",
            )

    def _is_withdrawn(self, passphrase: str) -> bool:
        chosen = self._rows.find(_CHOSEN)
        is_another = chosen is not None and chosen["value"] != self._digest(passphrase.strip())
        return is_another and self.has_exposed(PASSPHRASE, passphrase)

    def close(self, keys: Collection[str]) -> None:
        """Record that the exposed secrets of these keys are of no use any more; saved at once."""
        if keys:
            left = {key: one for key, one in self._exposed().items() if key not in keys}
            self._rows.write({_ROW: {"number": self.number, "exposed": left}})
