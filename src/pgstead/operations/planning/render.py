"""Write every machine's configuration files to a folder, for review."""

from __future__ import annotations

import json
import os
import posixpath
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from pgstead.agent.files.package_folder import version_of
from pgstead.errors import SpecError, Unreachable
from pgstead.machine import replace_tokens
from pgstead.operations.common.placeholders import StandIns, written_addresses
from pgstead.operations.planning.offline import offline
from pgstead.operations.session import Session, open_session
from pgstead.operations.state.location import Machines
from pgstead.platforms.base import ShowsTexts
from pgstead.redaction import redact

MARK = ".rendered"
"""Marks a folder that an earlier `render` wrote, and that may be overwritten."""


@dataclass(frozen=True, slots=True)
class Rendered:
    """How many files were written, and warnings about them."""

    files: int
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Text:
    """A file to write below the folder; `secret` if it contains secrets."""

    path: str
    content: str
    secret: bool = False


def render(file: Path, folder: Path, *, show_secrets: bool) -> Rendered:
    """Write each machine's files to a folder.

    `FOLDER/MACHINE/etc/...` are its files. For virtual machines there are also cloud-init's files,
    e.g. `cloud-init/user-data`, and `domain.xml` for libvirt. Secrets are replaced by `***` unless
    `show_secrets`; then only the owner can read the files. No host has to answer: values that only
    a host knows are described in words. Raises `SpecError` if the folder contains anything else.
    """
    with open_session(file, machines=Machines.IF_KNOWN) as session:
        _prepare(folder)
        stand_ins = session.stand_ins = StandIns(written_addresses(session.stack))
        try:
            texts = [*_files(session), *_beginnings(session, show_secrets=show_secrets)]
        except Unreachable as error:
            if session.platform.kind != "hosts":
                raise
            texts = list(_files(offline(session, stand_ins, error)))
            stand_ins.reason = error.message
        for text in texts:
            _write(folder, text, stand_ins, show_secrets=show_secrets)
        return Rendered(len(texts), _warnings(stand_ins))


def _prepare(folder: Path) -> None:
    if folder.exists() and any(folder.iterdir()) and not (folder / MARK).exists():
        raise SpecError(f"{folder} is not empty", hint="use a new folder")
    folder.mkdir(parents=True, exist_ok=True)
    (folder / MARK).write_text("", encoding="utf-8")


def _warnings(stand_ins: StandIns) -> tuple[str, ...]:
    if stand_ins.reason is None:
        return ()
    words = "addresses that only the platform knows are described in words, and certificates"
    return (f"{words} contain made-up ones: {stand_ins.reason}",)


def _files(session: Session) -> Iterator[Text]:
    for machine in session.machines:
        for file in machine.software.files:
            place = f"{machine.name}/{file.path.lstrip('/')}"
            if file.package:
                folder = f"{posixpath.dirname(place)}/{version_of(file.content)}"
                files = json.loads(file.content).items()
                yield from (Text(f"{folder}/{name}", text) for name, text in files)
            else:
                yield Text(place, replace_tokens(file.content, _conventional), file.secret)


def _beginnings(session: Session, *, show_secrets: bool) -> Iterator[Text]:
    platform = session.platform
    if not isinstance(platform, ShowsTexts):
        return
    digest = session.materials.digest
    found = platform.shown(session.machines, digest, secrets=show_secrets)
    for machine, texts in found.items():
        for name, content in texts.items():
            yield Text(f"{machine}/{name}", content, secret=True)


def _write(folder: Path, text: Text, stand_ins: StandIns, *, show_secrets: bool) -> None:
    target = folder / text.path
    target.parent.mkdir(parents=True, exist_ok=True)
    content = stand_ins.told(text.content)
    descriptor = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    os.fchmod(descriptor, 0o600 if show_secrets and text.secret else 0o644)
    with os.fdopen(descriptor, "w", encoding="utf-8") as out:
        out.write(content if show_secrets else redact(content))


def _conventional(kind: str, name: str) -> str:
    """Paths as on a machine of its own; programs by name only."""
    return name if kind in ("path", "bin") else f"/usr/lib/{name}/bin"
