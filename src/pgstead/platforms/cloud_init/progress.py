"""How far a first boot has come, from its output."""

from __future__ import annotations

import re

from pgstead.agent.common.progress import Amount

_STEP = re.compile(r"\b(?:Get:\d+|(?:Unpacking|Setting up|Collecting|Copying blob) \S+)")
"""Of apt, dpkg, pip and podman. A step that is tried again has the same words."""


def installation_progress(output: str) -> list[Amount]:
    """A stage for each package, so that a slow installation goes on and one that hangs does not."""
    return [Amount(step, 0, is_shown=False) for step in _STEP.findall(output)]
