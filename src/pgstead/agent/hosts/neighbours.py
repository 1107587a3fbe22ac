"""neighbours UNITS CARDS: print the stacks that have machines on this host, with their cards.

Each release names its units after the stack. The cards of `pgstead-host` came later.
"""

from __future__ import annotations

import glob
import json
import os
import sys

from pgstead.agent.common.files import read_text


def main(units: str, cards: str) -> None:
    names = {
        os.path.basename(unit).split("_")[1] for unit in glob.glob(f"{units}/pgstead_*_*.service")
    }
    found = {
        name: [read_text(file) or "" for file in sorted(glob.glob(f"{cards}/{name}/*/card.json"))]
        for name in sorted(names)
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
