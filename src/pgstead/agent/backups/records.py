"""The last check, the last failed backup, a failed expiry and stray timelines, for all members.

Each is an annotation of the backup that was the newest then, so `info` brings them along, and they
expire with it. (`repo-put` is internal, and pgBackRest removes it after 2.59.) A note on this
machine holds them until the repository takes them.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from pgstead.agent.backups.due import FailedBackup
from pgstead.agent.backups.listing import place_of, read_note, runs_as_leader, write_note
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import Stanza
from pgstead.agent.common.files import read_text

CHECK_RECORDS = ("check", "not-checked")
"""The names of the last check with a result, and of the last one that could not be made."""

_LONGEST_RECORD = 4000
"""Characters of what a program said. pgBackRest reads all annotations for most commands."""


def last_record(server: Server, stanza: Stanza | None, name: str) -> dict[str, Any]:
    """The last of `CHECK_RECORDS`, `expiry`, or a backup that `failed` since the last good one.

    It is empty if there is none. Without a `stanza`, which could not be read, it is what this
    machine knows.
    """
    own = _own_record(server, name)
    if stanza is None:
        return own
    found = [one for one in (own, *_stored_records(server, stanza, name)) if one]
    ends = [one.end for one in stanza.taken]
    if name in CHECK_RECORDS:  # it says nothing of backups that all came later
        found = [one for one in found if ends and min(ends) <= one["at"]]
    elif name == "failed":
        found = [one for one in found if max(ends, default=0) <= one["at"]]
    return max(found, key=lambda one: one["at"], default={})


def last_checks(server: Server, stanza: Stanza | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """The last check with a result, and a later one that could not be made.

    A backup that could not be restored no longer counts once a newer one was found intact.
    """
    check, skipped = (last_record(server, stanza, name) for name in CHECK_RECORDS)
    if skipped.get("at", 0) <= check.get("at", 0):
        return check, {}
    if check and not check["ok"] and skipped["intact"] and skipped["label"] != check.get("label"):
        return {}, skipped
    return check, skipped


def is_clean(check: dict[str, Any]) -> bool:
    """Whether that check restored the backup, and found nothing corrupt in it."""
    return bool(check["ok"]) and not check.get("damaged")


def note_record(server: Server, name: str, record: dict[str, Any]) -> dict[str, Any]:
    """Note a record on this machine, and give it as shortened. `store_records` stores it."""
    said = record["said"]
    if len(said) > _LONGEST_RECORD:
        said = f"{said[: _LONGEST_RECORD // 2]} ... {said[-_LONGEST_RECORD // 2 :]}"
    names = {"damaged", "not_checked"} & record.keys()
    lists = {key: [text[:300] for text in record[key][:20]] for key in names}
    shortened = {**record, "said": said, **lists}
    write_note(server, f"{name}.json", shortened)
    return shortened


def adopt_records(server: Server, records: Mapping[str, dict[str, Any]]) -> None:
    """Note those of another member, by name, that are newer than this one's."""
    for name in CHECK_RECORDS:
        record, own = records.get(name, {}), read_note(server, f"{name}.json")
        if record.get("place") == place_of(server) and record["at"] > own.get("at", 0):
            note_record(server, name, record)


def store_records(server: Server, stanza: Stanza) -> None:
    """Put into the repository what only this machine knows, if it can be done now.

    pgBackRest's lock holds for one machine, so only the leader writes.
    """
    if not stanza.taken or stanza.busy or not runs_as_leader(server):
        return
    for name in (*CHECK_RECORDS, "failed", "expiry", "strays"):
        record, stored = last_record(server, stanza, name), _stored_records(server, stanza, name)
        # An expiry that has succeeded says nothing, and is news only after one that failed.
        latest = max(stored, key=lambda one: one["at"], default={})
        if record and record not in stored and (record["said"] or latest.get("said")):
            annotation = f"--annotation=pgstead-{name}={json.dumps(record)}"
            with suppress(Failure):
                label = stanza.taken[-1].label
                server.backrest(f"--set={label}", annotation, "annotate", seconds=120)


def take_over_old_check(server: Server) -> None:
    """Turn the note of the shell script of earlier releases into a record."""
    if old := _old_check(server):
        if old["at"] > read_note(server, "check.json").get("at", 0):
            note_record(server, "check", old)
        if read_note(server, "check.json"):
            server.forget("verified")


def _own_record(server: Server, name: str) -> dict[str, Any]:
    """Until `up`, a machine may still run the shell script of an earlier release."""
    read_old = {"check": _old_check, "failed": _old_failure}.get(name)
    old = read_old(server) if read_old else {}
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
