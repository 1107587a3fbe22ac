"""The encrypted copy of a state that a stack's machines keep, and how copies are ordered.

A copy has three lines: a header in JSON, the compressed and encrypted content in base64, and the
SHA-256 of those two lines. The header can be read without the passphrase, but not changed.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import secrets
import time
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pgstead.engine.secrets.crypto import Cipher
from pgstead.engine.state.export import cipher_of
from pgstead.errors import StateError

FORMAT = 1

_LINEAGE = re.compile(r"[0-9a-f]{32}")
_LABEL = "label"


class Serial(NamedTuple):
    """Orders the versions of a state.

    Each holder of the lock has a higher `epoch`, and counts its writes. Writes without a quorum
    only raise `emergency`, so that they never outrank one that a quorum has.
    """

    epoch: int
    write: int
    emergency: int = 0


@dataclass(frozen=True, slots=True)
class Version:
    """One version of a state. Only versions of one `lineage` can be compared."""

    lineage: str
    serial: Serial

    def __str__(self) -> str:
        return ".".join(map(str, (self.lineage, *self.serial)))

    @classmethod
    def parse(cls, text: str) -> Version | None:
        """The inverse of `str`; None for any other text."""
        lineage, *numbers = text.split(".")
        if not _LINEAGE.fullmatch(lineage) or len(numbers) != len(Serial._fields):
            return None
        return (
            cls(lineage, Serial(*map(int, numbers))) if all(map(str.isdecimal, numbers)) else None
        )


def new_lineage() -> str:
    """The name of a state from its first copy on; later ones sort higher."""
    return f"{int(time.time()):010x}{secrets.token_hex(11)}"


@dataclass(frozen=True, slots=True)
class Copy:
    """A state as it is stored. `keepers` are the machines that it was meant for."""

    version: Version
    keepers: tuple[str, ...]
    text: str = field(repr=False)

    def opened(self, passphrases: Iterable[str]) -> dict[str, Any] | None:
        """Its content, as `take_snapshot` gave it; None if none of the passphrases fits."""
        header, body, _ = self.text.splitlines()
        plain = _decrypted(self.version, header, body, passphrases)
        return None if plain is None else dict(json.loads(zlib.decompress(plain)))


def seal(
    content: Mapping[str, Any], version: Version, keepers: Iterable[str], passphrase: str
) -> Copy:
    """Encrypt a snapshot."""
    names = tuple(sorted(keepers))
    header = json.dumps({"format": FORMAT, "version": str(version), "keepers": names})
    packed = zlib.compress(json.dumps(content).encode())
    text = f"{header}\n{_encrypted(version, header, packed, passphrase)}\n"
    return Copy(version, names, f"{text}{hashlib.sha256(text.encode()).hexdigest()}\n")


def _version_in(text: str) -> Version | None:
    """The version that a copy's first line names. Raises `StateError` for a newer format."""
    try:
        header = json.loads(text.partition("\n")[0])
        newer, version = header["format"] > FORMAT, str(header["version"])
    except ValueError, KeyError, TypeError:
        return None
    if newer:
        raise StateError(
            "the state on the machines was written by a newer pgstead", hint="upgrade pgstead"
        )
    return Version.parse(version)


def read_copy(text: str) -> Copy | None:
    """The copy in that text; None if there is none, or it is damaged."""
    version = _version_in(text)
    lines, _, checksum = text.rstrip("\n").rpartition("\n")
    if version is None or hashlib.sha256(f"{lines}\n".encode()).hexdigest() != checksum:
        return None
    return Copy(version, tuple(json.loads(lines.partition("\n")[0])["keepers"]), text)


@dataclass(frozen=True, slots=True)
class Label:
    """What a virtual machine's metadata says about the state, also while the machine is off.

    It names the latest version, and holds the encrypted secret that opens the machines by ssh. Its
    text fits into the 255 characters that OpenStack allows.
    """

    version: Version
    sealed: str = field(repr=False)

    def __str__(self) -> str:
        return f"{self.version} {self.sealed}"

    @classmethod
    def of(cls, version: Version, secret: str, passphrase: str) -> Label:
        """A label with that secret."""
        return cls(version, _encrypted(version, _LABEL, secret.encode(), passphrase))

    @classmethod
    def parse(cls, text: str) -> Label | None:
        """The inverse of `str`; None for any other text."""
        version, _, sealed = text.partition(" ")
        found = Version.parse(version)
        return None if found is None else cls(found, sealed)

    def secret(self, passphrases: Iterable[str]) -> str | None:
        """None if none of the passphrases fits."""
        plain = _decrypted(self.version, _LABEL, self.sealed, passphrases)
        return None if plain is None else plain.decode()


def _encrypted(version: Version, name: str, plain: bytes, passphrase: str) -> str:
    return base64.b64encode(_cipher(passphrase, version.lineage).encrypt(name, plain)).decode()


def _decrypted(version: Version, name: str, text: str, passphrases: Iterable[str]) -> bytes | None:
    for passphrase in passphrases:
        try:
            return _cipher(passphrase, version.lineage).decrypt(name, base64.b64decode(text))
        except StateError, ValueError:
            continue
    return None


def _cipher(passphrase: str, lineage: str) -> Cipher:
    """The lineage is the salt, so that a command derives its key once."""
    return cipher_of(passphrase, bytes.fromhex(lineage), lineage)
