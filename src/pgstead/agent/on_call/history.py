"""`pgstead-host history`: the timeline, as this host's agent has kept it."""

from __future__ import annotations

import os

from pgstead.agent.backups.server import Failure
from pgstead.agent.on_call.cards import POSTGRES, Card, text_of
from pgstead.agent.on_call.tools import become
from pgstead.agent.timeline.archive import ARCHIVE
from pgstead.agent.timeline.entries import merged
from pgstead.agent.timeline.records import records_in_lines

SHOWN_ENTRIES = 20


def archives_of(cards: list[Card]) -> list[str]:
    """The files in which the agents on this host keep a timeline."""
    folders = (os.path.dirname(card.files["events"]) for card in cards if card.own.kind == POSTGRES)
    return list(filter(os.path.exists, (f"{folder}/{ARCHIVE}" for folder in folders)))


def show_history(files: list[str], arguments: list[str]) -> int:
    """Print the last entries, the newest first. Raises `Failure`."""
    option, limit = [*arguments, ""][:2] if arguments else ("-n", str(SHOWN_ENTRIES))
    if option not in ("-n", "--limit") or arguments[2:] or not limit.isdecimal():
        raise Failure(f"history does not take {' '.join(arguments)!r}", hint="it takes -n NUMBER")
    become("postgres")  # that user can change the files which are read here
    entries = merged(record for file in files for record in records_in_lines(text_of(file)))
    print(f"{'when (UTC)':19}  {'kind':8}  what happened")
    for entry in entries[: int(limit)]:
        print(f"{entry.at:%Y-%m-%d %H:%M:%S}  {entry.kind:8}  {entry.text}")
    return 0
