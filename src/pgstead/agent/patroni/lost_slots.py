"""Keeps Patroni from recreating a subscriber's slot, which would skip changes without an error.

Patroni creates each slot of its `slots` that a primary lacks, and replaces one that PostgreSQL has
invalidated, unless that is in `ignore_slots`. So pgstead lists each slot there too: it is then
guarded. One that is lost moves from `slots` to the key `LOST`, with the reason.

As Patroni's `pre_promote`: `lost_slots.py DATA URL CA CERTIFICATE KEY` does that for the guarded
slots of which this standby has no copy.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection, Mapping
from typing import Any

LOST = "pgstead_lost_slots"
BY_RESTORE, BY_FAILOVER, BY_ROLLBACK = "a restore", "a failover", "a rollback"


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


def before_promotion(data: str, url: str, authority: str, certificate: str, key: str) -> None:
    """Give up the guarded slots that this server lacks."""

    def lacking(config: Mapping[str, Any]) -> list[str]:
        return [one for one in guarded(config) if not os.path.isdir(f"{data}/pg_replslot/{one}")]

    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        if not lacking(json.load(file)):
            return
    import ssl  # noqa: PLC0415 - every failover waits for this program
    from urllib import request  # noqa: PLC0415

    context = ssl.create_default_context(cafile=authority)
    context.load_cert_chain(certificate, key)
    opener = request.build_opener(request.ProxyHandler({}), request.HTTPSHandler(context=context))
    with opener.open(f"{url}/config", timeout=5) as answer:  # the file may be from a backup
        config = json.load(answer)
    missing = lacking(config)
    if not missing:
        return
    patch = {
        "slots": dict.fromkeys(missing),
        "ignore_slots": unguarded(config, missing)["ignore_slots"],
        LOST: dict.fromkeys(missing, BY_FAILOVER),
    }
    asked = request.Request(f"{url}/config", json.dumps(patch).encode(), method="PATCH")  # noqa: S310
    opener.open(asked, timeout=5).close()
    print(f"this standby has no copy of replication slot {', '.join(missing)}", file=sys.stderr)


if __name__ == "__main__":
    try:
        before_promotion(*sys.argv[1:])
    except Exception as error:  # noqa: BLE001 - any other exit code would prevent the promotion
        print(f"cannot check the replication slots: {error}", file=sys.stderr)
