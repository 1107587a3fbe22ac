"""The last check and the last failed backup, as every member can read them.

Each is an annotation of the backup that was the newest then, so `info` brings them along, and they
expire with it. (`repo-put` is internal, and pgBackRest removes it after 2.59.) A note on this
machine holds them until the repository takes them.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from pgstead.agent.backups.due import FailedBackup
from pgstead.agent.backups.listing import place_of, read_note, runs_as_leader, write_note
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import Stanza
from pgstead.agent.common.files import read_text

_LONGEST_RECORD = 4000
"""Characters of what a program said. pgBackRest reads all annotations for most commands."""


def last_record(server: Server, stanza: Stanza | None, name: str) -> dict[str, Any]:
    """The last `check`, or the backup that `failed` since the last good one; empty if none.

    Without a `stanza`, which could not be read, it is what this machine knows.
    """
    own = _own_record(server, name)
    if stanza is None:
        return own
    found = [one for one in (own, *_stored_records(server, stanza, name)) if one]
    ends = [one.end for one in stanza.taken]
    if name == "check":  # it says nothing of backups that all came later
        found = [one for one in found if ends and min(ends) <= one["at"]]
    else:
        found = [one for one in found if max(ends, default=0) <= one["at"]]
    return max(found, key=lambda one: one["at"], default={})


def is_clean(check: dict[str, Any]) -> bool:
    """Whether that check restored the backup, and found nothing corrupt in it."""
    return bool(check["ok"]) and not check.get("damaged")


def note_record(server: Server, name: str, record: dict[str, Any]) -> None:
    """Note a record on this machine; `store_records` puts it into the repository."""
    said = record["said"]
    if len(said) > _LONGEST_RECORD:
        said = f"{said[: _LONGEST_RECORD // 2]} ... {said[-_LONGEST_RECORD // 2 :]}"
    some = {"damaged": record["damaged"][:20]} if "damaged" in record else {}
    write_note(server, f"{name}.json", {**record, "said": said, **some})


def store_records(server: Server, stanza: Stanza) -> None:
    """Put into the repository what only this machine knows, if it can be done now.

    pgBackRest's lock holds for one machine, so only the leader writes.
    """
    if not stanza.taken or stanza.busy or not runs_as_leader(server):
        return
    for name in ("check", "failed"):
        record = last_record(server, stanza, name)
        if record and record not in _stored_records(server, stanza, name):
            annotation = f"--annotation=pgstead-{name}={json.dumps(record)}"
            with suppress(Failure):
                label = stanza.taken[-1].label
                server.backrest(f"--set={label}", annotation, "annotate", seconds=30)


def take_over_old_check(server: Server) -> None:
    """Turn the note of the shell script of earlier releases into a record."""
    if old := _old_check(server):
        if old["at"] > read_note(server, "check.json").get("at", 0):
            note_record(server, "check", old)
        if read_note(server, "check.json"):
            server.forget("verified")


def _own_record(server: Server, name: str) -> dict[str, Any]:
    """Until `up`, a machine may still run the shell script of an earlier release."""
    old = _old_check(server) if name == "check" else _old_failure(server)
    return max(read_note(server, f"{name}.json"), old, key=lambda one: one.get("at", 0))


def _old_failure(server: Server) -> dict[str, Any]:
    lines, age = (read_text(server.note("failed")) or "").splitlines(), server.age("failed")
    if not lines or age is None:
        return {}
    said = next((one for one in lines if one.startswith("ERROR")), lines[-1])
    return {**asdict(FailedBackup(round(time.time() - age), said)), "place": place_of(server)}


def _old_check(server: Server) -> dict[str, Any]:
    """That note has an exit code and a time, and then what was said."""
    head, _, said = (read_text(server.note("verified")) or "").partition("\n")
    code, _, at = head.partition(" ")
    if not at.isdigit():
        return {}
    said = said.strip() or "it gave no reason"
    return {"at": float(at), "ok": code == "0", "said": said, "place": place_of(server)}


def _stored_records(server: Server, stanza: Stanza, name: str) -> list[dict[str, Any]]:
    """Not those that were copied with the backups from another repository."""
    found = []
    for each in stanza.annotations.values():
        with suppress(KeyError, TypeError, ValueError):
            record = json.loads(each[f"pgstead-{name}"])
            if record["place"] == place_of(server):
                found.append(record)
    return found
