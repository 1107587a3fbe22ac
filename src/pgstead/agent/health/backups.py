"""What is wrong with a server's backups, in words. Pure.

`state` has the fields of `clusters.backups.catalog.Backups`, as JSON.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping
from typing import Any

from pgstead.agent.backups.repository_names import SECOND, backups_title
from pgstead.agent.common.units import format_size
from pgstead.agent.health.facts import BackupFacts, Unknown
from pgstead.agent.health.finding import BACKUPS, NO_BACKUP, WARNING, Finding
from pgstead.agent.health.limits import (
    A_DAY,
    LATE_WAL,
    MANY_WAITING,
    SILENT_SCHEDULE,
    STALLED_BACKUP,
)


def backup_finding(target: str, repository: str, text: str, what: str = "") -> Finding:
    """A problem of a cluster's or server's backups. Adding a second repository changes no key."""
    key = f"{BACKUPS}-{SECOND}" if repository == SECOND else BACKUPS
    return Finding(text, BACKUPS, key=f"{key} {what}".rstrip(), cluster=target)


def backup_findings(backups: BackupFacts, limits: Mapping[str, Any], now: float) -> list[Finding]:
    """The problems of one repository at that moment."""
    target, repository, state = backups.target, backups.repository, backups.state
    problems = [backup_finding(target, repository, backups.error)] if backups.error else []
    if not isinstance(state, Unknown):
        name = f"backups of {backups_title(target, repository)}"
        problems += (
            backup_finding(target, repository, f"{name}: {text}", what)
            for what, text in backup_problems(state, limits, follows=backups.follows, now=now)
        )
        if not (problems or state["taken"] or backups.follows):
            text = f"{name}: there is none yet, so nothing can be restored"
            problems.append(
                backup_finding(target, repository, text, NO_BACKUP).but(severity=WARNING)
            )
    return problems


def answered_backups(
    target: str, repository: str, answer: Mapping[str, Any] | str, queue: int
) -> BackupFacts:
    """From the answer of the backup program's verb `state`, or from why it gave none."""
    why = answer if isinstance(answer, str) else answer["error"]
    error = why and f"the backups of {backups_title(target, repository)} cannot be listed: {why}"
    if isinstance(answer, str):
        return BackupFacts(target, repository, Unknown(why), error)
    return BackupFacts(target, repository, backup_facts(answer, queue), error)


def backup_facts(answer: Mapping[str, Any], queue: int) -> dict[str, Any]:
    """What the backup program's verb `state` has found. `queue` is the stack file's."""
    waiting, waited = answer["waiting"], answer["waiting_seconds"]
    return {
        "taken": (answer["stanza"] or {}).get("taken", ()),
        "waiting": waiting,
        "hole": answer["dropped"],
        "failed": answer["failed"].get("said", ""),
        "verified": answer["check"] or None,
        "waiting_seconds": waited,
        "holes": answer["holes"],
        "behind": waiting > queue // 32 or waited > (60 if waiting > MANY_WAITING else LATE_WAL),
        "damaged": answer["damaged"],
        "listed": not answer["listing"]["unlisted"],
        "schedule_idle_seconds": answer["schedule_idle"],
        "backup_idle_seconds": answer["backup_idle"],
        "leader_error": "",
        "not_checked": answer.get("not_checked") or None,
        "refusal": answer.get("refusal", ""),
        "emptied": answer.get("emptied", False),
        "expiry_failed": answer.get("expiry", {}).get("said", ""),
    }


def backup_problems(
    state: Mapping[str, Any],
    limits: Mapping[str, Any],
    *,
    follows: bool = False,
    now: float | None = None,
) -> Iterator[tuple[str, str]]:
    """A word that stays the same, and a sentence. `limits` are from `spec.backup.backup_limits`.

    A cluster that `follows` another site takes no backups, so only its archive can be late.
    """
    taken, holes, verified = state["taken"], state["holes"], state["verified"]
    now = now or time.time()
    if state["failed"] and not follows:
        yield "failed", f"the last one failed: {state['failed'].splitlines()[0]}"
    if state["behind"]:
        limit = (
            format_size(limits["queue"] << 20) if limits["small_queue"] else "the free disk space"
        )
        words = f"{state['waiting']} files of WAL wait for the repository, the oldest for"
        minutes = state["waiting_seconds"] // 60
        # pgBackRest gives the reason below a line that only announces it.
        refusal = re.sub(r":\n\s*", ": ", state["refusal"] or "")
        why = f" ({refusal.splitlines()[0]})" if refusal else ""
        yield "archive", f"{words} {minutes} minutes{why}; beyond {limit}, WAL is dropped"
    if follows:
        return
    gap = "a gap in the WAL archive: a full backup is due"
    if state["hole"]:
        yield "hole", f"WAL was dropped to keep the disk from filling, which left {gap}"
    elif holes and holes[-1]["end"] is None:
        after = local_time(holes[-1]["begin"])
        yield "hole", f"nothing after {after} can be restored, since there is {gap}"
    if verified and not verified["ok"]:
        said = verified["said"].strip().rpartition("\n")[2]
        yield "check", f"in the last check, one could not be restored: {said}"
    if taken and now - taken[-1]["end"] > 2 * limits["every"]:
        yield "late", f"the last one was taken on {local_time(taken[-1]['end'])}"
    if taken and limits["verify"]:
        since = verified["at"] if verified else taken[0]["end"]
        if now - since > limits["verify"] + 2 * A_DAY:
            why = f": {state['not_checked']['said']}" if state["not_checked"] else ""
            yield "unchecked", f"none was restored as a test since {local_time(since)}{why}"
    yield from backup_warnings(state).items()


def backup_warnings(state: Mapping[str, Any]) -> dict[str, str]:
    """The problems that need no limits from the stack file."""
    said, verified = {}, state["verified"]
    if state["taken"] and state["taken"][-1]["damaged"]:
        places = ", ".join(dict.fromkeys(map(_place_of_damage, state["damaged"]))) or "the database"
        said["damaged"] = (
            f"the newest backup found a damaged page in {places}. Rebuild an index with REINDEX;"
            " get a table back with `pgstead restore --preview`"
        )
    if verified and verified.get("damaged"):
        said["corrupt"] = (
            f"the check of {local_time(verified['at'])} found corruption in"
            f" {', '.join(verified['damaged'])}. After the repair, run `pgstead backup verify`"
        )
    if state["emptied"]:
        said["emptied"] = "all backups are gone from the repository; a full backup follows"
    if state["expiry_failed"]:
        said["expiry"] = (
            f"old backups cannot be removed, so the repository grows: {state['expiry_failed']}"
        )
    if state["leader_error"]:
        said["leader"] = f"only a standby can list them; {state['leader_error']}"
    if state["schedule_idle_seconds"] > SILENT_SCHEDULE:
        said["schedule"] = (
            "no backup is being scheduled: the leader's agent has not looked for"
            f" {state['schedule_idle_seconds'] // 60} minutes. `pgstead logs MACHINE agent` may"
            " say why, and `pgstead backup` takes one now"
        )
    if state["backup_idle_seconds"] > STALLED_BACKUP:
        minutes = state["backup_idle_seconds"] // 60
        said["stalled"] = f"the running backup has made no progress for {minutes} minutes"
    return said


def _place_of_damage(file: Mapping[str, str]) -> str:
    what = f"table {file['table']}" if file["table"] else f"file {file['file']}"
    part = f"{file['part']} of " if file["part"] else ""
    return f"{part}{what} of database {file['database']}" if file["database"] else f"{part}{what}"


def local_time(moment: float) -> str:
    """A moment in the time zone of this machine."""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(moment))
