"""Verifies the checksums of the backups' files and of the WAL, in the repository.

`pgbackrest verify` ends with 0 whatever it finds, so its report is read.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from pgstead.agent.backups.listing import read_stanza
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import Stanza, TakenBackup
from pgstead.agent.backups.watch import Watch
from pgstead.agent.common.process import Completed, reason_of
from pgstead.agent.common.units import format_size
from pgstead.agent.common.wal import segment_begin

_FAULT = re.compile(r": ((file missing|invalid (?:checksum|size|result)) '?([^/\n]+)/.*)")
"""What is wrong, with a backup's label or the archive's folder."""

_UNDECODABLE = (29, 95)
"""pgBackRest's FormatError and CryptoError. Other errors, as of the network, prove no damage."""

_FULL_LABEL = len("20260101-000000F")
"""The labels of a full backup and of those that build on it begin alike."""


class Damage(NamedTuple):
    """What is damaged of all that one backup needs up to now, and what `earlier` ones need."""

    needed: list[str]
    earlier: list[str]


def verify_checksums(server: Server, backup: TakenBackup) -> Damage:
    """Read the whole repository. Raises `Failure` if that gives no verdict on this backup."""
    options = ("--log-level-console=info", "--output=text", "--verbose")
    words = server.backrest_words(*options, f"--process-max={server.workers(alone=False)}")
    watch = Watch(server)
    done = watch.run(
        [*words, "verify"], lambda: f"verifying the repository, {format_size(watch.read)}"
    )
    return _damage_in(done, read_stanza(server, server.patience), backup)


def _damage_in(done: Completed, stanza: Stanza, backup: TakenBackup) -> Damage:
    """`stanza` was read afterwards: files of a backup that has expired meanwhile may be gone."""
    if done.returncode in _UNDECODABLE:
        return Damage([reason_of(done)], [])
    kept = {taken.label for taken in stanza.taken}
    damage, unread = Damage([], []), []
    for line, fault, top in dict.fromkeys(_FAULT.findall(done.stdout + done.stderr)):
        if segment := re.search(r"/([0-9A-F]{24})-", line):
            if fault == "file missing":  # it was listed, and has expired since
                continue
            size = stanza.segment_size
            is_needed = (
                top == stanza.archive and segment_begin(segment[1], size) + size > backup.first
            )
        elif top in kept:
            is_needed = top[:_FULL_LABEL] == backup.label[:_FULL_LABEL]
        else:
            continue
        if fault == "invalid result" and not any(f": [{code}]" in line for code in _UNDECODABLE):
            unread.append(line)
        else:
            (damage.needed if is_needed else damage.earlier).append(line)
    statuses = dict(re.findall(r"backup: (\S+), status: ([\w -]+)", done.stdout))
    if not damage.needed and (unread or backup.label not in statuses):
        raise Failure(unread[0] if unread else reason_of(done))
    for label in sorted(kept & statuses.keys()):
        faults = damage.needed if label == backup.label else damage.earlier
        if statuses[label] not in ("valid", "in-progress") and not (faults or unread):
            faults.append(f"backup {label}: {statuses[label]}")  # its manifest
    return damage
