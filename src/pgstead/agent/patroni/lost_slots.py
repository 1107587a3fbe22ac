"""Keeps Patroni from recreating a subscriber's slot, which would skip changes without an error.

Patroni creates each slot of its `slots` that a primary lacks, and replaces one that PostgreSQL has
invalidated, unless that is in `ignore_slots`. So pgstead lists each slot there too: it is then
guarded. One that is lost moves from `slots` to the key `LOST`, with the reason.

As Patroni's `pre_promote`: `lost_slots.py DATA URL CA CERTIFICATE KEY` does that for the guarded
slots of which this standby has no copy. With `--watch` first, it runs as a service, and does that
for a slot that is dropped on the primary.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

LOST = "pgstead_lost_slots"
BY_RESTORE, BY_FAILOVER, BY_ROLLBACK = "a restore", "a failover", "a rollback"
BY_DROP = "a drop on the primary"


def listed(config: Mapping[str, Any]) -> dict[str, Any]:
    """The subscribers' slots in Patroni's dynamic configuration."""
    slots = (config.get("slots") or {}).items()
    logical = {name: one for name, one in slots if isinstance(one, dict) and one.get("plugin")}
    return {name: one for name, one in logical.items() if not name.startswith("pgstead_")}


def noted(config: Mapping[str, Any]) -> dict[str, str]:
    """The slots that were lost, each with what ended it."""
    return dict(config.get(LOST) or {})


def guarded(config: Mapping[str, Any]) -> set[str]:
    """The slots that Patroni does not replace."""
    return {one.get("name") for one in config.get("ignore_slots") or ()} & listed(config).keys()


def unguarded(config: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """The configuration, in which Patroni may drop these slots again."""
    if not config.get("ignore_slots"):
        return dict(config)
    others = [one for one in config["ignore_slots"] if one.get("name") not in names]
    return {**config, "ignore_slots": others}


def given_up(config: Mapping[str, Any], names: Collection[str], reason: str) -> dict[str, Any]:
    """The configuration after these slots, and all that it lists, were lost."""
    lost = {*names, *listed(config)}
    if not lost:
        return dict(config)
    slots = {name: one for name, one in (config.get("slots") or {}).items() if name not in lost}
    reasons = {**noted(config), **dict.fromkeys(sorted(lost), reason)}
    return {**unguarded(config, lost), "slots": slots, LOST: reasons}


def before_promotion(data: str, *api: str) -> None:
    """Give up the guarded slots that this server lacks."""

    def lacks(name: str) -> bool:
        return not os.path.isdir(f"{data}/pg_replslot/{name}")

    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        if any(map(lacks, guarded(json.load(file)))):
            _give_up(lacks, BY_FAILOVER, *api)


def watch(data: str, *api: str) -> None:
    """Give up each guarded slot that is dropped while this server is the primary.

    Patroni may be quicker to recreate it, so a slot is known by its folder, which is held open. The
    new one is then dropped by Patroni, or reported by `status` if its subscriber has come back.
    """
    signal.signal(signal.SIGHUP, lambda *_: sys.exit())  # to be started again, as it is now
    held: dict[str, int] = {}
    server = ""
    while True:
        before, server = server, _primary(data)
        dropped = {name for name, folder in held.items() if not os.fstat(folder).st_nlink}
        try:
            if dropped and server and server == before:
                _give_up(dropped.__contains__, BY_DROP, *api)
        except (OSError, ValueError) as error:
            print(f"cannot tell Patroni of a dropped slot: {error}", file=sys.stderr)
            time.sleep(2)
            continue
        for name in dropped if server == before else list(held):
            os.close(held.pop(name))
        with suppress(OSError):
            for name in set(os.listdir(f"{data}/pg_replslot")) - held.keys() if server else ():
                if not name.endswith(".tmp"):
                    held[name] = os.open(f"{data}/pg_replslot/{name}", os.O_RDONLY)
        time.sleep(0.25)


def _primary(data: str) -> str:
    """The process and the start time of the server, if it is a primary."""
    with suppress(OSError), open(f"{data}/postmaster.pid", encoding="latin-1") as file:
        if not os.path.exists(f"{data}/standby.signal"):
            return "".join(file.readlines()[:3])
    return ""


def _give_up(
    is_lost: Callable[[str], bool], reason: str, url: str, authority: str, *client: str
) -> None:
    import ssl  # noqa: PLC0415 - every failover waits for this program
    from urllib import request  # noqa: PLC0415

    context = ssl.create_default_context(cafile=authority)
    context.load_cert_chain(*client)
    opener = request.build_opener(request.ProxyHandler({}), request.HTTPSHandler(context=context))
    with opener.open(f"{url}/config", timeout=5) as answer:  # the file may be from a backup
        config = json.load(answer)
    lost = sorted(filter(is_lost, guarded(config)))
    if not lost:
        return
    patch = {
        "slots": dict.fromkeys(lost),
        "ignore_slots": unguarded(config, lost)["ignore_slots"],
        LOST: dict.fromkeys(lost, reason),
    }
    asked = request.Request(f"{url}/config", json.dumps(patch).encode(), method="PATCH")  # noqa: S310
    opener.open(asked, timeout=5).close()
    print(f"replication slot {', '.join(lost)} was lost in {reason}", file=sys.stderr)


if __name__ == "__main__":
    if sys.argv[1] == "--watch":
        watch(*sys.argv[2:])
    try:
        before_promotion(*sys.argv[1:])
    except Exception as error:  # noqa: BLE001 - any other exit code would prevent the promotion
        print(f"cannot check the replication slots: {error}", file=sys.stderr)
