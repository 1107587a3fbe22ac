"""lost_slots.py DATA URL CA CERTIFICATE KEY: Patroni's `pre_promote`.

It skips the other site's timelines, and gives up the guarded slots of which it has no copy.
"""

from __future__ import annotations

import json
import os
import sys

from pgstead.agent.patroni.lost_slots import BY_FAILOVER, give_up_slots, guarded
from pgstead.agent.patroni.skipped_timelines import skip_timelines


def before_promotion(data: str, *api: str) -> None:
    def lacks(name: str) -> bool:
        return not os.path.isdir(f"{data}/pg_replslot/{name}")

    with open(f"{data}/patroni.dynamic.json", encoding="utf-8") as file:
        slots = guarded(json.load(file))
    if any(map(lacks, slots)) and (said := give_up_slots(lacks, BY_FAILOVER, *api)):
        print(said, file=sys.stderr)


if __name__ == "__main__":
    try:
        skip_timelines(sys.argv[1])
    except Exception as error:  # noqa: BLE001 - any other exit code would prevent the promotion
        print(f"cannot skip timelines: {error}", file=sys.stderr)
    try:
        before_promotion(*sys.argv[1:])
    except Exception as error:  # noqa: BLE001 - as above
        print(f"cannot check the replication slots: {error}", file=sys.stderr)
