"""A stack: what should exist, validated and frozen."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from pgstead.errors import PgsteadError
from pgstead.spec.alerts import Alerts
from pgstead.spec.backup import Backup
from pgstead.spec.cluster import Cluster
from pgstead.spec.settings import (
    CertificateAuthority,
    Password,
    Platform,
    Sentinel,
    State,
    why_unshared,
)
from pgstead.spec.source import SourceMap, Tree, TreePath, walk
from pgstead.spec.staging import Staging


@dataclass(frozen=True, slots=True)
class ModuleSource:
    """A module as it was written: the kind of module, and its variables as a raw tree.

    References in the variables wait for `interpolate`.
    """

    key: str
    source: str
    variables: Mapping[str, Tree] = field(repr=False)

    @property
    def path(self) -> TreePath:
        """Where its variables stand in the stack file."""
        return ("modules", self.key)


@dataclass(frozen=True, slots=True)
class Stack:
    """A stack file, validated. `modules` are those that `cluster`, if any, stands for.

    `written` is the file's own tree, and `source` tells where everything stands in it.
    """

    version: int
    name: str
    platform: Platform
    state: State
    production: bool
    sentinel: Sentinel
    backup: Backup | None = field(default=None, kw_only=True)
    alerts: Alerts | None = field(default=None, kw_only=True)
    staging: Staging | None = field(default=None, kw_only=True)
    rotation: int = field(default=1, kw_only=True)
    certificate_authorities: Mapping[str, CertificateAuthority]
    passwords: Mapping[str, Password]
    modules: Mapping[str, ModuleSource]
    cluster: Cluster | None
    warnings: tuple[str, ...]
    source: SourceMap = field(compare=False, repr=False)
    written: Mapping[str, Tree] = field(compare=False, repr=False)

    @property
    def can_share_state(self) -> bool:
        """Whether its machines can keep its state."""
        return not why_unshared(self.platform, self.state)

    def password(self, name: str) -> str | None:
        """The value that the file gives a password, if any."""
        found = self.passwords.get(name)
        return found.value.get_secret_value() if found and found.value else None

    @contextmanager
    def located(self) -> Iterator[None]:
        """Put file, line and key before each error that says what it is `about`."""
        try:
            yield
        except PgsteadError as error:
            has_place = error.message.startswith(f"{self.source.name}:")
            if not has_place and (path := self._place(error.keys, error.value)):
                error.message = self.source.line(path, error.message)
                error.args = (error.message,)
            error.keys, error.value = (), None  # it may pass the session of another stack
            raise

    def _place(self, keys: tuple[str, ...], value: str | None) -> TreePath:
        """Where the first of the keys is written with that value; else where the last belongs."""
        ends = [tuple(key.split(".")) for key in keys]
        written = [path for path, one in walk(self.written) if value in (None, *self._texts(one))]
        for end in ends:
            for path in written:
                if tuple(key for key in path if isinstance(key, str))[-len(end) :] == end:
                    return path
        if not ends:
            return written[0] if value is not None and written else ()
        return ends[-1] if ends[-1][0] in Stack.__dataclass_fields__ else ()

    def _texts(self, written: Tree) -> tuple[str, ...]:
        """What a single value may stand for: itself or what it refers to, and that as a path."""
        if not isinstance(written, str | int | float):
            return ()
        text = str(written)
        if text.startswith("${"):
            text = self.source.outside.get(text[2:-1].strip(), text)
        return text, str(self.source.folder / os.path.expanduser(text))  # noqa: PTH111 - never raises
