"""Records of unfinished work, with the fields that each release wrote; 0.1.0 wrote none."""

import json
from copy import deepcopy
from pathlib import Path
from typing import Any

RELEASED = json.loads(Path(__file__).with_suffix(".json").read_text())
"""The release, the name of the entry and the content of each."""


def released_record(name: str) -> Any:
    """The last one of that kind."""
    return deepcopy([content for _, kind, content in RELEASED if kind == name][-1])
