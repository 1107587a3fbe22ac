"""`pgstead-host history`: the timeline, as this host's agent has kept it."""

from __future__ import annotations

import os

from pgstead.agent.backups.server import Failure
from pgstead.agent.on_call.cards import POSTGRES, Card, elsewhere, text_of
from pgstead.agent.on_call.tools import become
from pgstead.agent.timeline.archive import ARCHIVE
from pgstead.agent.timeline.entries import merged
from pgstead.agent.timeline.records import records_in_lines

SHOWN_ENTRIES = 20


def entry_limit(arguments: list[str]) -> int:
    """How many entries the arguments ask for. Raises `Failure`."""
    if not arguments:
        return SHOWN_ENTRIES
    option, number = [*arguments, ""][:2]
    if option not in ("-n", "--limit") or arguments[2:] or not number.isdecimal():
        raise Failure(f"history does not take {' '.join(arguments)!r}", hint="it takes -n NUMBER")
    return int(number)


def show_history(cards: list[Card], limit: int) -> int:
    """Print the last entries, the newest first."""
    folders = [os.path.dirname(card.files["events"]) for card in cards if card.own.kind == POSTGRES]
    if not folders:
        hint = f"run it on {elsewhere(cards, POSTGRES) or 'a host with PostgreSQL'}"
        raise Failure(f"this host has no PostgreSQL of {cards[0].stack}", hint=hint)
    become("postgres")  # that user can change the files which are read here
    files = [file for folder in folders if os.path.exists(file := f"{folder}/{ARCHIVE}")]
    if not files:
        raise Failure("this host's agent has kept no timeline", hint="run `pgstead history`")
    entries = merged(record for file in files for record in records_in_lines(text_of(file)))
    print(f"{'when (UTC)':19}  {'kind':7}  what happened")
    for entry in entries[:limit]:
        print(f"{entry.at:%Y-%m-%d %H:%M:%S}  {entry.kind:7}  {entry.text}")
    return 0
