"""Reads and writes a stack's encrypted materials."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from pgstead.engine.secrets.crypto import Cipher
from pgstead.engine.secrets.keys import KeyPlace, key_place
from pgstead.errors import StateError

if TYPE_CHECKING:
    from pgstead.engine.state.store import State


class Vault:
    """A stack's encrypted rows, and their key, which is looked up when it is needed."""

    def __init__(self, state: State, keys: KeyPlace | None = None) -> None:
        self.state = state
        self.keys = keys or key_place(state.stack_id)
        self._check: bytes | None = None
        self._cipher: Cipher | None = None

    def load(self) -> dict[str, bytes]:
        """All rows by name, decrypted. Raises `StateError` if the key is missing or wrong."""
        self._check = self.state.key_check()
        rows = self.state.materials()
        if self._check is None:
            return {}
        cipher = self._cipher = self.keys.find(self._check)
        return {name: cipher.decrypt(name, row) for name, row in rows.items()}

    def save(self, changed: Mapping[str, bytes], removed: Collection[str] = ()) -> None:
        """Write and delete rows, all or nothing, with the key that `load` found.

        The first save creates the key. Raises `StateError` if the key changed since `load`.
        """
        cipher = self._cipher or self.keys.find_or_make()
        rows = {name: cipher.encrypt(name, plain) for name, plain in changed.items()}
        check = self._check or cipher.make_check()
        self.state.put_materials(rows, removed, key_check=check, expected=self._check)
        self._cipher, self._check = cipher, check
        self.state.written(at_once=True)

    def rekey(self) -> str:
        """Encrypt everything with a new key; gives where that key is.

        If this is interrupted before the rows are written, the old key stays valid. After that, the
        new key is next to it, and replaces it when the key is needed next.
        """
        plain = self.load()
        if self._check is None:
            raise StateError(
                f"stack {self.state.stack!r} has no encryption key yet",
                hint="`pgstead up` creates it",
            )
        expected, self._check = self._check, None
        self._cipher = self.keys.stage()
        rows = {name: self._cipher.encrypt(name, each) for name, each in plain.items()}
        self._check = self._cipher.make_check()
        self.state.put_materials(rows, key_check=self._check, expected=expected)
        self.keys.promote()
        return self.keys.described_next
