"""Keeps Patroni from recreating a subscriber's slot, which would skip changes without an error.

Patroni creates each slot of its `slots` that a primary lacks, and replaces one that PostgreSQL has
invalidated, unless that is in `ignore_slots`. So pgstead lists each slot there too: it is then
guarded. One that is lost moves from `slots` to the key `LOST`, with the reason.

`pre_promote.py` does that before a promotion, and `dropped_slots.py` on a running primary.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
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


def give_up_slots(
    is_lost: Callable[[str], bool], reason: str, url: str, authority: str, *client: str
) -> str:
    """Tell Patroni of the guarded slots that are lost. Gives a line for the log, if any are."""
    import ssl  # noqa: PLC0415 - every failover waits for this program
    from urllib import request  # noqa: PLC0415

    context = ssl.create_default_context(cafile=authority)
    context.load_cert_chain(*client)
    opener = request.build_opener(request.ProxyHandler({}), request.HTTPSHandler(context=context))
    with opener.open(f"{url}/config", timeout=5) as answer:  # the file may be from a backup
        config = json.load(answer)
    lost = sorted(filter(is_lost, guarded(config)))
    if not lost:
        return ""
    patch = {
        "slots": dict.fromkeys(lost),
        "ignore_slots": unguarded(config, lost)["ignore_slots"],
        LOST: dict.fromkeys(lost, reason),
    }
    asked = request.Request(f"{url}/config", json.dumps(patch).encode(), method="PATCH")  # noqa: S310
    opener.open(asked, timeout=5).close()
    return f"replication slot {', '.join(lost)} was lost in {reason}"
