"""neighbours UNITS CARDS: print each stack on this host: its cards, and whether it runs.

Each release names its units after the stack. The cards of `pgstead-host` came later.
"""

from __future__ import annotations

import glob
import json
import os
import sys

from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import output_or_exit


def main(units: str, cards: str) -> None:
    names = {
        os.path.basename(unit).split("_")[1] for unit in glob.glob(f"{units}/pgstead_*_*.service")
    }
    listing = ("list-units", "--plain", "--no-legend", "--state=active,activating,reloading")
    active = output_or_exit("systemctl", *listing, "pgstead_*.service").splitlines()
    running = {line.split("_")[1] for line in active}
    found = {
        name: {
            "runs": name in running,
            "cards": [read_text(file) or "" for file in glob.glob(f"{cards}/{name}/*/card.json")],
        }
        for name in sorted(names)
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
