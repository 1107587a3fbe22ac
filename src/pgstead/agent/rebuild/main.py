"""PROGRAMS DATA [LEADER]: prints, as JSON, what is wrong with the control file.

With the leader's WAL as JSON, it prints whether the data holds transactions that the leader lacks.
"""

from __future__ import annotations

import json
import sys

from pgstead.agent.rebuild.conditions import LeaderWal
from pgstead.agent.rebuild.data_folder import control_file_damage, is_ahead


def _answer(programs: str, data: str, leader: str = "") -> object:
    if not leader:
        return control_file_damage(programs, data)
    given = json.loads(leader)
    given["left"] = {int(timeline): at for timeline, at in given["left"].items()}
    return is_ahead(programs, data, LeaderWal(**given))


if __name__ == "__main__":
    print(json.dumps(_answer(*sys.argv[1:])))
